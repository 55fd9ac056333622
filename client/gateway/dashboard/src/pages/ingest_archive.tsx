// The archive: how long details are kept, the archived files of a tenant, and restores.

import { useState } from "react";
import { query, useLoad } from "../api";
import { change } from "../change";
import { bytes, count, dateTime, NONE, plural } from "../format";
import { Action, Dialog, FieldRow, SelectField, TextField } from "../forms";
import type * as Api from "../openapi";
import { useRights } from "../rights";
import { Badge, Empty, Field, ProblemMessage, Stat, type Tone } from "../ui";
import type { TabProps } from "./ingest_tab";

type Restore = Api.ArchiveRestore & { state: "restored" | "pending" | "requested" };
type Status = Omit<Api.ArchiveStatus, "restores"> & { state: "ok" | "off" | "failing"; restores: Restore[] };

interface Period {
  startDate: string;
  endDate: string;
}

const LIMIT = 50;
const STATES = { ok: "Working", off: "None", failing: "Failing" };
const RESTORE_STATES: Record<Restore["state"], [Tone, string]> = { restored: ["good", "Restored"], pending: ["info", "Pending"], requested: ["plain", "Requested"] };
const KEEP: [string, string][] = [["1d", "1 day"], ["7d", "7 days"], ["30d", "30 days"], ["365d", "1 year"]];
const UNITS: Record<string, string> = { d: "day", h: "hour", m: "minute", s: "second" };

/// `90d` as `90 days`.
function inWords(period: string): string {
  const unit = UNITS[period.slice(-1)];
  return unit === undefined ? "For ever" : plural(Number(period.slice(0, -1)), unit);
}

/// Times of events are in UTC, as in the lists.
const utc = (time: string) => <span className="nowrap">{time.slice(0, 16).replace("T", " ")}</span>;

export function IngestArchive({ tenant, zone }: TabProps) {
  const [period, setPeriod] = useState<Period>({ startDate: "", endDate: "" });
  const [isAsking, setAsking] = useState(false);
  const { data, problem, reload } = useLoad<Status>(`/api/archive${query({ tenant })}`, 3_000);
  const rights = [useRights("topic", "ingest.events"), useRights("topic", "ingest.tenant")];
  const refusal = rights.some((one) => one.may("write")) ? undefined : rights[1]?.refusal("write");
  const set = (name: keyof Period) => (event: { target: { value: string } }) => setPeriod({ ...period, [name]: event.target.value });
  return (
    <>
      {problem !== undefined && <ProblemMessage problem={problem} retrying={problem.status !== 403} />}
      {data !== undefined && <Summary status={data} />}
      <div className="controls">
        <Field label="From"><input type="date" value={period.startDate} onChange={set("startDate")} /></Field>
        <Field label="To (inclusive)"><input type="date" value={period.endDate} onChange={set("endDate")} /></Field>
        <span className="muted">Days in {zone}</span>
        <Action onClick={() => setAsking(true)} refusal={refusal}>Restore events…</Action>
      </div>
      {data !== undefined && data.restores.length > 0 && <Restores restores={data.restores} />}
      <Files key={query({ tenant, ...period })} tenant={tenant} period={period} version={data?.archive?.files} />
      {isAsking && <RestoreDialog tenant={tenant} period={period} close={() => { setAsking(false); reload(); }} />}
    </>
  );
}

function Summary({ status }: { status: Status }) {
  const { archive, state } = status;
  const isIgnored = state === "off" && status.retention !== "forever";
  return (
    <>
      <div className="stats archive-stats">
        <Stat label="Details are kept" value={inWords(status.retention)} note="aggregates for ever" />
        <Stat label="Archive" value={STATES[state]} note={archive?.location ?? undefined} tone={state === "failing" ? "bad" : isIgnored ? "warn" : undefined} />
        {archive !== undefined && <Stat label="Archived records" value={count(archive.records)} note="of all tenants" />}
        {archive !== undefined && <Stat label="Size" value={bytes(archive.bytes)} note={plural(archive.files, "file")} />}
      </div>
      {status.reasons.length > 0 && (state !== "off" || isIgnored) && (
        <div className={state === "failing" ? "trouble" : "trouble unknown"} role="status">
          {status.reasons.map((reason) => <div key={reason}>{reason}</div>)}
        </div>
      )}
    </>
  );
}

function Restores({ restores }: { restores: Restore[] }) {
  return (
    <div className="scroll archive-restores">
      <table aria-label="Restores">
        <thead>
          <tr><th>Restored period (UTC)</th><th>State</th><th className="num">Events</th><th className="extra">Kept until</th></tr>
        </thead>
        <tbody>
          {restores.map((restore) => (
            <tr key={restore.id}>
              <td>{restore.startDate === null ? "the first event" : utc(restore.startDate)} to {restore.endDate === null ? "the last event" : utc(restore.endDate)}</td>
              <td><Badge tone={RESTORE_STATES[restore.state][0]}>{RESTORE_STATES[restore.state][1]}</Badge></td>
              <td className="num">{restore.events === null ? NONE : count(restore.events)}</td>
              <td className="extra nowrap">{dateTime(Date.parse(restore.keptUntil))}</td>
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

/// The list reloads when `version` changes.
function Files({ tenant, period, version }: { tenant: string | undefined; period: Period; version: number | undefined }) {
  // The value of `after` for each page behind the first.
  const [cursors, setCursors] = useState<string[]>([]);
  const { data, problem } = useLoad<Api.ArchivedFiles>(`/api/archive/files${query({ tenant, ...period, after: cursors.at(-1), limit: LIMIT })}`, 15_000, version);
  if (problem !== undefined) return <ProblemMessage problem={problem} retrying={problem.status >= 500} />;
  if (data === undefined) return null;
  const { files, next } = data;
  return (
    <>
      {files.length === 0 ? (
        <Empty title="No archived events">Events are archived when the time in the table [retention] of the rules has passed.</Empty>
      ) : (
        <div className="scroll tall">
          <table aria-label="Archived files">
            <thead>
              <tr><th>Events of (UTC)</th><th className="num">Records</th><th className="num extra">Size</th><th className="extra">Format</th><th className="extra">Archived</th><th>Events</th></tr>
            </thead>
            <tbody>
              {files.map((file) => (
                <tr key={file.id}>
                  <td>{utc(file.firstEvent)} to {utc(file.lastEvent)}</td>
                  <td className="num">{count(file.records)}</td>
                  <td className="num extra">{bytes(file.bytes)}</td>
                  <td className="extra" title={file.path}>{file.format === "parquet" ? "Parquet" : "JSON Lines"}</td>
                  <td className="extra nowrap">{dateTime(Date.parse(file.archivedAt))}</td>
                  <td><a href={`api/archive/events${query({ file: file.id, tenant, ...period })}`} download>Download</a></td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      {(cursors.length > 0 || next !== null) && (
        <div className="controls">
          <span className="pager">
            <button type="button" disabled={cursors.length === 0} onClick={() => setCursors(cursors.slice(0, -1))}>Newer</button>
            <button type="button" disabled={next === null || next === cursors.at(-1)} onClick={() => next !== null && setCursors([...cursors, next])}>Older</button>
          </span>
        </div>
      )}
    </>
  );
}

function RestoreDialog(props: { tenant: string | undefined; period: Period; close: () => void }) {
  const [period, setPeriod] = useState(props.period);
  const [keep, setKeep] = useState("7d");
  const submit = async () => {
    const { events } = await change<Restore>("POST", `/api/archive/restores${query({ tenant: props.tenant, ...period, keep })}`);
    return events === null ? "The gateways are restoring the events." : `Restored ${plural(events, "event")}.`;
  };
  return (
    <Dialog title="Restore events" action="Restore" submit={submit} close={props.close}>
      <p>The events appear again in the lists of all gateways. They are not counted again.</p>
      <FieldRow>
        <TextField label="From" type="date" value={period.startDate} set={(startDate) => setPeriod({ ...period, startDate })} hint="Empty: from the first" />
        <TextField label="To (inclusive)" type="date" value={period.endDate} set={(endDate) => setPeriod({ ...period, endDate })} hint="Empty: to the last" />
      </FieldRow>
      <SelectField label="Keep them for" value={keep} set={setKeep} options={KEEP} />
    </Dialog>
  );
}
