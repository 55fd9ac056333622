// Reads the stream of processed events. It uses `fetch`, because an EventSource tells neither why it was refused nor
// the ids of keep-alives.

import { useEffect, useRef, useState } from "react";
import { parseJson, Problem, request, urlOf } from "../api";
import type { IngestEvent } from "../types";

/// Number of rows that are kept.
export const KEPT = 200;
const DRAW_MS = 250;
const RECONNECT_MS = 1_500;
const REFUSED_MS = 15_000;
/// The gateway sends a keep-alive every 15 s, so a stream that is silent for this long is dead.
const SILENCE_MS = 40_000;

/// A browser opens only six connections to a host. While other tabs follow events too, each reads for this long and
/// then pauses; the stream continues without a gap.
const TURN_MS = 500;
/// Time after the last sign of another tab for which that goes on.
const SHARED_MS = 10_000;

export type Row = { number: number } & ({ event: IngestEvent } | { gap: string });

export interface Stream {
  isOpen: boolean;
  problem?: Problem | undefined;
  /// Newest first.
  rows: Row[];
  /// Number of events since the stream began.
  received: number;
}

/// Calls `handle` with the fields of each message until the stream ends.
async function read(path: string, id: string, signal: AbortSignal, handle: (fields: Map<string, string>) => void) {
  const silence = new AbortController();
  const init = { signal: AbortSignal.any([signal, silence.signal]), headers: { "last-event-id": id } };
  let watchdog = setTimeout(() => silence.abort(), SILENCE_MS);
  try {
    const response = await fetch(urlOf(path), init);
    if (!response.ok || response.body === null) {
      // A stream without events gets the same refusal, which `request` explains.
      await request(`${path}${path.includes("?") ? "&" : "?"}limit=0`, init);
      return;
    }
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = "", piece = await reader.read(); !piece.done; piece = await reader.read()) {
      clearTimeout(watchdog);
      watchdog = setTimeout(() => silence.abort(), SILENCE_MS);
      const messages = (rest + piece.value).split("\n\n");
      rest = messages.pop() ?? "";
      const field = (line: string): [string, string] => [line.slice(0, line.indexOf(":")), line.slice(line.indexOf(":") + 2)];
      for (const message of messages) handle(new Map(message.split("\n").map(field)));
    }
  } finally {
    clearTimeout(watchdog);
  }
}

/// Follows the stream at `path`, which must not change. A pause closes the connection, and the stream continues
/// afterwards where it ended.
export function useStream(path: string, isPaused: boolean): Stream {
  const [shown, setShown] = useState<Stream>({ isOpen: false, rows: [], received: 0 });
  const state = useRef({ ...shown, id: "", numbers: 0 }).current;
  useEffect(() => {
    if (isPaused) return;
    const stop = new AbortController();
    let timer: ReturnType<typeof setTimeout> | undefined;
    const tabs = new BroadcastChannel("strandline-events");
    let [turn, sharedUntil] = [new AbortController(), 0];
    const endTurn = (own = turn) => setTimeout(() => own.abort(), TURN_MS);
    tabs.addEventListener("message", () => {
      if (Date.now() >= sharedUntil) endTurn();
      sharedUntil = Date.now() + SHARED_MS;
    });
    const draw = () => {
      clearTimeout(timer);
      timer = undefined;
      setShown({ isOpen: state.isOpen, problem: state.problem, rows: state.rows.toReversed(), received: state.received });
    };
    const handle = (fields: Map<string, string>) => {
      if (stop.signal.aborted) return;
      const [kind, data] = [fields.get("event"), fields.get("data")];
      Object.assign(state, { id: fields.get("id") ?? state.id, isOpen: true, problem: undefined });
      if (kind === "ready" && Date.now() < sharedUntil) endTurn();
      if (kind === "gap" && data !== undefined) state.rows.push({ number: state.numbers++, gap: (parseJson(data) as { detail: string }).detail });
      if (kind === undefined && data !== undefined) {
        state.rows.push({ number: state.numbers++, event: parseJson(data) as IngestEvent });
        state.received += 1;
      }
      if (state.rows.length > KEPT) state.rows.shift();
      timer ??= setTimeout(draw, kind === "ready" ? 0 : DRAW_MS);
    };
    const follow = async () => {
      while (!stop.signal.aborted) {
        turn = new AbortController();
        tabs.postMessage(null);
        const error: unknown = await read(path, state.id, AbortSignal.any([stop.signal, turn.signal]), handle).catch((error: unknown) => error);
        if (stop.signal.aborted) return;
        const problem = error instanceof Problem && error.status >= 400 ? error : undefined;
        Object.assign(state, { isOpen: turn.signal.aborted, problem });
        draw();
        await new Promise((done) => setTimeout(done, problem !== undefined && problem.status < 429 ? REFUSED_MS : RECONNECT_MS));
      }
    };
    void follow();
    return () => {
      stop.abort();
      tabs.close();
      state.isOpen = false;
      draw();
    };
  }, [path, isPaused, state]);
  return shown;
}
