// One subject: its settings, two of its versions side by side, and their references.

import { useMemo } from "react";
import { query, useLoaded } from "../api";
import { compare, jsonLines } from "../diff";
import { NONE, count, dateTime, plural } from "../format";
import { DEFAULT_CONTEXT, RELOAD_MS, get, getScope, getVersion, schemaLines, segment, split, subjectLink, typeName, unless, type Scope, type Settings, type Version } from "../registry";
import { link } from "../route";
import { Badge, Empty, Field, Panel, ProblemMessage, Stat } from "../ui";
import { Diff } from "./schema_diff";
import { RegisterSchema } from "./schema_register";
import { ChangeScope } from "./schema_settings";
import { References, TopicOfSubject } from "./schema_links";

/// The value of the parameter `compare` that shows one version alone.
const ALONE = "none";

interface History {
  /// In ascending order, with the deleted ones.
  all: number[];
  deleted: Set<number>;
}

async function getHistory(subject: string, signal: AbortSignal): Promise<History> {
  const list = async (deleted: string) => (await unless([404], get<number[]>(`/subjects/${segment(subject)}/versions`, { deleted }, signal))) ?? [];
  // In this order, a version that is registered meanwhile does not look deleted.
  const all = await list("true");
  const living = new Set(await list("false"));
  return { all, deleted: new Set(all.filter((version) => !living.has(version))) };
}

/// Everything besides the text that makes two schemas different.
function restLines({ references, metadata, ruleSet }: Version): string[] {
  return jsonLines(JSON.stringify({ references: references?.length ? references : undefined, metadata: metadata ?? undefined, ruleSet: ruleSet ?? undefined }));
}

function Title({ version, history }: { version: Version; history: History }) {
  return (
    <>
      <strong>Version {version.version}</strong> {history.deleted.has(version.version) && <Badge tone="warn">deleted</Badge>}{" "}
      <span className="muted" title={version.guid && `guid ${version.guid}`}>
        id {version.id} · {typeName(version)}{version.ts ? ` · ${dateTime(version.ts).slice(0, 16)}` : ""}
      </span>
    </>
  );
}

function Comparison({ old, fresh, history }: { old: Version | undefined; fresh: Version; history: History }) {
  const text = useMemo(() => compare(schemaLines(old ?? fresh), schemaLines(fresh)), [old, fresh]);
  const rest = useMemo(() => compare(restLines(old ?? fresh), restLines(fresh)), [old, fresh]);
  const changed = text.filter((row) => !row.same);
  const lines = (side: "old" | "new") => changed.filter((row) => row[side] !== undefined).length;
  const showsRest = rest.some((row) => !row.same) || (fresh.metadata ?? fresh.ruleSet ?? null) !== null;
  const restTitle = (version: Version) => <><strong>Version {version.version}</strong> <span className="muted">references, metadata and rules</span></>;
  return (
    <>
      {old !== undefined && (
        <p className="muted note" role="status">
          {changed.length === 0 ? "The texts are the same." : `${plural(lines("new"), "line")} added, ${count(lines("old"))} removed.`}
        </p>
      )}
      <Diff label="Schema" rows={text} oldTitle={old && <Title version={old} history={history} />} newTitle={<Title version={fresh} history={history} />} />
      {showsRest && <Diff label="References, metadata and rules" rows={rest} oldTitle={old && restTitle(old)} newTitle={restTitle(fresh)} />}
    </>
  );
}

/// The settings besides the compatibility level; nothing if there are none.
export function OtherSettings({ settings }: { settings: Settings | undefined }) {
  const others = Object.entries(settings ?? {}).filter(([name, value]) => name !== "compatibilityLevel" && value !== null);
  if (others.length === 0) return null;
  return (
    <Panel title="Other settings">
      <dl className="settings">
        {others.map(([name, value]) => <div key={name}><dt>{name}</dt><dd>{typeof value === "string" ? value : JSON.stringify(value)}</dd></div>)}
      </dl>
    </Panel>
  );
}

/// Compatibility level and mode. `own` are those that the scope does not inherit, if that is known.
export function ScopeStats({ scope, own }: { scope: Scope | undefined; own?: Scope | undefined }) {
  const note = (value: unknown, ownValue: unknown) => {
    if (scope === undefined) return "";
    if (value === undefined) return "you may not read it";
    return own === undefined ? "default for subjects" : ownValue === undefined ? "inherited" : "set for this subject";
  };
  const level = scope?.settings?.compatibilityLevel;
  return (
    <>
      <Stat label="Compatibility" value={<span className="word">{level ?? NONE}</span>} note={note(level, own?.settings?.compatibilityLevel)} />
      <Stat label="Mode" value={<span className="word">{scope?.mode ?? NONE}</span>} note={note(scope?.mode, own?.mode)} tone={scope?.mode === undefined || scope.mode === "READWRITE" ? undefined : "warn"} />
    </>
  );
}

/// The versions to show: those of the address, or else the latest and the one before it.
function choose({ all, deleted }: History, parameters: URLSearchParams): { version: number | undefined; other: number | undefined } {
  const latest = (some: number[]) => some.findLast((one) => !deleted.has(one));
  const version = parameters.has("version") ? all.find((one) => String(one) === parameters.get("version")) : (latest(all) ?? all.at(-1));
  if (version === undefined || parameters.get("compare") === ALONE) return { version, other: undefined };
  const earlier = all.filter((one) => one < version);
  const wanted = all.find((one) => one !== version && String(one) === parameters.get("compare"));
  return { version, other: wanted ?? latest(earlier) ?? earlier.at(-1) };
}

/// A version never changes, so it is loaded again only after a failure.
function useVersion(subject: string, version: number | undefined) {
  const loaded = useMemo(() => new Map<string, Version>(), []);
  const key = version === undefined ? null : `${version} ${subject}`;
  const load = async (signal: AbortSignal) => {
    const found = loaded.get(key ?? "") ?? (await getVersion(subject, version ?? 0, signal));
    loaded.set(key ?? "", found);
    return found;
  };
  return useLoaded(key, load, RELOAD_MS);
}

export function Subject({ subject, parameters }: { subject: string; parameters: URLSearchParams }) {
  const { data: history, problem, reload } = useLoaded(subject, (signal) => getHistory(subject, signal), RELOAD_MS);
  const scopes = useLoaded(subject, (signal) => Promise.all([getScope(subject, signal), getScope(subject, signal, false)]), RELOAD_MS);
  const { version, other } = history === undefined ? { version: undefined, other: undefined } : choose(history, parameters);
  const chosen = useVersion(subject, version);
  const compared = useVersion(subject, other);
  const { context, name } = split(subject);
  const trouble = problem ?? chosen.problem ?? compared.problem ?? scopes.problem;
  const show = (version: string | number | undefined, compare: string | undefined) => location.replace(subjectLink(subject) + query({ version, compare }));
  const options = (some: number[]) => some.toReversed().map((one) => <option key={one} value={one}>{one}{history?.deleted.has(one) ? " (deleted)" : ""}</option>);
  const living = history === undefined ? undefined : history.all.length - history.deleted.size;
  // The older version is always on the left.
  const [old, fresh] = other !== undefined && version !== undefined && other > version ? [chosen.data, compared.data] : [compared.data, chosen.data];
  return (
    <>
      <p className="crumbs">
        <a href={link("schemas")}>Schemas</a> / {context !== DEFAULT_CONTEXT && <><a href={link("schemas") + query({ context })}>{context}</a> / </>}
        <strong>{name}</strong> {living === 0 && history?.all.length !== 0 && <Badge tone="warn">deleted</Badge>}
        <TopicOfSubject subject={subject} />
      </p>
      {trouble !== undefined && <ProblemMessage problem={trouble} retrying />}
      {history === undefined && problem === undefined && <Panel><Empty title="Loading" /></Panel>}
      {history?.all.length === 0 && (
        <Panel><Empty title="This subject does not exist">It may have been removed, or you may not read it.</Empty></Panel>
      )}
      {history !== undefined && history.all.length > 0 && (
        <>
          <div className="stats">
            <Stat label="Type" value={<span className="word">{chosen.data === undefined ? NONE : typeName(chosen.data)}</span>} />
            <Stat label="Versions" value={count(living)} note={history.deleted.size > 0 ? `and ${count(history.deleted.size)} deleted` : ""} />
            <ScopeStats scope={scopes.data?.[0]} own={scopes.data?.[1]} />
          </div>
          <Panel
            title="Versions"
            aside={
              <div className="actions">
                <ChangeScope name={subject} scope={scopes.data?.[0]} changed={scopes.reload} />
                {chosen.data !== undefined && <RegisterSchema prefix={subject} from={chosen.data} changed={reload} />}
              </div>
            }
          >
            <div className="controls">
              <Field label="Version">
                <select value={version ?? ""} onChange={(event) => show(event.target.value, parameters.get("compare") ?? undefined)}>
                  {version === undefined && <option value="" />}
                  {options(history.all)}
                </select>
              </Field>
              <Field label="Compare with">
                <select value={other ?? ALONE} disabled={history.all.length < 2 || version === undefined} onChange={(event) => show(version, event.target.value)}>
                  <option value={ALONE}>nothing</option>
                  {options(history.all.filter((one) => one !== version))}
                </select>
              </Field>
            </div>
            {version === undefined && <Empty title="This version does not exist">It may have been removed. Choose another one.</Empty>}
            {fresh !== undefined && (old !== undefined || other === undefined) && <Comparison key={`${version} ${other}`} old={old} fresh={fresh} history={history} />}
          </Panel>
          {chosen.data !== undefined && <References subject={subject} version={chosen.data} />}
          <OtherSettings settings={scopes.data?.[0].settings} />
        </>
      )}
    </>
  );
}
