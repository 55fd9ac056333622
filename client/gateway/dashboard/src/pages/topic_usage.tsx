// The contents and readers of a topic, as sentences about what a change loses.

import { useEffect, useState, type ReactNode } from "react";
import { useLoad } from "../api";
import { bytes, count, plural } from "../format";
import type * as Api from "../openapi";

export type Usage = Api.TopicUsage;

const NAMED_GROUPS = 5;
const SETTLE_MS = 300;

export function topicPath(topic: string): string {
  return `/v1/topics/${encodeURIComponent(topic)}`;
}

/// Returns `value` once it has stopped changing, so that typing does not send a request for each key.
export function useSettled<T>(value: T): T {
  const [settled, setSettled] = useState(value);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(value), SETTLE_MS);
    return () => clearTimeout(timer);
  }, [value]);
  return settled;
}

/// Counts a topic. A failure leaves `usage` undefined and blocks no change. This is no DELETE with `dryRun`, which a
/// gateway of an earlier release behind the same address would carry out.
export function useUsage(topic: string): { usage: Usage | undefined; counting: boolean } {
  const { data, problem } = useLoad<Usage>(`${topicPath(topic)}/usage`);
  return { usage: data, counting: data === undefined && problem === undefined };
}

export function Counting() {
  return <p className="muted" role="status">Counting records…</p>;
}

/// The size of all records, each counted once, whichever tier has it.
export function totalBytes(usage: Usage): number | null {
  return usage.tier === undefined ? usage.bytes : usage.tier.remoteBytes + usage.tier.backlogBytes;
}

/// Such as "1,200 records (3.4 MB)".
export function contents(usage: Usage | undefined): string {
  if (usage === undefined || usage.records === null) return "all records (they could not be counted)";
  return `${plural(usage.records, "record")}${usage.bytes === null ? "" : ` (${bytes(totalBytes(usage))})`}`;
}

/// Names the groups that read the topic, followed by the `consequence` for them.
export function readers(usage: Pick<Usage, "groups" | "groupsComplete"> | undefined, consequence: string): ReactNode {
  const others = usage?.groupsComplete === true ? "" : "Groups that are not shown here may read it.";
  const groups = usage?.groups ?? [];
  if (groups.length === 0) return others;
  const detail = ({ state, lag }: Usage["groups"][number]) => [state === "Empty" ? "idle" : state === "Queue" ? "queue" : "active", ...(lag === null ? [] : [`${count(lag)} unread`])].join(", ");
  return (
    <>
      {groups.length === 1 ? "1 group reads it" : `${count(groups.length)} groups read it`}:{" "}
      {groups.slice(0, NAMED_GROUPS).map((one, index) => <span key={one.group}>{index > 0 && ", "}<strong>{one.group}</strong> ({detail(one)})</span>)}
      {groups.length > NAMED_GROUPS && ` and ${count(groups.length - NAMED_GROUPS)} more`}. {consequence} {others}
    </>
  );
}

const INGEST_TOPICS = new Map([
  ["ingest.events", "the accepted events of all tenants. Stores are rebuilt from it, and an event that is lost before it was stored is never counted"],
  ["ingest.rejected", "the rejected events of all tenants. Lost ones cannot be sent through again"],
  ["ingest.dlq", "the dead letters of all tenants. Lost ones cannot be redriven"],
  ["ingest.rules", "the rules and their revisions. Without them, events get other identities and can be counted twice, and new stores count removed events again"],
  ["ingest.resubmitted", "the marks of resubmitted events. Without them, a rejected record can be written twice"],
  ["ingest.webhooks", "the deliveries of webhooks. Without them, notifications may be lost or sent again"],
]);

/// The part of a topic in the ingest pipeline; empty for other topics.
export function ingestWarning(topic: string): string {
  const holds = INGEST_TOPICS.get(topic);
  if (holds !== undefined) return `The ingest pipeline keeps here ${holds}.`;
  return topic.startsWith("ingest.") ? "The ingest pipeline keeps its own state in topics whose names begin with “ingest.”." : "";
}
