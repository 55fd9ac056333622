// The dead letters of a tenant, and their redrive.

import { useState } from "react";
import { query, useLoad } from "../api";
import { change, useChange } from "../change";
import { plural } from "../format";
import { Action, ChangeProblem, Dialog, announce } from "../forms";
import type * as Api from "../openapi";
import { useRights } from "../rights";
import type { IngestEvent } from "../types";
import { Empty, Field, ProblemMessage } from "../ui";
import { Pager, useCursors } from "./ingest_pager";
import type { TabProps } from "./ingest_tab";

const LIMIT = 50;

export function DeadLetters({ tenant, sent }: TabProps) {
  const [clientId, setClientId] = useState("");
  const [shown, setShown] = useState<IngestEvent | "all">();
  const cursors = useCursors();
  const path = `/api/dead-letters${query({ tenant, clientId, before: cursors.now, limit: LIMIT })}`;
  const { data, problem, reload } = useLoad<Api.DeadLetters>(path, 3_000, sent);
  const [all, own] = [useRights("topic", "ingest.events"), useRights("topic", "ingest.tenant")];
  const refusal = all.may("write") ? undefined : own.refusal("write");
  const one = useChange();
  const redrive = async (event?: IngestEvent) => {
    const target = event === undefined ? "" : `/${event.id}`;
    const { redriven, more } = await change<Api.Redriven>("POST", `/api/dead-letters${target}/redrive${query({ tenant })}`);
    reload();
    return `Redrove ${plural(redriven, "event")}.${more ? " More are left: redrive again." : ""}`;
  };
  const letters = data?.letters ?? [];
  const close = () => setShown(undefined);
  return (
    <>
      <div className="controls">
        <Field label="Client"><input value={clientId} onChange={({ target }) => (cursors.restart(), setClientId(target.value.trim()))} /></Field>
        {letters.length > 0 && <Action refusal={refusal} onClick={() => setShown("all")}>Redrive all</Action>}
        <Pager cursors={cursors} next={data?.next} />
      </div>
      {problem !== undefined && <ProblemMessage problem={problem} retrying={problem.status !== 400} />}
      <ChangeProblem problem={one.problem} />
      {data !== undefined && problem === undefined && letters.length === 0 && (
        <Empty title="No dead letters">Events that the store repeatedly rejects wait here until they are redriven.</Empty>
      )}
      {letters.length > 0 && (
        <div className="scroll tall">
          <table aria-label="Dead letters">
            <thead>
              <tr>
                <th className="extra">Time</th><th>Client</th><th className="extra">Metric</th><th className="num">Amount</th>
                <th className="num extra">Attempts</th><th className="extra">Reason</th><th><span className="sr">Actions</span></th>
              </tr>
            </thead>
            <tbody>
              {letters.map((event) => (
                <tr key={event.id}>
                  <td className="nowrap extra">{event.timestamp}</td>
                  <td className="name-cell">{event.clientId ?? "–"}</td>
                  <td className="extra">{event.metric ?? "–"}</td>
                  <td className="num">{JSON.stringify(event.amount)}</td>
                  <td className="num extra">{event.attempts}</td>
                  <td className="reason extra">{event.reason}</td>
                  <td className="num nowrap">
                    <Action label={`Show ${event.id.slice(0, 12)}`} onClick={() => setShown(event)}>Show</Action>{" "}
                    <Action label={`Redrive ${event.id.slice(0, 12)}`} refusal={refusal} onClick={() => void one.run(async () => announce(await redrive(event)))}>Redrive</Action>
                  </td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      {shown === "all" && (
        <Dialog title="Redrive all dead letters" action="Redrive all" submit={() => redrive()} close={close}>
          <p>
            The failed events of all clients{tenant !== undefined && <> of the tenant <strong>{tenant}</strong></>} go through the pipeline again. Each counts
            once. One that fails again comes back to this list.
          </p>
        </Dialog>
      )}
      {typeof shown === "object" && (
        <Dialog wide title={`Dead letter ${shown.id.slice(0, 12)}`} action="Redrive" blocked={refusal !== undefined} submit={() => redrive(shown)} close={close}>
          <p>Received at {shown.receivedAt}, and failed {plural(shown.attempts ?? 0, "time")}: {shown.reason}</p>
          <pre tabIndex={0} className="letter">{JSON.stringify(shown.original, null, 2)}</pre>
        </Dialog>
      )}
    </>
  );
}
