// Finds the schemas with which a new record is stored like the other records of its topic.

import { request, useLoaded, type Loaded } from "../api";
import type * as Api from "../openapi";
import { get, unless } from "../registry";
import { topicPath } from "./topic_usage";

/// The search for the newest records, whose schemas are looked at.
const NEWEST: Api.SearchRequest = { order: "newest", max: 20, timeMs: 2_000 };

export interface TopicSchema {
  choice: Api.SchemaChoice;
  /// For a sentence, such as "the latest schema of orders-value".
  name: string;
}

export type TopicSchemas = Record<"key" | "value", TopicSchema | undefined>;

/// Prefers the topic's subject. The records tell what it does not: the Protobuf message, a subject with another name,
/// and whether the schema is named in a header.
function choose(topic: string, part: "key" | "value", subjects: string[], records: Api.StoredRecord[]): TopicSchema | undefined {
  const subject = `${topic}-${part}`;
  const used = records.map((record) => record[part]?.schema).find((schema) => schema !== undefined);
  const message = used?.message === undefined ? "" : ` (message ${used.message})`;
  if (subjects.includes(subject) && used?.guid === undefined) {
    return { choice: { version: "latest", message: used?.message ?? null }, name: `the latest schema of ${subject}${message}` };
  }
  return used && { choice: used, name: `schema ${used.id}${message}` };
}

export function useTopicSchemas(topic: string, mayRead: boolean): Loaded<TopicSchemas> {
  return useLoaded(topic, async (signal) => {
    const search = { method: "POST", body: JSON.stringify(NEWEST), headers: { "content-type": "application/json" }, signal };
    const [subjects = [], found] = await Promise.all([
      unless([403], get<string[]>("/subjects", { subjectPrefix: `${topic}-` }, signal)),
      mayRead ? request<Api.SearchAnswer>(`${topicPath(topic)}/search`, search).catch(() => undefined) : undefined,
    ]);
    const records = found?.records ?? [];
    return { key: choose(topic, "key", subjects, records), value: choose(topic, "value", subjects, records) };
  });
}
