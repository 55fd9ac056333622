// Paging of lists whose answers have a cursor for the next page.

import { useState } from "react";

export interface Cursors {
  /// The cursor of the page that is shown; undefined on the first.
  now: string | undefined;
  forward: (next: string) => void;
  back: () => void;
  restart: () => void;
}

export function useCursors(): Cursors {
  const [passed, setPassed] = useState<string[]>([]);
  return { now: passed.at(-1), forward: (next) => setPassed([...passed, next]), back: () => setPassed(passed.slice(0, -1)), restart: () => setPassed([]) };
}

export function Pager({ cursors, next, names = ["Newer", "Older"] }: { cursors: Cursors; next: string | undefined; names?: [string, string] }) {
  return (
    <span className="pager">
      <button type="button" disabled={cursors.now === undefined} onClick={cursors.back}>{names[0]}</button>
      <button type="button" disabled={next === undefined} onClick={() => next !== undefined && cursors.forward(next)}>{names[1]}</button>
    </span>
  );
}
