// The order of a list. The address keeps it as `sort=lag`, or as `sort=-lag` for the largest first.

import { setParameters, useParameters } from "./route";

export interface Sorting {
  /// The member of the rows by which they are sorted.
  by: string;
  descending: boolean;
  set: (by: string, descending: boolean) => void;
}

/// The first of the `members` is the default.
export function useSorting(members: (string | undefined)[]): Sorting {
  const wanted = useParameters()("sort");
  const by = members.find((member) => member === wanted.replace(/^-/, ""));
  return {
    by: by ?? members[0] ?? "",
    descending: by !== undefined && wanted.startsWith("-"),
    set: (by, descending) => setParameters({ sort: `${descending ? "-" : ""}${by}` }, true),
  };
}

/// Missing values count as the smallest, and equal rows keep their order.
export function sorted<T>(rows: T[], { by, descending }: Pick<Sorting, "by" | "descending">): T[] {
  const value = (row: T) => (row as Record<string, string | number | null>)[by] ?? -Infinity;
  return rows.toSorted((a, b) => (descending ? -1 : 1) * (value(a) < value(b) ? -1 : value(a) > value(b) ? 1 : 0));
}
