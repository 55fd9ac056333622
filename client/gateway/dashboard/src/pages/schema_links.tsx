// Links between topics, subjects and versions.

import { useEffect } from "react";
import { request, useLoaded } from "../api";
import { count } from "../format";
import { DEFAULT_CONTEXT, RELOAD_MS, get, segment, split, subjectLink, unless, versionsOfId, within, type SubjectVersion, type Version } from "../registry";
import { link } from "../route";
import { Empty, Panel, ProblemMessage } from "../ui";

/// Referring schemas that are looked up. Each takes a request.
const MAX_REFERRERS = 25;
/// Versions in a list of links.
const MAX_LINKS = 100;

/// The subjects that are named after a topic. Shows nothing if there are none, or if the registry does not answer.
export function SubjectsOfTopic({ topic }: { topic: string }) {
  const { data } = useLoaded(topic, (signal) => get<string[]>("/subjects", { subjectPrefix: `${topic}-` }, signal), RELOAD_MS);
  const subjects = [`${topic}-key`, `${topic}-value`].filter((subject) => data?.includes(subject));
  if (subjects.length === 0) return null;
  return <span className="related">Schemas: {subjects.map((subject) => <a key={subject} href={subjectLink(subject)}>{subject}</a>)}</span>;
}

/// The topic that a subject is named after, if it exists.
export function TopicOfSubject({ subject }: { subject: string }) {
  const topic = /^([\w.-]+)-(?:key|value)$/.exec(subject)?.[1];
  const path = topic === undefined ? null : `/v1/topics/${topic}`;
  const { data } = useLoaded(path, (signal) => unless([400, 403, 404], request<{ name?: string }>(path ?? "", { signal })), RELOAD_MS);
  if (topic === undefined || data?.name !== topic) return null;
  return <span className="related">Topic: <a href={link("topics", topic)}>{topic}</a></span>;
}

function VersionLink({ subject, version }: SubjectVersion) {
  return <a href={subjectLink(subject, version)}>{subject}, version {version}</a>;
}

function Versions({ label, versions }: { label: string; versions: SubjectVersion[] }) {
  return (
    <ul className="links" aria-label={label}>
      {versions.slice(0, MAX_LINKS).map((one) => <li key={`${one.version} ${one.subject}`}><VersionLink {...one} /></li>)}
      {versions.length > MAX_LINKS && <li className="muted">and {count(versions.length - MAX_LINKS)} more</li>}
    </ul>
  );
}

/// The versions that a version refers to, and those that refer to it.
export function References({ subject, version }: { subject: string; version: Version }) {
  const { context } = split(subject);
  const path = `/subjects/${segment(subject)}/versions/${version.version}/referencedby`;
  const { data, problem } = useLoaded(
    path,
    async (signal) => {
      const ids = (await unless([404], get<number[]>(path, {}, signal))) ?? [];
      const versions = await Promise.all(ids.slice(0, MAX_REFERRERS).map((id) => versionsOfId(context, id, signal)));
      return { versions: versions.flat(), others: ids.slice(MAX_REFERRERS) };
    },
    RELOAD_MS,
  );
  const references = version.references ?? [];
  return (
    <div className="grid two">
      <Panel title={`Version ${version.version} refers to`}>
        {references.length === 0 && <p className="muted note">No other schema.</p>}
        <ul className="links" aria-label="References">
          {references.map((one, at) => (
            <li key={at}><VersionLink subject={within(context, one.subject)} version={one.version} /> <span className="muted">as</span> <code>{one.name}</code></li>
          ))}
        </ul>
      </Panel>
      <Panel title={`Version ${version.version} is referred to by`}>
        {problem !== undefined && <ProblemMessage problem={problem} retrying />}
        {data?.versions.length === 0 && <p className="muted note">No other schema.</p>}
        <Versions label="Referring versions" versions={data?.versions ?? []} />
        {data !== undefined && data.others.length > 0 && <p className="muted note">And {count(data.others.length)} more, with the ids {data.others.slice(0, MAX_LINKS).join(", ")}{data.others.length > MAX_LINKS ? ", …" : "."}</p>}
      </Panel>
    </div>
  );
}

/// The versions with the id that somebody searches for; nothing if there are none.
export function VersionsWithId({ context, id }: { context: string; id: number }) {
  const { data } = useLoaded(`${context} ${id}`, (signal) => versionsOfId(context, id, signal), RELOAD_MS);
  if (data === undefined || data.length === 0) return null;
  return <Panel title={`Schema ${id}`}><Versions label="Versions with this schema" versions={data} /></Panel>;
}

/// Leads from a record to its schema: to the only version that has it, or to that of the subject `prefer`.
export function SchemaOfRecord({ id, guid, prefer }: { id: number; guid: string | null; prefer: string | null }) {
  const { data, problem } = useLoaded(
    `${id} ${guid}`,
    async (signal) => {
      // A guid may belong to a schema of any context.
      const path = `/schemas/guids/${encodeURIComponent(guid ?? "")}/ids`;
      const ids = guid === null ? [{ context: DEFAULT_CONTEXT, id }] : await unless([404], get<{ context: string; id: number }[]>(path, {}, signal));
      return (await Promise.all((ids ?? []).slice(0, MAX_REFERRERS).map((one) => versionsOfId(one.context, one.id, signal)))).flat();
    },
    RELOAD_MS,
  );
  const found = data?.length === 1 ? data[0] : data?.findLast((one) => one.subject === prefer);
  const target = found && subjectLink(found.subject, found.version);
  useEffect(() => {
    if (target !== undefined) location.replace(target);
  }, [target]);
  return (
    <>
      <p className="crumbs"><a href={link("schemas")}>Schemas</a> / <strong>Schema {id}</strong></p>
      <Panel title="Versions with this schema">
        {problem !== undefined && <ProblemMessage problem={problem} retrying />}
        {data?.length === 0 && <Empty title={`Schema ${id} does not exist`}>It may have been removed, or you may not read any of its subjects.</Empty>}
        <Versions label="Versions with this schema" versions={data ?? []} />
      </Panel>
    </>
  );
}
