// Processed events as they were sent. The store keeps that only of the others, so they are read from the log.

import { useRef } from "react";
import { useLoaded } from "../api";
import { memberText } from "../diff";
import type { IngestEvent } from "../types";
import { answers } from "./record_search";

/// Records that are read from one partition. Events that are further apart have only their link.
const MAX_SPAN = 200;

const place = (topic: unknown, partition: unknown, offset: unknown) => `${topic} ${partition} ${offset}`;

/// Returns a function for the text of an event. Only operators get the positions that it needs.
export function useOriginals(events: IngestEvent[]): (event: IngestEvent) => string | undefined {
  const known = useRef(new Map<string, string>());
  const located = events.filter((event) => event.original === undefined && event.topic !== undefined);
  const keyOf = (event: IngestEvent) => place(event.topic, event.partition, event.offset);
  useLoaded(located.map(keyOf).join() || null, async (signal) => {
    const found = new Map([...known.current].filter(([key]) => located.some((event) => keyOf(event) === key)));
    const missing = located.filter((event) => !found.has(keyOf(event)));
    for (const partitionKey of new Set(missing.map((event) => place(event.topic, event.partition, "")))) {
      const some = missing.filter((event) => keyOf(event).startsWith(partitionKey));
      const [{ topic = "", partition } = {}] = some;
      const offsets = some.map((event) => event.offset ?? 0);
      const offset = Math.max(...offsets);
      const search = { filter: "", order: "newest", partition, offset, timestamp: undefined, isolation: "committed" } as const;
      for await (const { records } of answers(topic, search, {}, Math.min(offset - Math.min(...offsets) + 1, MAX_SPAN), signal)) {
        for (const record of records) {
          const text = record.value?.decoded ?? record.value?.text ?? "";
          // Other programs write the event itself.
          if (offsets.includes(record.offset)) found.set(place(topic, partition, record.offset), memberText(text, "original") ?? text);
        }
      }
    }
    known.current = found;
  });
  return (event) => (event.original === undefined ? known.current.get(keyOf(event)) : JSON.stringify(event.original));
}
