// Reads one page of records of a partition.

import { Problem, query, request } from "../api";
import type { RecordPage, StoredRecord } from "../types";

/// Maximum number of records in a response.
const MOST = 10_000;

/// A position in a partition. `before` selects the records that precede an offset.
export type Place = { by: "newest" } | { by: "before"; offset: number } | { by: "offset"; offset: number } | { by: "time"; ms: number };

/// A page of records. The previous page ends before the offset `from`.
export type ReadPage = RecordPage & {
  from: number;
  /// The reason why the records were read without decoding them.
  undecoded: Problem | undefined;
};

/// The key as it is shown and searched for.
export function keyText(record: StoredRecord): string | null {
  if (record.key === null && record.keySchema === undefined) return null;
  return typeof record.key === "string" ? record.key : JSON.stringify(record.key);
}

export async function readRecords(topic: string, partition: number, place: Place, max: number, signal: AbortSignal): Promise<ReadPage> {
  const path = `/v1/topics/${encodeURIComponent(topic)}/records`;
  let undecoded: Problem | undefined;
  // The records may be readable while their schemas are not.
  const get = async (parameters: Record<string, number>): Promise<RecordPage> => {
    if (undecoded === undefined) {
      try {
        return await request<RecordPage>(path + query({ ...parameters, decode: "true" }), { signal });
      } catch (error) {
        if (!(error instanceof Problem) || (error.document as { type?: string } | null | undefined)?.type !== "/docs#schemas-unavailable") throw error;
        undecoded = error;
      }
    }
    return request<RecordPage>(path + query(parameters), { signal });
  };
  const read = async (from: { offset?: number; timestamp?: number }, max: number): Promise<ReadPage> => {
    const page = await get({ partition, max, ...from });
    // `request` keeps the text of long numbers, with which nothing can be calculated.
    const events = page.events.map((record) => ({ ...record, timestamp: Number(JSON.stringify(record.timestamp)) }));
    return { ...page, events, undecoded, from: events[0]?.offset ?? page.nextOffset };
  };
  if (place.by === "time") return read({ timestamp: place.ms }, max);
  if (place.by === "offset") return read({ offset: place.offset }, max);
  // The start and end of the log are known only from a response.
  let page = await read({}, 1);
  const start = page.logStartOffset;
  const end = place.by === "newest" ? page.highWatermark : Math.min(place.offset, page.highWatermark);
  let events: StoredRecord[] = [];
  let from = end;
  let isFull = false;
  // Compaction removes records, so a range of offsets may have few or none: read older ranges, each larger
  // than the one before it.
  for (let range = max; from > start && events.length < max && !(isFull && events.length > 0); ) {
    range = Math.min(range, from - start);
    page = await read({ offset: from - range }, Math.min(range, MOST));
    const reached = page.nextOffset - (from - range);
    if (reached < range && range > 1) {
      // A response holds about half a megabyte. If it ends before the range does, read a smaller range.
      isFull = true;
      range = Math.max(reached, Math.ceil(range / 8));
      continue;
    }
    const before = from;
    events = [...page.events.filter((record) => record.offset < before), ...events];
    from -= range;
    if (!isFull) range *= 4;
  }
  const shown = events.slice(-max);
  return { ...page, events: shown, from: shown.length < events.length ? (shown[0]?.offset ?? from) : from, nextOffset: end };
}
