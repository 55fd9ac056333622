// The current view, taken from the part of the URL behind `#`, so that links lead to the same view.

import { useSyncExternalStore } from "react";

export interface Route {
  /// Decoded path segments: `#/topics/orders` is ["topics", "orders"].
  parts: string[];
  parameters: URLSearchParams;
}

function parse(hash: string): Route {
  const [path = "", search = ""] = hash.replace(/^#\/?/, "").split("?", 2);
  const parts = path.split("/").filter((part) => part !== "");
  return { parts: parts.map(decode), parameters: new URLSearchParams(search) };
}

function decode(part: string): string {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

let current = { hash: "", route: parse("") };

export function useRoute(): Route {
  return useSyncExternalStore(
    (listener) => {
      addEventListener("hashchange", listener);
      return () => removeEventListener("hashchange", listener);
    },
    () => {
      if (current.hash !== location.hash) current = { hash: location.hash, route: parse(location.hash) };
      return current.route;
    },
  );
}

export function link(...parts: string[]): string {
  return `#/${parts.map(encodeURIComponent).join("/")}`;
}

export function go(hash: string) {
  location.hash = hash;
}

/// The address of a record, which is shown open, with those that follow it.
export function recordLink(topic: string, partition: number | undefined, offset: number | undefined): string {
  return `${link("topics", topic)}?partition=${partition}&offset=${offset}`;
}

/// Sets parameters in the URL; an empty value removes one. With `replace`, the history gets no new entry.
export function setParameters(changes: Record<string, string | undefined>, replace = false) {
  const parameters = new URLSearchParams(location.hash.split("?", 2)[1] ?? "");
  for (const [name, value] of Object.entries(changes)) {
    if (value === undefined || value === "") parameters.delete(name);
    else parameters.set(name, value);
  }
  const hash = `${location.hash.split("?", 1)[0] || "#/"}${parameters.size === 0 ? "" : `?${parameters}`}`;
  history[replace || hash === location.hash ? "replaceState" : "pushState"](null, "", hash);
  // At once, so that a text field that shows a parameter keeps its caret.
  dispatchEvent(new HashChangeEvent("hashchange"));
}

/// A function that returns a parameter of the URL, or "" if it is absent.
export function useParameters(): (name: string) => string {
  const { parameters } = useRoute();
  return (name) => parameters.get(name) ?? "";
}
