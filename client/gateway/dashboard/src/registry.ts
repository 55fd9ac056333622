// Requests to the schema registry, whose API is Confluent's.

import { Problem, query, request } from "./api";
import { jsonLines } from "./diff";
import { link } from "./route";

export const DEFAULT_CONTEXT = ".";
/// Interval between reloads. Schemas change rarely.
export const RELOAD_MS = 15_000;

export interface SubjectVersion {
  subject: string;
  version: number;
}

export interface Reference extends SubjectVersion {
  name: string;
}

export interface Version extends SubjectVersion {
  id: number;
  guid?: string;
  /// Absent for Avro.
  schemaType?: string;
  schema: string;
  references?: Reference[];
  metadata?: unknown;
  ruleSet?: unknown;
  /// Time of the registration, in milliseconds since 1970.
  ts?: number;
}

export type Settings = Record<string, unknown> & { compatibilityLevel?: string };

type Parameters = Record<string, string | number | undefined>;

export function get<T>(path: string, parameters: Parameters, signal: AbortSignal): Promise<T> {
  // Without this header the registry leaves out members that old clients do not know.
  return request<T>(path + query(parameters), { signal, headers: { "Confluent-Accept-Unknown-Properties": "true" } });
}

/// Returns nothing for an answer with one of these statuses.
export async function unless<T>(statuses: number[], answer: Promise<T>): Promise<T | undefined> {
  try {
    return await answer;
  } catch (error) {
    if (error instanceof Problem && statuses.includes(error.status)) return undefined;
    throw error;
  }
}

/// A subject as a segment of a path. Browsers resolve `.` and `..`, so these get their context.
export function segment(subject: string): string {
  return encodeURIComponent(/^\.\.?$/.test(subject) ? `:.:${subject}` : subject);
}

/// Splits `:.context:name`.
export function split(subject: string): { context: string; name: string } {
  const [, context = DEFAULT_CONTEXT, name = subject] = /^:(\.[^:]*):(.*)$/s.exec(subject) ?? [];
  return { context, name };
}

/// The start of the subjects of a context.
export function prefix(context: string): string {
  return context === DEFAULT_CONTEXT ? "" : `:${context}:`;
}

/// Adds the context to a subject that names none.
export function within(context: string, subject: string): string {
  return subject.startsWith(":.") ? subject : prefix(context) + subject;
}

export function typeName(version: Version): string {
  const type = version.schemaType ?? "AVRO";
  return { AVRO: "Avro", PROTOBUF: "Protobuf", JSON: "JSON Schema" }[type] ?? type;
}

export function schemaLines({ schemaType, schema }: { schemaType?: string; schema: string }): string[] {
  return schemaType === "PROTOBUF" ? schema.trimEnd().split("\n") : jsonLines(schema);
}

export function subjectLink(subject: string, version?: number): string {
  return link("schemas", subject) + query({ version });
}

export function getVersion(subject: string, version: number | "latest", signal: AbortSignal): Promise<Version> {
  return get(`/subjects/${segment(subject)}/versions/${version}`, { deleted: version === "latest" ? undefined : "true" }, signal);
}

/// The versions that have a schema, deleted ones included.
export async function versionsOfId(context: string, id: number, signal: AbortSignal): Promise<SubjectVersion[]> {
  const found = await unless([404], get<SubjectVersion[]>(`/schemas/ids/${id}/versions`, { subject: prefix(context), deleted: "true" }, signal));
  return found ?? [];
}

/// Settings and mode in force. Both are absent for a user who may not read them.
export interface Scope {
  settings: Settings | undefined;
  mode: string | undefined;
}

/// `name` is a subject, or the prefix of a context.
export async function getScope(name: string, signal: AbortSignal, inherit = true): Promise<Scope> {
  const end = name === "" ? "" : `/${segment(name)}`;
  const parameters = { defaultToGlobal: String(inherit) };
  const [settings, mode] = await Promise.all([
    unless([403, 404], get<Settings>(`/config${end}`, parameters, signal)),
    unless([403, 404], get<{ mode: string }>(`/mode${end}`, parameters, signal)),
  ]);
  return { settings, mode: mode?.mode };
}
