// Searches a topic in a series of requests, and follows its new records.

import { useCallback, useEffect, useRef, useState } from "react";
import { Problem, request } from "../api";
import type * as Api from "../openapi";
import { timeOf, type StoredRecord } from "./record_bytes";
import { topicPath } from "./topic_usage";

const PAGE = 50;
/// Records that the page keeps.
export const MAX_SHOWN = 1_000;
/// Budget of one request with a filter, and so the interval of progress.
const STEP_MS = 500;
const MAX_STEP_MS = 5_000;
/// A search pauses after this time, and asks whether to continue.
const PAUSE_AFTER_MS = 60_000;
const FOLLOW_MS = 500;
const RETRY_MS = 2_000;

/// The members of a request that stay the same during a search.
export interface Search {
  filter: string;
  keyDecoder?: Api.PartDecoder | undefined;
  valueDecoder?: Api.PartDecoder | undefined;
  order: "newest" | "oldest";
  partition: number | undefined;
  offset: number | undefined;
  timestamp: number | undefined;
  isolation: "committed" | "uncommitted";
}

type Answer = Api.SearchAnswer;

interface Position {
  cursor?: string | undefined;
  since?: string | undefined;
}

/// Yields the answers of a search until it has `wanted` records, or nothing more can be read.
export async function* answers(topic: string, search: Search, from: Position, wanted: number, signal: AbortSignal): AsyncGenerator<Answer> {
  const timeMs = search.filter === "" ? MAX_STEP_MS : STEP_MS;
  for (let { cursor } = from, left = wanted; left > 0; ) {
    const body = JSON.stringify({ ...search, since: from.since, cursor, max: Math.min(left, 1_000), timeMs });
    const answer = await request<Answer>(`${topicPath(topic)}/search`, { method: "POST", body, headers: { "content-type": "application/json" }, signal });
    signal.throwIfAborted();
    yield answer;
    if (answer.cursor === null || answer.stoppedBy === "end") return;
    cursor = answer.cursor;
    left -= answer.records.length;
  }
}

export interface Results {
  records: StoredRecord[];
  /// The latest answer of the search; undefined before the first.
  last: Answer | undefined;
  searched: number;
  bytes: number;
  undecoded: number;
  /// Offsets that were deleted before the search reached them.
  deleted: number;
  /// Offsets that open transactions keep out of the search.
  heldBack: number;
  running: boolean;
  /// Whether records were dropped at the start of the list, to make room.
  lacksStart: boolean;
  /// Whether following has dropped records at the end of the list, so that it cannot be continued.
  lacksEnd: boolean;
  /// New offsets that following has left out, because too many arrived.
  skipped: number;
  problem: Problem | undefined;
}

const NOTHING: Results = { records: [], last: undefined, searched: 0, bytes: 0, undecoded: 0, deleted: 0, heldBack: 0, running: true, lacksStart: false, lacksEnd: false, skipped: 0, problem: undefined };

function problemOf(error: unknown): Problem {
  return error instanceof Problem ? error : new Problem(0, String(error));
}

/// Orders records by time, but those of one partition as they are. An answer that was cut short by its budget lacks
/// some that belong before its own.
function merged(records: StoredRecord[], order: Search["order"]): StoredRecord[] {
  const reached = new Map<number, number>();
  const ranked = records.map((record) => {
    const rank = Math.max(reached.get(record.partition) ?? -Infinity, (order === "newest" ? -1 : 1) * timeOf(record));
    reached.set(record.partition, rank);
    return { record, rank };
  });
  return ranked.sort((a, b) => a.rank - b.rank).map(({ record }) => record);
}

/// Removes the records that are among `others`. The search and following may both read a partition that was unavailable.
function without(records: StoredRecord[], others: StoredRecord[]): StoredRecord[] {
  const place = ({ partition, offset }: StoredRecord) => `${partition}-${offset}`;
  const known = new Set(others.map(place));
  return records.filter((record) => !known.has(place(record)));
}

function appended(old: Results, answer: Answer, order: Search["order"]): Results {
  const records = merged([...old.records, ...without(answer.records, old.records)], order);
  return {
    ...old,
    records: records.slice(-MAX_SHOWN),
    lacksStart: old.lacksStart || records.length > MAX_SHOWN,
    last: answer,
    searched: old.searched + answer.searched,
    bytes: old.bytes + answer.bytes,
    undecoded: old.undecoded + answer.undecoded,
    deleted: old.deleted + answer.deleted,
    heldBack: old.heldBack + answer.heldBack,
  };
}

/// The first of the records that have at most 32 MB together, and at most `MAX_SHOWN`.
function fitting(records: StoredRecord[]): StoredRecord[] {
  let room = 32_000_000;
  return records.slice(0, MAX_SHOWN).filter(({ value }, index) => (room -= (value?.text ?? value?.base64 ?? "").length) > 0 || index === 0);
}

/// Runs a search, which must not change while the component lives. With `follows`, new matches appear at the start.
export function useSearch(topic: string, search: Search, follows: boolean): Results & { more: () => void; stop: () => void; followProblem: Problem | undefined } {
  const [results, setResults] = useState(NOTHING);
  const [followProblem, setFollowProblem] = useState<Problem>();
  const [fixed] = useState(search);
  const running = useRef<AbortController>(undefined);
  const position = useRef<Position>({});

  const more = useCallback(async () => {
    running.current?.abort();
    const abort = (running.current = new AbortController());
    const began = Date.now();
    let problem: Problem | undefined;
    setResults((old) => ({ ...old, running: true, problem: undefined }));
    try {
      for await (const answer of answers(topic, fixed, { cursor: position.current.cursor }, PAGE, abort.signal)) {
        position.current = { cursor: answer.cursor ?? undefined, since: answer.ends ?? position.current.since };
        setResults((old) => appended(old, answer, fixed.order));
        if (answer.stoppedBy === "size" || Date.now() - began > PAUSE_AFTER_MS) break;
      }
    } catch (error) {
      if (!abort.signal.aborted) problem = problemOf(error);
    }
    if (running.current === abort) setResults((old) => ({ ...old, running: false, problem }));
  }, [topic, fixed]);
  useEffect(() => {
    void more();
    return () => running.current?.abort();
  }, [more]);

  useEffect(() => {
    if (!follows) return;
    const abort = new AbortController();
    const poll = async () => {
      const { since } = position.current;
      if (since === undefined || document.hidden) return;
      const all: Answer[] = [];
      for await (const answer of answers(topic, fixed, { since }, PAGE, abort.signal)) all.push(answer);
      const [fresh, last] = [merged(all.flatMap((answer) => answer.records), "newest"), all.at(-1)];
      // If a read has failed, the next poll begins at the same offsets, and counts them.
      const repeats = last?.stoppedBy === "end" && last.remaining > 0;
      if (!repeats) position.current.since = all[0]?.ends ?? since;
      const missing = last?.unavailable[0];
      setFollowProblem(missing && new Problem(0, `new records of partition ${missing.partition} cannot be read: ${missing.error}`));
      const heldBack = all.reduce((total, answer) => total + answer.heldBack, 0);
      setResults((old) => (old.heldBack === heldBack ? old : { ...old, heldBack }));
      if (all.every((answer) => answer.searched + answer.deleted + answer.remaining === 0)) return;
      setResults((old) => {
        const joined = [...fresh, ...without(old.records, fresh)];
        const records = fitting(joined);
        const lacksEnd = old.lacksEnd || records.length < joined.length;
        if (repeats) return { ...old, records, lacksEnd };
        const sum = (member: "searched" | "bytes" | "undecoded" | "deleted") => all.reduce((total, answer) => total + answer[member], old[member]);
        return { ...old, records, lacksEnd, skipped: old.skipped + (last?.remaining ?? 0), searched: sum("searched"), bytes: sum("bytes"), undecoded: sum("undecoded"), deleted: sum("deleted") };
      });
    };
    const repeat = async () => {
      const pause = await poll().then(() => FOLLOW_MS, (error) => (abort.signal.aborted || setFollowProblem(problemOf(error)), RETRY_MS));
      if (!abort.signal.aborted) timer = setTimeout(repeat, pause);
    };
    let timer = setTimeout(repeat);
    return () => {
      clearTimeout(timer);
      abort.abort();
      setFollowProblem(undefined);
    };
  }, [topic, fixed, follows]);

  return { ...results, followProblem, more: () => void more(), stop: () => running.current?.abort() };
}
