// Processed events as they are counted.

import { useState } from "react";
import { query } from "../api";
import { NameFilter } from "./ingest_filter";
import { KEPT, useStream } from "./ingest_stream";
import { useParameters } from "../route";
import type { TabProps } from "./ingest_tab";
import { clock, plural } from "../format";
import type { IngestEvent } from "../types";
import { Badge, Empty, Prose, ProblemMessage } from "../ui";

function EventRow({ event }: { event: IngestEvent }) {
  const original = JSON.stringify(event.original);
  return (
    <tr>
      <td className="nowrap muted" title={event.receivedAt}>{clock(Date.parse(event.receivedAt))}</td>
      <td className="name">{event.clientId}</td>
      <td className="name">{event.metric}</td>
      <td className="num">{JSON.stringify(event.amount)}</td>
      <td className="nowrap extra">{event.timestamp}</td>
      <td className="mono extra clip" title={original}>{original}</td>
    </tr>
  );
}

function Events({ path, isPaused }: { path: string; isPaused: boolean }) {
  const { isOpen, problem, rows, received } = useStream(path, isPaused);
  return (
    <>
      <p className="note muted">
        <span role="status">{isPaused ? <Badge tone="plain">Paused</Badge> : isOpen ? <Badge tone="good">Following</Badge> : <Badge tone="warn">Connecting</Badge>}</span>{" "}
        <span data-testid="received">{plural(received, "event")}</span>
        {received > KEPT && `, of which the newest ${KEPT} are shown`}.{isPaused && " The stream will continue where it ended."}
      </p>
      {problem !== undefined && !isPaused && <ProblemMessage problem={problem} retrying />}
      {rows.length === 0 && problem === undefined && <Empty title="Waiting for events">Events appear here as soon as they are counted.</Empty>}
      {rows.length > 0 && (
        <div className="scroll tall" tabIndex={0} role="region" aria-label="Live events">
          <table className="live-events" aria-label="Live events">
            <thead>
              <tr><th>Received</th><th>Client</th><th>Metric</th><th className="num">Amount</th><th className="extra">Time</th><th className="extra">Original event</th></tr>
            </thead>
            <tbody>
              {rows.map((row) => ("event" in row ? <EventRow key={row.number} event={row.event} /> : <tr key={row.number} className="gap"><td colSpan={6}>Events may be missing here. <Prose text={row.gap} /></td></tr>))}
            </tbody>
          </table>
        </div>
      )}
    </>
  );
}

export function LiveEvents({ tenant }: TabProps) {
  const parameter = useParameters();
  const [isPaused, setPaused] = useState(false);
  const path = `/api/events/stream${query({ tenant, clientId: parameter("clientId"), metric: parameter("metric") })}`;
  return (
    <>
      <div className="controls">
        <NameFilter name="clientId" tenant={tenant} />
        <NameFilter name="metric" tenant={tenant} />
        <span className="pager"><button type="button" onClick={() => setPaused(!isPaused)}>{isPaused ? "Resume" : "Pause"}</button></span>
      </div>
      <Events key={path} path={path} isPaused={isPaused} />
    </>
  );
}
