// The subjects of the schema registry.

import { useEffect, useMemo, useState } from "react";
import { urlOf, useLoaded } from "../api";
import { NONE, count } from "../format";
import { ScrollingTable, useViewport } from "../paged";
import { DEFAULT_CONTEXT, RELOAD_MS, get, getScope, getVersion, prefix, split, subjectLink, typeName } from "../registry";
import { go, setParameters } from "../route";
import { useSorting } from "../sorting";
import { Badge, Empty, Field, Panel, ProblemMessage, Stat } from "../ui";
import { SchemaOfRecord, VersionsWithId } from "./schema_links";
import { RegisterSchema } from "./schema_register";
import { ChangeScope } from "./schema_settings";
import { OtherSettings, ScopeStats, Subject } from "./schema_subject";

/// Rows that are in view for less time are not looked up.
const SETTLE_MS = 120;
const MAX_ID = 2 ** 31 - 1;

interface Listed {
  subject: string;
  /// Without the context.
  name: string;
  deleted: boolean;
}

interface Latest {
  type: string;
  version: number;
  id: number;
}

function idOf(text: string | null): number | undefined {
  return text !== null && /^[1-9]\d*$/.test(text) && Number(text) <= MAX_ID ? Number(text) : undefined;
}

/// Loads all names, because the registry searches only by prefix.
async function getSubjects(context: string, signal: AbortSignal): Promise<Listed[]> {
  const list = (deleted: string) => get<string[]>("/subjects", { subjectPrefix: `:${context}:`, deleted }, signal);
  // In this order, a subject that is registered meanwhile does not look deleted.
  const all = await list("true");
  const living = new Set(await list("false"));
  return all.map((subject) => ({ subject, name: split(subject).name, deleted: !living.has(subject) }));
}

/// Looks up the latest versions of the rows in view, one after the other. `null` stands for a failure.
function useLatest(rows: Listed[]): Map<string, Latest | null> {
  const [known, setKnown] = useState(new Map<string, Latest | null>());
  const wanted = JSON.stringify(rows.filter((row) => !row.deleted).map((row) => row.subject));
  const loadedAt = useMemo(() => new Map<string, number>(), []);
  useEffect(() => {
    const abort = new AbortController();
    const load = async () => {
      for (const subject of JSON.parse(wanted) as string[]) {
        if (document.hidden || Date.now() - (loadedAt.get(subject) ?? 0) < RELOAD_MS) continue;
        const found = await getVersion(subject, "latest", abort.signal).catch(() => null);
        if (abort.signal.aborted) return;
        loadedAt.set(subject, Date.now());
        setKnown((old) => new Map(old).set(subject, found && { type: typeName(found), version: found.version, id: found.id }));
      }
      timer = setTimeout(load, RELOAD_MS);
    };
    let timer = setTimeout(load, SETTLE_MS);
    return () => {
      clearTimeout(timer);
      abort.abort();
    };
  }, [wanted, loadedAt]);
  return known;
}

function Table({ listed }: { listed: Listed[] }) {
  const sorting = useSorting(["name"]);
  const rows = sorting.descending ? listed.toReversed() : listed;
  const viewport = useViewport(rows.length, 16);
  const latest = useLatest(rows.slice(viewport.first, viewport.last));
  const cell = (member: keyof Latest) => (row: Listed) => {
    const found = row.deleted ? null : latest.get(row.subject);
    return found ? found[member] : <span className="muted">{found === null ? NONE : "…"}</span>;
  };
  return (
    <ScrollingTable<Listed>
      {...viewport}
      sorting={sorting}
      label="Subjects"
      total={rows.length}
      at={(index) => rows[index]}
      rowKey={(row) => row.subject}
      open={(row) => go(subjectLink(row.subject))}
      columns={[
        { title: "Subject", sort: "name", cell: (row) => <a href={subjectLink(row.subject)} title={row.name} tabIndex={-1}>{row.name}</a>, width: "minmax(8rem, 3fr)" },
        { title: "Type", cell: (row) => (row.deleted ? <Badge tone="warn">deleted</Badge> : cell("type")(row)), width: "minmax(6.2rem, 1fr)" },
        { title: "Version", cell: cell("version"), width: "3.4rem", number: true },
        { title: "Id", cell: cell("id"), width: "6rem", number: true, extra: true },
      ]}
    />
  );
}

function List({ parameters }: { parameters: URLSearchParams }) {
  const context = parameters.get("context") ?? DEFAULT_CONTEXT;
  const withDeleted = parameters.has("deleted");
  const search = parameters.get("search") ?? "";
  const subjects = useLoaded(context, (signal) => getSubjects(context, signal), RELOAD_MS);
  const contexts = useLoaded("/contexts", (signal) => get<string[]>("/contexts", {}, signal), RELOAD_MS);
  const scope = useLoaded(context, (signal) => getScope(prefix(context), signal), RELOAD_MS);
  const text = search.trim().toLowerCase();
  const matching = useMemo(() => subjects.data?.filter((row) => row.name.toLowerCase().includes(text)), [subjects.data, text]);
  const rows = matching?.filter((row) => withDeleted || !row.deleted);
  const deleted = subjects.data?.filter((row) => row.deleted).length ?? 0;
  const names = [...new Set([DEFAULT_CONTEXT, ...(contexts.data ?? []), context])];
  const id = idOf(text);
  const found = text !== "" && rows !== undefined && <span className="muted" role="status">{count(rows.length)} found</span>;
  const problem = subjects.problem ?? contexts.problem ?? scope.problem;
  return (
    <>
      <div className="stats">
        <Stat label="Subjects" value={count(subjects.data && subjects.data.length - deleted)} note={deleted > 0 ? `and ${count(deleted)} deleted` : ""} />
        <Stat label="Context" value={<span className="word">{context === DEFAULT_CONTEXT ? "default" : context}</span>} note={names.length > 1 ? `one of ${count(names.length)}` : ""} />
        <ScopeStats scope={scope.data} />
      </div>
      <Panel title="Subjects" aside={<div className="actions">{found}<ChangeScope name={prefix(context)} scope={scope.data} changed={scope.reload} /><RegisterSchema prefix={prefix(context)} changed={subjects.reload} /></div>}>
        <div className="controls">
          <label className="field search">
            <span>Search by name or schema id</span>
            <input type="search" value={search} onChange={(event) => setParameters({ search: event.target.value }, true)} />
          </label>
          {names.length > 1 && (
            <Field label="Context">
              <select value={context} onChange={(event) => setParameters({ context: event.target.value === DEFAULT_CONTEXT ? "" : event.target.value }, true)}>
                {names.map((name) => <option key={name} value={name}>{name === DEFAULT_CONTEXT ? "default" : name}</option>)}
              </select>
            </Field>
          )}
          <label className="check">
            <input type="checkbox" checked={withDeleted} onChange={(event) => setParameters({ deleted: event.target.checked ? "true" : "" }, true)} />
            Show deleted
          </label>
        </div>
        {problem !== undefined && <ProblemMessage problem={problem} retrying />}
        {rows === undefined && problem === undefined && <Empty title="Loading" />}
        {rows !== undefined && rows.length > 0 && <Table key={`${withDeleted} ${context} ${text}`} listed={rows} />}
        {rows?.length === 0 && subjects.data?.length !== 0 && (
          <Empty title={text === "" ? "All subjects are deleted" : "No matching subjects"}>{matching?.length === 0 ? undefined : "Deleted subjects are hidden."}</Empty>
        )}
        {subjects.data?.length === 0 && (
          <Empty title={context === DEFAULT_CONTEXT ? "No schemas yet" : "No schemas in this context"}>
            <p>Serializers register theirs with <code>schema.registry.url={urlOf("")}</code></p>
            <p>To register a file: <code>strandline schema register {prefix(context)}orders-value order.avsc</code></p>
            <p>With ACLs, the list has only the subjects that you may read.</p>
          </Empty>
        )}
      </Panel>
      {id !== undefined && <VersionsWithId context={context} id={id} />}
      <OtherSettings settings={scope.data?.settings} />
    </>
  );
}

export function SchemasPage({ subject, parameters }: { subject: string | undefined; parameters: URLSearchParams }) {
  const id = idOf(parameters.get("id"));
  return (
    <>
      <h1 className="sr">{subject === undefined ? "Schemas" : `Subject ${subject}`}</h1>
      {subject !== undefined ? (
        <Subject subject={subject} parameters={parameters} />
      ) : id !== undefined ? (
        <SchemaOfRecord id={id} guid={parameters.get("guid")} prefer={parameters.get("prefer")} />
      ) : (
        <List parameters={parameters} />
      )}
    </>
  );
}
