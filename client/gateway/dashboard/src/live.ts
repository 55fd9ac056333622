// The live stream of this gateway. The page has one, whose data is in a store that components subscribe to.
//
// A browser opens only six connections to a host, so its tabs share one stream. The tab that has opened it last passes
// each change on. When that tab closes or falls silent, another one takes over.

import { useSyncExternalStore } from "react";
import { Problem, request } from "./api";
import type * as Api from "./openapi";
import type { Cluster, ClusterEvent, Point, Tick } from "./types";

const POINTS = 300;
const EVENTS = 100;
// There is a tick every second, so a stream that is silent for this long is dead, even if the socket is open.
const SILENCE_MS = 5_000;
const RECONNECT_MS = 1_500;
const REFUSED_MS = 15_000;

export interface Live {
  status: "connecting" | "live" | "lost" | "refused";
  /// Why the gateway refuses the stream to this user.
  refusal?: string;
  cluster: Cluster | null;
  tick: Tick | null;
  /// Oldest first.
  history: Point[];
  /// Newest first.
  events: ClusterEvent[];
}

let live: Live = { status: "connecting", cluster: null, tick: null, history: [], events: [] };
const listeners = new Set<() => void>();

/// `turn` is the time at which the sender opened its stream. A message without a change gives the stream up.
const tabs = new BroadcastChannel("strandline-live");
type Message = { turn: number; change?: Partial<Live> };
/// This tab's stream, while it has the newest.
let own: { turn: number; source: EventSource } | undefined;

function set(change: Partial<Live>) {
  if (own !== undefined) tabs.postMessage({ turn: own.turn, change } satisfies Message);
  show(change);
}

function show(change: Partial<Live>) {
  live = { ...live, ...change };
  listeners.forEach((listener) => listener());
}

/// Sorts newest first. Events of the same time keep their order, in which a cause precedes its consequences.
function newest(events: ClusterEvent[], before: ClusterEvent[]): ClusterEvent[] {
  return [...events.toSorted((a, b) => b.t - a.t), ...before].slice(0, EVENTS);
}

let watchdog: ReturnType<typeof setTimeout> | undefined;

let isStarted = false;

/// Opens the stream, once. It needs the right to describe the cluster.
export function startLive() {
  if (isStarted) return;
  isStarted = true;
  tabs.addEventListener("message", ({ data: { turn, change } }: MessageEvent<Message>) => {
    if (own !== undefined && own.turn > turn) return;
    if (change !== undefined) show(change);
    follow(change === undefined ? 0 : SILENCE_MS + (live.status === "refused" ? REFUSED_MS : 0));
  });
  addEventListener("pagehide", () => {
    if (own !== undefined) tabs.postMessage({ turn: own.turn } satisfies Message);
    follow(0);
  });
  connect();
}

/// Leaves the stream to another tab. The random delay keeps the tabs from taking it over all at once.
function follow(patienceMs: number) {
  own?.source.close();
  own = undefined;
  clearTimeout(watchdog);
  watchdog = setTimeout(connect, patienceMs + Math.random() * RECONNECT_MS);
}

function connect() {
  const source = new EventSource("v1/live");
  own = { turn: Date.now() + Math.random(), source };
  set({});
  watchdog = setTimeout(() => reconnect(), 2 * SILENCE_MS);
  const received = () => {
    clearTimeout(watchdog);
    watchdog = setTimeout(() => reconnect(), SILENCE_MS);
    if (live.status !== "live") set({ status: "live" });
  };
  const reconnect = (refusal?: string) => {
    if (own?.source !== source) return;
    clearTimeout(watchdog);
    source.close();
    set({ status: refusal === undefined ? "lost" : "refused", refusal });
    watchdog = setTimeout(connect, refusal === undefined ? RECONNECT_MS : REFUSED_MS);
  };
  const on = <T>(kind: string, handle: (message: T) => void) =>
    source.addEventListener(kind, (event) => {
      handle(JSON.parse((event as MessageEvent<string>).data) as T);
      received();
    });
  on<Api.LiveSnapshot>("snapshot", (message) =>
    set({
      cluster: message.cluster,
      events: newest(message.events, []),
      tick: message.tick ?? null,
      history: message.history,
    }),
  );
  on<Tick>("tick", (tick) => set({ tick, history: [...live.history, tick].slice(-POINTS) }));
  on<Api.LiveChange>("cluster", (message) =>
    set({ cluster: message.cluster, events: newest(message.events, live.events) }),
  );
  source.addEventListener("open", received);
  source.addEventListener("error", () => {
    // The browser reconnects by itself and resumes after the last message, unless the request was refused.
    // An EventSource does not tell the reason; another request finds out whether a login or a right is missing.
    if (source.readyState === EventSource.CLOSED) {
      clearTimeout(watchdog);
      if (live.status === "live") set({ status: "lost" });
      const refusal = (error: unknown) => (error instanceof Problem && error.status === 403 ? error.message : undefined);
      request("/v1/cluster/topics?size=1").then(() => reconnect(), (error) => reconnect(refusal(error)));
    } else if (live.status === "live") set({ status: "lost" });
  });
}

export function useLive(): Live {
  return useSyncExternalStore(
    (listener) => {
      listeners.add(listener);
      return () => listeners.delete(listener);
    },
    () => live,
  );
}
