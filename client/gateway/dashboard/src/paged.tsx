// A table of any length. Only visible rows are rendered, and only pages that are scrolled to are loaded.

import { useEffect, useRef, useState, type CSSProperties, type KeyboardEvent, type ReactNode } from "react";
import { Problem, request } from "./api";
import type { Sorting } from "./sorting";
import { Empty, ProblemMessage } from "./ui";

const ROW_HEIGHT = 32;
const PAGE_SIZE = 100;
const OVERSCAN = 6;

export interface Column<T> {
  title: string;
  cell: (row: T) => ReactNode;
  /// Width as a CSS grid track.
  width: string;
  number?: boolean;
  /// Hidden on small screens.
  extra?: boolean;
  /// The member of the rows by which a click on the title sorts.
  sort?: string;
  /// The tooltip of the title.
  meaning?: string;
}

/// The rows from `first` to before `last` are rendered.
export interface Viewport {
  first: number;
  last: number;
  /// Number of rows that fit.
  shown: number;
  scrolled: (top: number) => void;
}

export function useViewport(total: number | null, shown: number): Viewport {
  const [top, scrolled] = useState(0);
  const first = Math.max(0, Math.floor(top / ROW_HEIGHT) - OVERSCAN);
  const last = Math.min(total ?? 0, Math.floor(top / ROW_HEIGHT) + shown + OVERSCAN);
  return { first, last, shown, scrolled };
}

interface Layout<T> {
  label: string;
  columns: Column<T>[];
  rowKey: (row: T) => string;
  open?: (row: T) => void;
  sorting?: Sorting;
}

function ColumnTitle<T>({ column: { title, sort, number }, sorting }: { column: Column<T>; sorting: Sorting | undefined }) {
  if (sort === undefined || sorting === undefined) return <>{title}</>;
  // Numbers begin with the largest.
  return <button type="button" className="sort" onClick={() => sorting.set(sort, sorting.by === sort ? !sorting.descending : number === true)}>{title}</button>;
}

/// A table whose rows come from the gateway, a page at a time.
export function PagedTable<T>(
  props: Layout<T> & {
    /// The path of one page, and a function that extracts the rows from its response.
    path: (page: number, size: number) => string;
    rows: (answer: never) => T[];
    empty: ReactNode;
    everyMs: number;
    /// Changes when the rows may have changed.
    version?: unknown;
    maxRows?: number;
  },
) {
  const { path, everyMs } = props;
  const [pages, setPages] = useState<{ of: string; total: number | null; rows: Map<number, T[]> }>(() => ({
    of: path(0, PAGE_SIZE),
    total: null,
    rows: new Map(),
  }));
  const [problem, setProblem] = useState<Problem | undefined>();
  const key = path(0, PAGE_SIZE);
  const isCurrent = pages.of === key;
  const total = isCurrent ? pages.total : null;
  const viewport = useViewport(total, props.maxRows ?? 12);
  const firstPage = Math.floor(viewport.first / PAGE_SIZE);
  const lastPage = Math.max(firstPage, Math.floor(Math.max(0, viewport.last - 1) / PAGE_SIZE));
  const extractRows = props.rows;

  useEffect(() => {
    const abort = new AbortController();
    let timer: ReturnType<typeof setTimeout> | undefined;
    const load = async () => {
      try {
        for (let page = firstPage; page <= lastPage && !document.hidden; page += 1) {
          const answer = await request<{ total: number }>(path(page, PAGE_SIZE), { signal: abort.signal });
          setPages((old) => {
            const rows = new Map(old.of === key ? old.rows : []);
            rows.set(page, extractRows(answer as never));
            return { of: key, total: answer.total, rows };
          });
        }
        setProblem(undefined);
      } catch (error) {
        if (abort.signal.aborted) return;
        setProblem(error instanceof Problem ? error : new Problem(0, String(error)));
      }
      if (!abort.signal.aborted) timer = setTimeout(load, everyMs);
    };
    void load();
    return () => {
      clearTimeout(timer);
      abort.abort();
    };
    // eslint-disable-next-line react-hooks/exhaustive-deps -- `path` and `extractRows` are always new; `key` stands for them
  }, [key, firstPage, lastPage, everyMs, props.version]);

  const at = (index: number): T | undefined => (isCurrent ? pages.rows.get(Math.floor(index / PAGE_SIZE))?.[index % PAGE_SIZE] : undefined);
  if (total === 0 && problem === undefined) return <>{props.empty}</>;
  return (
    <>
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      <ScrollingTable {...props} {...viewport} total={total} at={at} loading={total === null && problem === undefined} />
    </>
  );
}

/// Renders the rows of a viewport. `at` returns nothing for a row that is not loaded yet.
export function ScrollingTable<T>(props: Layout<T> & Viewport & { total: number | null; at: (index: number) => T | undefined; loading?: boolean }) {
  const { columns, total, at, first, last, shown } = props;
  const scroller = useRef<HTMLDivElement>(null);
  const [focus, setFocus] = useState(0);
  const { sorting } = props;
  useEffect(() => {
    setFocus(0);
    scroller.current?.scrollTo({ top: 0 });
  }, [sorting?.by, sorting?.descending]);
  const order = (column: Column<T>) => (sorting === undefined || sorting.by !== column.sort ? undefined : sorting.descending ? "descending" : "ascending");
  const move = (event: KeyboardEvent) => {
    const steps: Record<string, number> = { ArrowDown: 1, ArrowUp: -1, PageDown: shown, PageUp: -shown };
    const row = at(focus);
    if (event.key === "Enter" && row !== undefined && props.open !== undefined) props.open(row);
    const step = event.key === "Home" ? -Infinity : event.key === "End" ? Infinity : steps[event.key];
    if (step === undefined || total === null) return;
    event.preventDefault();
    const next = Math.max(0, Math.min(total - 1, focus + step));
    setFocus(next);
    const box = scroller.current;
    if (box === null) return;
    if (next * ROW_HEIGHT < box.scrollTop) box.scrollTop = next * ROW_HEIGHT;
    if ((next + 1) * ROW_HEIGHT > box.scrollTop + box.clientHeight) box.scrollTop = (next + 1) * ROW_HEIGHT - box.clientHeight;
  };
  const tracks = (some: Column<T>[]) => some.map((column) => column.width).join(" ");
  const grid = { "--columns": tracks(columns), "--narrow": tracks(columns.filter((column) => column.extra !== true)) } as CSSProperties;
  const cells = (content: (column: Column<T>) => ReactNode, role: string) =>
    columns.map((column) => (
      <span key={column.title} role={role} title={role === "cell" ? undefined : column.meaning} aria-sort={role === "cell" ? undefined : order(column)} className={`${column.number === true ? "num" : ""} ${column.extra === true ? "extra" : ""}`}>
        {content(column)}
      </span>
    ));

  return (
    <div className="paged" style={grid} role="table" aria-label={props.label} aria-rowcount={total ?? -1}>
      <div className="paged-head" role="row">
        {cells((column) => <ColumnTitle column={column} sorting={sorting} />, "columnheader")}
      </div>
      <div
        className="paged-body"
        role="rowgroup"
        ref={scroller}
        tabIndex={0}
        aria-label={`${props.label}: arrow keys move${props.open === undefined ? "" : ", Enter opens"}`}
        style={{ maxHeight: shown * ROW_HEIGHT }}
        onScroll={(event) => props.scrolled(event.currentTarget.scrollTop)}
        onKeyDown={move}
      >
        <div style={{ height: (total ?? 0) * ROW_HEIGHT, position: "relative" }}>
          {Array.from({ length: Math.max(0, last - first) }, (_, i) => first + i).map((index) => {
            const row = at(index);
            return (
              <div
                key={row === undefined ? `blank-${index}` : props.rowKey(row)}
                role="row"
                aria-rowindex={index + 1}
                className={`paged-row ${index === focus ? "focused" : ""} ${props.open === undefined ? "" : "opens"}`}
                style={{ top: index * ROW_HEIGHT }}
                onClick={() => {
                  setFocus(index);
                  if (row !== undefined) props.open?.(row);
                }}
              >
                {row === undefined ? <span className="muted">…</span> : cells((column) => column.cell(row), "cell")}
              </div>
            );
          })}
        </div>
        {props.loading === true && <Empty title="Loading" />}
      </div>
    </div>
  );
}
