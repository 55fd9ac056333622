// Requests that change something, and their three outcomes: done, refused, or unknown.

import { useCallback, useRef, useState } from "react";
import { Problem, request } from "./api";

/// Sends a request that changes something. `body` is sent as JSON; a string is sent as it is. Never repeats it.
export function change<T = null>(method: "POST" | "PUT" | "PATCH" | "DELETE", path: string, body?: unknown, headers: Record<string, string> = {}): Promise<T> {
  if (body === undefined) return request<T>(path, { method, headers });
  const text = typeof body === "string" ? body : JSON.stringify(body);
  return request<T>(path, { method, body: text, headers: { "content-type": "application/json", ...headers } });
}

/// Whether a change that failed with this problem may have been made all the same.
export function mayHaveHappened(problem: Problem): boolean {
  const said = (problem.document as { may_have_happened?: unknown } | null | undefined)?.may_have_happened;
  // Without the gateway's word, only a refusal is certain. The answer may be missing, or that of a proxy.
  return typeof said === "boolean" ? said : problem.status < 400 || problem.status >= 500;
}

export interface Change {
  /// Runs `work` unless earlier work is still running. Resolves to whether it succeeded.
  run: (work: () => Promise<unknown>) => Promise<boolean>;
  busy: boolean;
  /// Why the last run failed. Show it with `ChangeProblem`.
  problem: Problem | undefined;
}

/// The state of a button or form that changes something.
export function useChange(): Change {
  const [state, setState] = useState<{ busy: boolean; problem?: Problem }>({ busy: false });
  const running = useRef(false);
  const run = useCallback(async (work: () => Promise<unknown>) => {
    if (running.current) return false;
    running.current = true;
    setState({ busy: true });
    try {
      await work();
      setState({ busy: false });
      return true;
    } catch (error) {
      setState({ busy: false, problem: error instanceof Problem ? error : new Problem(0, String(error)) });
      return false;
    } finally {
      running.current = false;
    }
  }, []);
  return { run, busy: state.busy, problem: state.problem };
}
