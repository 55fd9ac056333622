// Ingested events with one status, newest first.

import { useState } from "react";
import { query, useLoad } from "../api";
import type * as Api from "../openapi";
import { recordLink, setParameters, useParameters } from "../route";
import { NameFilter } from "./ingest_filter";
import { useOriginals } from "./ingest_originals";
import { Pager, useCursors } from "./ingest_pager";
import { ResubmitAll, ResubmitOne } from "./ingest_resubmit";
import type { TabProps } from "./ingest_tab";
import { Empty, Field, ProblemMessage } from "../ui";

const LIMIT = 50;
const EMPTY = {
  processed: ["No processed events", "Submit one below."],
  rejected: ["No rejected events", "Events that cannot be normalised or do not match a schema appear here with the reason."],
};

export function IngestEvents(props: TabProps & { status: "processed" | "rejected" }) {
  const parameter = useParameters();
  const filter = { clientId: parameter("clientId"), startDate: parameter("startDate"), endDate: parameter("endDate") };
  const cursors = useCursors();
  const [filtered, setFiltered] = useState(query(filter));
  if (filtered !== query(filter)) {
    setFiltered(query(filter));
    cursors.restart();
  }
  const { data, problem, reload } = useLoad<Api.IngestedEvents>(`/api/events${query({ ...filter, tenant: props.tenant, status: props.status, limit: LIMIT, before: cursors.now })}`, 3_000, props.sent);
  const set = (name: keyof typeof filter) => (event: { target: { value: string } }) => setParameters({ [name]: event.target.value }, true);
  const events = data?.events ?? [];
  const original = useOriginals(events);
  // Only operators are told the positions in the log.
  const hasRecords = events[0]?.topic !== undefined;
  const hasOriginals = hasRecords || props.status !== "processed";
  const [title, more] = EMPTY[props.status];
  return (
    <>
      <div className="controls">
        <NameFilter name="clientId" tenant={props.tenant} />
        <Field label="From"><input type="date" value={filter.startDate} onChange={set("startDate")} /></Field>
        <Field label="To (inclusive)"><input type="date" value={filter.endDate} onChange={set("endDate")} /></Field>
        <span className="muted">Days in {props.zone}</span>
        {props.status === "rejected" && events.length > 0 && <ResubmitAll filter={filter} tenant={props.tenant} reload={reload} />}
        <Pager cursors={cursors} next={data?.next} />
      </div>
      {problem !== undefined && <ProblemMessage problem={problem} retrying={problem.status !== 400} />}
      {data !== undefined && problem === undefined && events.length === 0 && <Empty title={title ?? ""}>{more}</Empty>}
      {events.length > 0 && (
        <div className="scroll tall">
          <table className={props.status} aria-label={`Events: ${props.status}`}>
            <thead>
              <tr>
                {props.status === "rejected" ? <th className="extra">Received</th> : <th>Time</th>}<th>Client</th>
                {props.status !== "rejected" && <><th>Metric</th><th className="num">Amount</th></>}
                {props.status !== "processed" && <th>Reason</th>}
                {hasOriginals && <th className="extra">Original event</th>}
                {hasRecords && <th className="extra">Record</th>}
                {props.status === "rejected" && <th><span className="sr">Actions</span></th>}
              </tr>
            </thead>
            <tbody>
              {events.map((event) => (
                <tr key={event.id}>
                  {props.status === "rejected" ? <td className="nowrap extra">{event.receivedAt}</td> : <td className="nowrap">{event.timestamp}</td>}
                  <td>{event.clientId ?? "–"}</td>
                  {props.status !== "rejected" && <><td>{event.metric ?? "–"}</td><td className="num">{event.amount === null ? "–" : JSON.stringify(event.amount)}</td></>}
                  {props.status !== "processed" && <td className="reason">{event.reason}</td>}
                  {hasOriginals && <td className="mono extra clip" title={original(event)}>{original(event)}</td>}
                  {event.topic !== undefined && <td className="extra nowrap"><a href={recordLink(event.topic, event.partition, event.offset)}>{event.topic}-{event.partition} @{event.offset}</a></td>}
                  {props.status === "rejected" && <td className="num"><ResubmitOne event={event} tenant={props.tenant} reload={reload} /></td>}
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
    </>
  );
}
