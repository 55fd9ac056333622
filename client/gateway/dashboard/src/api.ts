// Requests to the gateway that serves this page.

import { useCallback, useEffect, useRef, useState } from "react";

/// An error with advice on what to do: a problem document (RFC 9457), or a missing answer.
export class Problem extends Error {
  constructor(
    readonly status: number,
    message: string,
    readonly hint?: string,
    readonly document?: unknown,
  ) {
    super(message);
  }
}

// Numbers with more digits than a double can hold keep their text, if the browser supports JSON.rawJSON.
const raw = (JSON as unknown as { rawJSON?: (text: string) => unknown }).rawJSON;

function keepLongNumbers(this: unknown, _key: string, value: unknown, context?: { source?: string }): unknown {
  const source = context?.source;
  if (typeof value !== "number" || raw === undefined || source === undefined) return value;
  return source.replace(/[^0-9]/g, "").length > 15 ? raw(source) : value;
}

export function parseJson(text: string): unknown {
  return JSON.parse(text, keepLongNumbers);
}

const TIMEOUT_MS = 20_000;
const RELOADED = "strandline-reloaded";
const RELOAD_AGAIN_MS = 10_000;

/// Loads the page again, for which the server shows its login. Not in a loop, if it does not.
function logIn() {
  const last = Number(sessionStorage.getItem(RELOADED) ?? 0);
  if (Date.now() - last < RELOAD_AGAIN_MS) return;
  sessionStorage.setItem(RELOADED, String(Date.now()));
  location.reload();
}

/// The address of a path of the gateway, which a proxy may serve under a prefix.
export function urlOf(path: string): string {
  return new URL(".", location.href).href.slice(0, -1) + path;
}

/// The name of a group or a user in a path. Browsers would remove `.` and `..`, so the gateway has a spelling for them.
export function segment(name: string): string {
  return name === "." || name === ".." ? `%7F${name}` : encodeURIComponent(name);
}

export async function request<T>(path: string, init: RequestInit = {}): Promise<T> {
  const timeout = AbortSignal.timeout(TIMEOUT_MS);
  const signal = init.signal ? AbortSignal.any([init.signal, timeout]) : timeout;
  let response: Response;
  let text: string;
  try {
    response = await fetch(urlOf(path), { ...init, signal });
    text = await response.text();
  } catch (error) {
    if (init.signal?.aborted) throw error;
    const message = timeout.aborted ? `no response within ${TIMEOUT_MS / 1000} s` : "the gateway does not respond";
    throw new Problem(0, message, "Check that the node that serves this page is running. The other nodes serve the same dashboard.");
  }
  if (response.status === 401) logIn();
  let document: unknown;
  try {
    document = text === "" ? null : parseJson(text);
  } catch {
    throw new Problem(response.status, `the response of ${path} is not valid JSON`);
  }
  if (!response.ok) {
    // The errors of the schema registry have only a `message`.
    const problem = (document ?? {}) as { detail?: string; title?: string; message?: string; hint?: string };
    throw new Problem(response.status, problem.detail ?? problem.title ?? problem.message ?? response.statusText, problem.hint, document);
  }
  return document as T;
}

export function query(parameters: Record<string, string | number | undefined | null>): string {
  const present = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== null && value !== "");
  const text = new URLSearchParams(present.map(([name, value]) => [name, String(value)])).toString();
  return text === "" ? "" : `?${text}`;
}

export interface Loaded<T> {
  data: T | undefined;
  problem: Problem | undefined;
  reload: () => void;
}

/// Loads `path` (nothing if it is null), and reloads it every `everyMs` while the page is visible. Old data
/// remains until new data arrives.
export function useLoad<T>(path: string | null, everyMs?: number, dependency: unknown = null): Loaded<T> {
  return useLoaded(path, (signal) => request<T>(path ?? "", { signal }), everyMs, dependency);
}

/// Like `useLoad`, for data that takes several requests. `path` is any text that changes when `get` would load
/// something else.
export function useLoaded<T>(path: string | null, get: (signal: AbortSignal) => Promise<T>, everyMs?: number, dependency: unknown = null): Loaded<T> {
  const [state, setState] = useState<{ path: string | null; data?: T; problem?: Problem }>({ path });
  const [reloads, setReloads] = useState(0);
  const running = useRef<AbortController | null>(null);
  useEffect(() => {
    if (path === null) return;
    let timer: ReturnType<typeof setTimeout> | undefined;
    const load = async () => {
      running.current?.abort();
      const abort = new AbortController();
      running.current = abort;
      try {
        if (!document.hidden) {
          const data = await get(abort.signal);
          if (!abort.signal.aborted) setState({ path, data });
        }
      } catch (error) {
        if (abort.signal.aborted) return;
        const problem = error instanceof Problem ? error : new Problem(0, String(error));
        setState((old) => (old.path === path ? { ...old, problem } : { path, problem }));
      }
      if (everyMs !== undefined && !abort.signal.aborted) timer = setTimeout(load, everyMs);
    };
    void load();
    return () => {
      clearTimeout(timer);
      running.current?.abort();
    };
    // eslint-disable-next-line react-hooks/exhaustive-deps -- `get` is always new; `path` stands for it
  }, [path, everyMs, reloads, dependency]);
  const reload = useCallback(() => setReloads((count) => count + 1), []);
  const isCurrent = state.path === path;
  return { data: isCurrent ? state.data : undefined, problem: isCurrent ? state.problem : undefined, reload };
}
