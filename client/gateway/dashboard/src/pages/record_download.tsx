// Saves the records of a search as JSON Lines.

import { useEffect, useRef, useState } from "react";
import { count, plural } from "../format";
import { announce } from "../forms";
import { eventLine, save, type StoredRecord } from "./record_bytes";
import { answers, type Search } from "./record_search";

/// The file is built in the browser's memory.
const MAX_BYTES = 250_000_000;

/// A file begins with its oldest record, so that writing it to a topic keeps the order of each partition.
function oldestFirst<T>(items: T[], { order }: Search): T[] {
  return order === "newest" ? items.toReversed() : items;
}

export function Download({ topic, search, shown }: { topic: string; search: Search; shown: StoredRecord[] }) {
  const [progress, setProgress] = useState<number>();
  const running = useRef<AbortController>(undefined);
  useEffect(() => () => running.current?.abort(), []);
  const saveAll = async () => {
    const abort = (running.current = new AbortController());
    const parts: Blob[] = [];
    let [records, size, deleted, heldBack] = [0, 0, 0, 0];
    let lacks: string | undefined;
    setProgress(0);
    try {
      for await (const answer of answers(topic, search, {}, Infinity, abort.signal)) {
        const part = new Blob(oldestFirst(answer.records, search).map(eventLine));
        parts.push(part);
        size += part.size;
        deleted += answer.deleted;
        heldBack += answer.heldBack;
        setProgress((records += answer.records.length));
        lacks = answer.complete ? undefined : size >= MAX_BYTES ? "strandline consume has no limit of size" : "some partitions cannot be read";
        if (size >= MAX_BYTES) break;
      }
    } catch (error) {
      if (abort.signal.aborted) return setProgress(undefined);
      lacks = (error as Error).message;
    }
    if (deleted > 0) lacks ??= "the others were deleted during the download";
    if (heldBack > 0) lacks ??= "an open transaction holds back the rest";
    setProgress(undefined);
    if (records > 0) save(`${topic}${lacks === undefined ? "" : "-incomplete"}.jsonl`, oldestFirst(parts, search));
    if (lacks === undefined) announce(records === 0 ? "No record matches." : `Saved ${plural(records, "record")}.`);
    else announce(`Saved only ${plural(records, "record")}: ${lacks}.`, "warn");
  };
  return (
    <span className="actions" role="group" aria-label="Download">
      <button type="button" className="action" disabled={shown.length === 0} onClick={() => save(`${topic}.jsonl`, oldestFirst(shown, search).map(eventLine))}>Download shown</button>
      <button type="button" className="action" onClick={progress === undefined ? saveAll : () => running.current?.abort()}>
        {progress === undefined ? "Download all" : `Cancel download (${count(progress)})`}
      </button>
    </span>
  );
}
