// The interface between the ingest page and its tabs.

import { useRoute } from "../route";

export interface TabProps {
  /// The tenant that an operator has chosen, for the parameter `tenant` of requests. Undefined: the user's own.
  tenant: string | undefined;
  /// Whether the user may see all tenants. False until the gateway has said so.
  isOperator: boolean;
  /// Changes with every submission, so that lists reload.
  sent: number;
  /// The zone of the rules, in which the gateway reads dates.
  zone: string;
  theme: "light" | "dark";
}

/// Sets parameters in the URL; an empty value removes one. With `replace`, the history gets no new entry.
export function setParameters(changes: Record<string, string | undefined>, replace = false) {
  const parameters = new URLSearchParams(location.hash.split("?", 2)[1] ?? "");
  for (const [name, value] of Object.entries(changes)) {
    if (value === undefined || value === "") parameters.delete(name);
    else parameters.set(name, value);
  }
  const hash = `#/ingest${parameters.size === 0 ? "" : `?${parameters}`}`;
  history[replace ? "replaceState" : "pushState"](null, "", hash);
  // At once, so that a text field that shows a parameter keeps its caret.
  dispatchEvent(new HashChangeEvent("hashchange"));
}

/// A function that returns a parameter of the URL, or "" if it is absent. A change of tab clears the parameters.
export function useParameters(): (name: string) => string {
  const { parameters } = useRoute();
  return (name) => parameters.get(name) ?? "";
}
