// Searches for records with a key, from the newest backwards. The log has no index of keys, so the progress
// is reported.

import { keyText, readRecords } from "./read_records";
import type { StoredRecord } from "../types";

const STEP = 1000;
const MAX_FOUND = 50;
const MAX_SEARCHED = 50_000;

export interface Found {
  searched: number;
  partitions: number;
  /// Whether the whole topic was searched.
  complete: boolean;
  records: { partition: number; record: StoredRecord }[];
}

function mayNameSchema(record: StoredRecord): boolean {
  const start = record.keyEncoding === "base64" ? "AA" : "\0";
  return "__key_schema_id" in record.headers || (keyText(record)?.startsWith(start) ?? false);
}

export async function findKey(topic: string, partitions: number, key: string, signal: AbortSignal, report: (found: Found) => void): Promise<void> {
  const found: Found = { searched: 0, partitions, complete: false, records: [] };
  /// First offset searched, by partition.
  const searched = new Map<number, number>();
  const open = new Set(Array.from({ length: partitions }, (_, number) => number));
  while (open.size > 0 && found.searched < MAX_SEARCHED && found.records.length < MAX_FOUND) {
    for (const partition of [...open]) {
      const offset = searched.get(partition);
      const page = await readRecords(topic, partition, offset === undefined ? { by: "newest" } : { by: "before", offset }, STEP, signal);
      // Keys that were not decoded would be missed.
      if (page.undecoded !== undefined && page.events.some(mayNameSchema)) throw page.undecoded;
      searched.set(partition, page.from);
      found.searched += page.events.length;
      for (const record of page.events) if (keyText(record) === key) found.records.push({ partition, record });
      if (page.from <= page.logStartOffset) open.delete(partition);
      found.records.sort((a, b) => b.record.timestamp - a.record.timestamp);
      found.complete = open.size === 0;
      report({ ...found, records: found.records.slice(0, MAX_FOUND) });
      if (found.searched >= MAX_SEARCHED) break;
    }
  }
}
