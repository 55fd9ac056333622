// The records of a partition: the newest, from an offset or time, or those with a given key.

import { useCallback, useEffect, useRef, useState } from "react";
import { Problem, query } from "../api";
import { count, dateTime } from "../format";
import { findKey, type Found } from "./find_key";
import { keyText, readRecords, type Place, type ReadPage } from "./read_records";
import { go, link } from "../route";
import type { StoredRecord, UsedSchema } from "../types";
import { Badge, Empty, Field, Panel, ProblemMessage } from "../ui";

const SHOWN = 50;

function isTombstone(record: StoredRecord): boolean {
  return record.value === null && record.valueSchema === undefined;
}

function preview(record: StoredRecord): string {
  if (isTombstone(record)) return "no value (tombstone)";
  return typeof record.value === "string" ? record.value : JSON.stringify(record.value);
}

function pretty(record: StoredRecord): string {
  if (typeof record.value !== "string") return JSON.stringify(record.value, null, 2);
  try {
    // The text may itself be JSON.
    return record.valueEncoding === "text" ? JSON.stringify(JSON.parse(record.value), null, 2) : JSON.stringify(record.value);
  } catch {
    return record.value;
  }
}

/// Names the schema of a decoded key or value, or says why it was not decoded.
function Decoding(props: { part: "Key" | "Value"; topic: string; schema: UsedSchema | undefined; error: string | undefined }) {
  const { part, schema, error } = props;
  if (error !== undefined) return <p className="undecoded"><strong>{part} not decoded:</strong> {error}</p>;
  if (schema === undefined) return null;
  const target = link("schemas") + query({ id: schema.id, guid: schema.guid, prefer: `${props.topic}-${part.toLowerCase()}` });
  return (
    <p className="muted">
      {part} decoded with <a href={target}>schema {schema.id}</a>
      {schema.message !== undefined && <>, message <code>{schema.message}</code></>}
      {schema.guid !== undefined && ", which a header names"}
    </p>
  );
}

function Row({ topic, record, partition }: { topic: string; record: StoredRecord; partition?: number }) {
  const [open, setOpen] = useState(false);
  const headers = Object.entries(record.headers);
  return (
    <li className={open ? "open" : ""}>
      <button type="button" className="record" aria-expanded={open} onClick={() => setOpen(!open)}>
        <span className="num offset">{partition === undefined ? record.offset : `${partition}:${record.offset}`}</span>
        <time className="extra">{dateTime(record.timestamp)}</time>
        <span className="key">{keyText(record) ?? <i>no key</i>}</span>
        <span className="value">
          {record.valueError !== undefined && <Badge tone="warn" title={record.valueError}>not decoded</Badge>}
          {preview(record).slice(0, 300)}
        </span>
      </button>
      {open && (
        <div className="record-more">
          <p className="muted">{dateTime(record.timestamp)}{record.valueEncoding !== undefined && ` · stored as ${record.valueEncoding}`}</p>
          <Decoding part="Key" topic={topic} schema={record.keySchema} error={record.keyError} />
          {record.keySchema !== undefined && <pre className="decoded-key" tabIndex={0}>{JSON.stringify(record.key)}</pre>}
          <Decoding part="Value" topic={topic} schema={record.valueSchema} error={record.valueError} />
          <pre tabIndex={0}>{isTombstone(record) ? "no value" : pretty(record)}</pre>
          {headers.length > 0 && (
            <dl>
              {headers.map(([name, value]) => (
                <div key={name}><dt>{name}</dt><dd>{typeof value === "string" ? value : JSON.stringify(value)}</dd></div>
              ))}
            </dl>
          )}
        </div>
      )}
    </li>
  );
}

function local(ms: number): string {
  const date = new Date(ms - new Date(ms).getTimezoneOffset() * 60_000);
  return date.toISOString().slice(0, 19);
}

type By = "newest" | "offset" | "time" | "key";

export function Records(props: { topic: string; partitions: number | undefined; partition: number }) {
  const { topic, partition } = props;
  const [by, setBy] = useState<By>("newest");
  const [offset, setOffset] = useState("0");
  const [time, setTime] = useState(() => local(Date.now() - 3_600_000));
  const [key, setKey] = useState("");
  const [page, setPage] = useState<ReadPage | null>(null);
  const [found, setFound] = useState<Found | null>(null);
  const [problem, setProblem] = useState<Problem | undefined>();
  const [busy, setBusy] = useState(false);
  const running = useRef<AbortController | null>(null);
  const list = useRef<HTMLOListElement>(null);
  // Records are in the order of their offsets, so the newest ones are at the end of the list.
  const [atEnd, setAtEnd] = useState(false);

  useEffect(() => {
    list.current?.scrollTo({ top: atEnd ? list.current.scrollHeight : 0 });
  }, [page, atEnd]);

  const run = useCallback(async (work: (signal: AbortSignal) => Promise<void>) => {
    running.current?.abort();
    const abort = new AbortController();
    running.current = abort;
    setBusy(true);
    setProblem(undefined);
    try {
      await work(abort.signal);
    } catch (error) {
      if (!abort.signal.aborted) setProblem(error instanceof Problem ? error : new Problem(0, String(error)));
    } finally {
      if (running.current === abort) setBusy(false);
    }
  }, []);
  const show = useCallback(
    (place: Place) =>
      run(async (signal) => {
        const page = await readRecords(topic, partition, place, SHOWN, signal);
        setFound(null);
        setAtEnd(place.by === "newest" || place.by === "before");
        setPage(page);
      }),
    [run, topic, partition],
  );
  useEffect(() => {
    void show({ by: "newest" });
    return () => running.current?.abort();
  }, [show]);

  const submit = () => {
    if (by === "newest") void show({ by });
    else if (by === "offset") void show({ by, offset: Math.max(0, Math.trunc(Number(offset) || 0)) });
    else if (by === "time") void show({ by, ms: Math.max(0, new Date(time).getTime() || 0) });
    else if (props.partitions !== undefined) {
      const partitions = props.partitions;
      void run((signal) => findKey(topic, partitions, key, signal, (found) => (setPage(null), setFound(found))));
    }
  };
  const records = page?.events ?? [];
  return (
    <Panel
      title="Records"
      aside={page !== null && <span className="muted">partition {page.partition}: offsets {count(page.logStartOffset)} to {count(page.highWatermark)} (exclusive)</span>}
    >
      <form className="controls" onSubmit={(event) => (event.preventDefault(), submit())}>
        <Field label="Partition">
          <select value={partition} disabled={by === "key"} onChange={(event) => go(`${link("topics", topic)}?partition=${event.target.value}`)}>
            {Array.from({ length: Math.max(props.partitions ?? 0, partition + 1) }, (_, number) => (
              <option key={number} value={number}>{number}</option>
            ))}
          </select>
        </Field>
        <Field label="Find by">
          <select value={by} onChange={(event) => setBy(event.target.value as By)}>
            <option value="newest">Newest</option>
            <option value="offset">Offset</option>
            <option value="time">Time</option>
            <option value="key">Key</option>
          </select>
        </Field>
        {by === "offset" && <Field label="From offset"><input type="number" min={0} value={offset} onChange={(event) => setOffset(event.target.value)} /></Field>}
        {by === "time" && <Field label="From (local time)"><input type="datetime-local" step={1} value={time} onChange={(event) => setTime(event.target.value)} /></Field>}
        {by === "key" && <Field label="Exact key"><input value={key} required onChange={(event) => setKey(event.target.value)} /></Field>}
        <button type="submit" className="primary">{by === "key" ? "Search" : "Show"}</button>
        {busy && by === "key" && <button type="button" onClick={() => running.current?.abort()}>Stop</button>}
        {page !== null && (
          <span className="pager">
            <button type="button" disabled={busy || page.from <= page.logStartOffset} onClick={() => show({ by: "before", offset: page.from })}>Older</button>
            <button type="button" disabled={busy || page.nextOffset >= page.highWatermark} onClick={() => show({ by: "offset", offset: page.nextOffset })}>Newer</button>
          </span>
        )}
      </form>
      {problem !== undefined && <ProblemMessage problem={problem} />}
      {page?.undecoded !== undefined && <p className="undecoded" role="status"><strong>Shown as stored:</strong> {page.undecoded.message}</p>}
      {found !== null && (
        <p className="muted note">
          {busy ? "Searching" : "Searched"} the newest {count(found.searched)} records of {count(found.partitions)} partitions{found.complete ? " (all of them)" : ""}. <Badge tone="plain">{found.records.length} found</Badge>
        </p>
      )}
      {page !== null && records.length === 0 && (
        <Empty title={page.highWatermark === page.logStartOffset ? "This partition is empty" : atEnd ? "No records before this position" : "No records from this position on"} />
      )}
      {found !== null && !busy && found.records.length === 0 && <Empty title="No record with this key was found" />}
      <ol className="records" aria-label="Records" ref={list}>
        {page !== null && records.map((record) => <Row key={record.offset} topic={topic} record={record} />)}
        {found?.records.map(({ partition, record }) => <Row key={`${partition}-${record.offset}`} topic={topic} record={record} partition={partition} />)}
      </ol>
    </Panel>
  );
}
