// The uploads of a tenant, and the dialogues that take one back or erase the tenant.
import { useState } from "react";
import { query, useLoad, useLoaded } from "../api";
import { change } from "../change";
import { count, dateTime, plural } from "../format";
import { Action, Dialog } from "../forms";
import type * as Api from "../openapi";
import { useRights } from "../rights";
import { Empty, ProblemMessage } from "../ui";
import type { TabProps } from "./ingest_tab";

type Removed = Api.RemovedEvents;

interface RemovalProps {
  action: string;
  title: string;
  typed?: string;
  send: (dryRun?: "true") => Promise<Removed>;
  done: () => void;
}

/// Counts the events with a dry run before it removes them.
function Confirmation({ action, title, typed, send, done }: RemovalProps) {
  const { data, problem } = useLoaded("dry run", () => send("true"));
  const submit = async () => {
    const { events, more } = await send();
    return `Removed ${plural(events, "event")}.${more ? " More are left; repeat the step." : ""}`;
  };
  const sum = data?.sum === undefined ? "" : `, with a sum of ${JSON.stringify(data.sum)}`;
  return (
    <Dialog title={title} action={action} typed={typed} submit={submit} close={done} blocked={data === undefined} losses={[data && `All lists and aggregates lose ${plural(data.events, "event")}${sum}.`]}>
      <p className="muted">Events that are sent again count again. The topics keep their records until these are archived and trimmed.</p>
      {problem !== undefined && <ProblemMessage problem={problem} />}
    </Dialog>
  );
}

function Removal({ refusal, ...props }: RemovalProps & { refusal: string | undefined }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <Action kind="danger" label={props.title} refusal={refusal} onClick={() => setOpen(true)}>{props.action}…</Action>
      {isOpen && <Confirmation {...props} done={() => (setOpen(false), props.done())} />}
    </>
  );
}

export function Erase({ tenant, refusal, done }: { tenant: string; refusal: string | undefined; done: () => void }) {
  const send = (dryRun?: string) => change<Removed>("POST", `/api/tenants/erase${query({ dryRun })}`, { tenant });
  return <Removal action="Erase" title={`Erase the events of ${tenant}`} typed={tenant} send={send} refusal={refusal} done={done} />;
}

export function Uploads({ tenant, sent, isOperator }: TabProps) {
  const { data, problem, reload } = useLoad<Api.Uploads>(`/api/uploads${query({ tenant })}`, 3_000, sent);
  const refusal = useRights("topic", isOperator ? "ingest.events" : "ingest.tenant").refusal("delete");
  const takeBack = (upload: string) => (dryRun?: string) => change<Removed>("DELETE", `/api/events${query({ upload, tenant, dryRun })}`);
  return (
    <>
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      {data?.uploads.length === 0 && <Empty title="No uploads">Tables, and events from the form below, appear here and can be taken back.</Empty>}
      {data !== undefined && data.uploads.length > 0 && (
        <div className="scroll tall">
          <table aria-label="Uploads">
            <thead>
              <tr><th>Received</th><th className="extra">Upload</th><th className="num">New events</th><th><span className="sr">Actions</span></th></tr>
            </thead>
            <tbody>
              {data.uploads.map(({ id, receivedAt, events }) => (
                <tr key={id}>
                  <td className="nowrap">{dateTime(Date.parse(receivedAt))}</td>
                  <td className="mono extra">{id}</td>
                  <td className="num">{count(events)}</td>
                  <td className="num"><Removal action="Take back" title={`Take back the upload ${id}`} send={takeBack(id)} refusal={refusal} done={reload} /></td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
    </>
  );
}
