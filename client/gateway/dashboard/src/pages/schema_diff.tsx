// One text, or two side by side with their differences marked.

import { useRef, useState, type ReactNode } from "react";
import { commonEnds, type Line, type Row } from "../diff";
import { plural } from "../format";

/// Unchanged lines that are shown around a change.
const AROUND = 6;
/// Fewer unchanged lines than this are not worth hiding.
const MIN_FOLD = 12;
/// Rows that are rendered at first, and with each click for more.
const STEP = 1_000;
/// Indentation of wrapped lines at most, in characters.
const MAX_HANG = 14;

/// Marks the words in which a line differs from its counterpart, if the two have anything in common.
function marked(text: string, other: string | undefined): ReactNode {
  if (other === undefined) return text;
  const words = (line: string) => line.replace(/,$/, "").match(/\w+|\s+|./gsu) ?? [];
  const own = words(text);
  const [head, tail] = commonEnds(own, words(other));
  const before = own.slice(0, head).join("");
  const changed = own.slice(head, own.length - tail).join("");
  const after = text.slice(before.length + changed.length);
  if (changed === "" || !/\w/.test(before + after)) return text;
  return <>{before}<mark>{changed}</mark>{after}</>;
}

function Cell({ row, side }: { row: Row; side: "old" | "new" }) {
  const line: Line | undefined = row[side];
  if (line === undefined) return <div className="line absent" />;
  const [Text, kind, sign] = row.same ? (["span", "same", ""] as const) : side === "old" ? (["del", "removed", "−"] as const) : (["ins", "added", "+"] as const);
  // The rest of a wrapped line stands to the right of its start.
  const hang = Math.min(line.text.length - line.text.trimStart().length + 2, MAX_HANG);
  return (
    <div className={`line mono ${kind} ${side}`} data-number={line.number}>
      <span className="sign">{sign}</span>
      <Text className="text" style={{ paddingLeft: `${hang}ch`, textIndent: `-${hang}ch` }}>{row.same ? line.text : marked(line.text, row[side === "old" ? "new" : "old"]?.text)}</Text>
    </div>
  );
}

/// Returns the long runs of unchanged rows, as their end by their start.
function folds(rows: Row[]): Map<number, number> {
  const found = new Map<number, number>();
  let start = 0;
  rows.forEach((row, at) => {
    if (row.same) return;
    if (at - AROUND - start >= MIN_FOLD) found.set(start, at - AROUND);
    start = at + 1 + AROUND;
  });
  if (start > 0 && rows.length - start >= MIN_FOLD) found.set(start, rows.length);
  return found;
}

/// Without `oldTitle`, only the new side is shown.
export function Diff(props: { label: string; rows: Row[]; oldTitle?: ReactNode; newTitle: ReactNode }) {
  const { rows } = props;
  const [opened, setOpened] = useState<number[]>([]);
  const [most, setMost] = useState(STEP);
  const box = useRef<HTMLDivElement>(null);
  const isSingle = props.oldTitle === undefined;
  const hidden = folds(rows);
  const button = (key: number, text: string, act: () => void) => (
    // The button goes away, and the keyboard's focus must not.
    <button key={`fold-${key}`} type="button" className="fold" onClick={() => (box.current?.focus({ preventScroll: true }), act())}>{text}</button>
  );
  const shown: ReactNode[] = [];
  let at = 0;
  for (let row = rows[0]; row !== undefined && shown.length < most; row = rows[at]) {
    const start = at;
    const end = opened.includes(start) ? undefined : hidden.get(start);
    at = end ?? start + 1;
    if (end !== undefined) shown.push(button(start, `Show ${plural(end - start, "unchanged line")}`, () => setOpened([...opened, start])));
    else shown.push(<div key={start} className="diff-row">{!isSingle && <Cell row={row} side="old" />}<Cell row={row} side="new" /></div>);
  }
  return (
    <div className={`diff ${isSingle ? "single" : ""}`} role="group" aria-label={props.label} tabIndex={-1} ref={box}>
      <div className="diff-row diff-head">
        {!isSingle && <div>{props.oldTitle}</div>}
        <div>{props.newTitle}</div>
      </div>
      {shown}
      {at < rows.length && button(at, `Show more (${plural(rows.length - at, "line")} left)`, () => setMost(most + STEP))}
    </div>
  );
}
