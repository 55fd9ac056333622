// The dialogue that registers a schema, after a check against the earlier versions of its subject.

import { useState } from "react";
import { Problem, request, useLoaded } from "../api";
import { change } from "../change";
import { compare } from "../diff";
import { Action, Dialog, FieldRow, SelectField, TextArea, TextField } from "../forms";
import { getScope, getVersion, schemaLines, segment, subjectLink, unless, type Reference, type Version } from "../registry";
import { go } from "../route";
import { ProblemMessage } from "../ui";
import { Diff } from "./schema_diff";
import { pairs } from "./topic_produce";
import { useSettled } from "./topic_usage";

const TYPES: [string, string][] = [["AVRO", "Avro"], ["PROTOBUF", "Protobuf"], ["JSON", "JSON Schema"]];
const TYPE_OF_FILE: Record<string, string> = { avsc: "AVRO", proto: "PROTOBUF" };

interface Preview {
  latest: Version | undefined;
  /// The version that has this schema already.
  same: number | undefined;
  level: string | undefined;
  /// Why the schema is incompatible; undefined if it is compatible.
  conflicts: string[] | undefined;
}

async function preview(subject: string, body: string, signal: AbortSignal): Promise<Preview> {
  const post = <T,>(path: string) => request<T>(path, { method: "POST", body, headers: { "content-type": "application/json" }, signal });
  const [check, latest, same, scope] = await Promise.all([
    post<{ is_compatible: boolean; messages?: string[] }>(`/compatibility/subjects/${segment(subject)}/versions?verbose=true`),
    unless([403, 404], getVersion(subject, "latest", signal)),
    unless([403, 404, 422], post<Version>(`/subjects/${segment(subject)}`)),
    getScope(subject, signal),
  ]);
  return { latest, same: same?.version, level: scope.settings?.compatibilityLevel, conflicts: check.is_compatible ? undefined : (check.messages ?? []) };
}

function parseReferences(text: string): { references: Reference[]; error: string | undefined } {
  const { values, error } = pairs(text, "=");
  const references = Object.entries(values).map(([name, target]) => {
    const [, subject = "", version] = /^(.+):(\d+)$/.exec(target) ?? [];
    return { name, subject, version: Number(version) };
  });
  const wrong = references.find(({ subject }) => subject === "");
  return { references, error: error ?? (wrong && `${wrong.name} needs a subject, “:” and a version`) };
}

/// Reads UTF-8, or UTF-16 with a byte order mark. Throws for other bytes.
async function textOf(file: File): Promise<string> {
  const bytes = new Uint8Array(await file.arrayBuffer());
  const encoding = bytes[0] === 0xff ? "utf-16le" : bytes[0] === 0xfe ? "utf-16be" : "utf-8";
  return new TextDecoder(encoding, { fatal: true }).decode(bytes).replace(/\r\n?/g, "\n");
}

function Outcome({ found: { latest, same, level, conflicts }, type, schema }: { found: Preview; type: string; schema: string }) {
  const rule = level === undefined ? "" : ` (${level})`;
  if (same !== undefined) return <p className="notice" role="status">The subject has this schema already, as version {same}.</p>;
  return (
    <>
      {conflicts !== undefined ? (
        <div className="trouble conflicts" role="alert">
          <strong>Not compatible{rule}.</strong>
          <ul>{conflicts.map((message, index) => <li key={index}>{message}</li>)}</ul>
        </div>
      ) : (
        <p className="notice good" role="status">
          {latest === undefined ? "Valid. It will be the first version of the subject." : level === "NONE" ? "Valid. The subject does not check compatibility." : `Compatible${rule}.`}
        </p>
      )}
      {latest !== undefined && (
        <div className="differences">
          <Diff label="Differences" rows={compare(schemaLines(latest), schemaLines({ schemaType: type, schema }))} oldTitle={<strong>Version {latest.version}</strong>} newTitle={<strong>New</strong>} />
        </div>
      )}
    </>
  );
}

function RegisterDialog({ prefix, from, close }: { prefix: string; from: Version | undefined; close: () => void }) {
  const [name, setName] = useState(prefix);
  const [type, setType] = useState(from?.schemaType ?? "AVRO");
  const [schema, setSchema] = useState(from === undefined ? "" : schemaLines(from).join("\n"));
  const [referenceLines, setReferenceLines] = useState((from?.references ?? []).map((one) => `${one.name}=${one.subject}:${one.version}`).join("\n"));
  const [fileError, setFileError] = useState<string>();
  const subject = name.trim();
  const { references, error } = parseReferences(referenceLines);
  const body = JSON.stringify({ schemaType: type, schema, references });
  const wanted = subject === "" || schema.trim() === "" || error !== undefined ? null : `${subject}\n${body}`;
  const { data, problem } = useLoaded(useSettled(wanted) === wanted ? wanted : null, (signal) => preview(subject, body, signal));
  const load = async (file: File) => {
    const text = await textOf(file).catch(() => undefined);
    setFileError(text === undefined ? `${file.name} is not UTF-8 or UTF-16; save it as UTF-8` : undefined);
    if (text === undefined) return;
    setSchema(text);
    setType(TYPE_OF_FILE[file.name.split(".").at(-1)?.toLowerCase() ?? ""] ?? (text.includes('"$schema"') ? "JSON" : type));
  };
  const submit = async () => {
    const { id } = await change<{ id: number }>("POST", `/subjects/${segment(subject)}/versions`, body);
    go(subjectLink(subject));
    return `Registered schema ${id} under ${subject}.`;
  };
  // The registration checks again, so a preview that is merely unavailable does not block it.
  const isUnchecked = problem instanceof Problem && ![400, 422].includes(problem.status);
  const isReady = isUnchecked || (data !== undefined && data.conflicts === undefined && data.same === undefined);
  return (
    <Dialog wide title="Register a schema" action="Register" submit={submit} close={close} blocked={!isReady}>
      <FieldRow>
        <TextField label="Subject" value={name} set={setName} placeholder="orders-value" />
        <SelectField label="Type" options={TYPES} value={type} set={setType} />
      </FieldRow>
      <TextArea label="Schema" rows={9} value={schema} set={setSchema} error={fileError} />
      <FieldRow>
        <label className="field">
          <span>Or a file</span>
          <input type="file" onChange={({ target }) => target.files?.[0] && void load(target.files[0])} />
        </label>
        <TextArea label="References" rows={1} placeholder="shop.Money=money:1" value={referenceLines} set={setReferenceLines} hint="Optional; one name=subject:version on each line" error={error} />
      </FieldRow>
      {problem !== undefined && <ProblemMessage problem={problem} />}
      {wanted !== null && data === undefined && problem === undefined && <p className="muted" role="status">Checking the compatibility…</p>}
      {data !== undefined && <Outcome found={data} type={type} schema={schema} />}
    </Dialog>
  );
}

/// The form begins with the subject `prefix` and the schema `from`. `changed` is called when it closes.
export function RegisterSchema({ prefix, from, changed }: { prefix: string; from?: Version | undefined; changed: () => void }) {
  const [open, setOpen] = useState(false);
  return (
    <>
      <Action kind="primary" onClick={() => setOpen(true)}>{from === undefined ? "New schema" : "New version"}</Action>
      {open && <RegisterDialog prefix={prefix} from={from} close={() => (setOpen(false), changed())} />}
    </>
  );
}
