// What the user may do, according to `GET /v1/me`. It only decides what the page offers: the gateway checks each request.

import { useEffect, useSyncExternalStore } from "react";
import { Problem, query, request } from "./api";
import type * as Api from "./openapi";

export type Operation = "read" | "write" | "create" | "delete" | "alter" | "describe" | "cluster-action" | "describe-configs" | "alter-configs";

export type Me = Api.Me;

export interface Rights {
  /// False until the gateway has answered. Nothing is allowed until then.
  known: boolean;
  me: Me | undefined;
  may: (operation: Operation) => boolean;
  /// Why the user may not do this; undefined if allowed. For the `refusal` of an `Action`.
  refusal: (operation: Operation) => string | undefined;
}

const AGAIN_MS = 15_000;
const MAX_ANSWERS = 200;

/// Answers by path. `null` means that the gateway could not say.
const answers = new Map<string, Me | null>();
const askedAt = new Map<string, number>();
const listeners = new Set<() => void>();

function subscribe(listener: () => void) {
  listeners.add(listener);
  return () => void listeners.delete(listener);
}

async function ask(path: string) {
  if (Date.now() - (askedAt.get(path) ?? 0) < AGAIN_MS) return;
  const [oldest] = askedAt.keys();
  askedAt.delete(path);
  if (askedAt.size >= MAX_ANSWERS && oldest !== undefined) [answers, askedAt].forEach((map) => map.delete(oldest));
  askedAt.set(path, Date.now());
  try {
    answers.set(path, await request<Me>(path));
  } catch (error) {
    if (error instanceof Problem && error.status !== 404) askedAt.set(path, 0);
    answers.set(path, answers.get(path) ?? null);
  }
  listeners.forEach((listener) => listener());
}

/// Asks again at the next opportunity, after a change of access rules.
export function forgetRights() {
  for (const path of askedAt.keys()) askedAt.set(path, 0);
}

/// The user's rights on the cluster, or on one topic or group, which need not exist:
/// `useRights("topic", "ingest.events").may("write")`. Components that ask the same share one request.
export function useRights(resource: "cluster" | "topic" | "group" = "cluster", name = ""): Rights {
  const path = `/v1/me${resource === "cluster" ? "" : query({ [resource]: name })}`;
  const me = useSyncExternalStore(subscribe, () => answers.get(path));
  useEffect(() => {
    void ask(path);
    const timer = setInterval(() => document.hidden || void ask(path), 2_000);
    return () => clearInterval(timer);
  }, [path]);
  // If the gateway cannot say, the request itself shows the reason.
  const may = (operation: Operation) => me === null || (me?.[resource]?.includes(operation) ?? false);
  const what = resource === "cluster" ? "the cluster" : `${resource} ${name}`;
  const refusal = (operation: Operation) => {
    if (may(operation)) return undefined;
    return me === undefined ? "Checking your permissions" : `You need the permission ${operation} on ${what}`;
  };
  return { known: me !== undefined, me: me ?? undefined, may, refusal };
}
