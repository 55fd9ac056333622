// The pages and lists of a user who may not describe the cluster, and so sees only what access rules name.

import { useMemo, type ReactNode } from "react";
import { useLoad } from "./api";
import type * as Api from "./openapi";
import { ScrollingTable, useViewport, type Column } from "./paged";
import { useRights } from "./rights";
import { sorted, useSorting } from "./sorting";
import { Empty, ProblemMessage } from "./ui";

const RELOAD_MS = 15_000;
const MAX_ROWS = 18;

/// The pages that have something for the user, with the start page first; undefined until that is known.
export function useVisiblePages(all: string[]): string[] | undefined {
  const cluster = useRights();
  const isLimited = cluster.known && !cluster.may("describe");
  const operator = useRights(isLimited ? "topic" : "cluster", "ingest.events");
  const tenant = useRights(isLimited ? "topic" : "cluster", "ingest.tenant");
  const editor = useRights(isLimited ? "topic" : "cluster", "ingest.rules");
  const ingests = [operator, tenant, editor].some((rights) => rights.may("read") || rights.may("write"));
  const useList = <T,>(path: string) => useLoad<T>(isLimited && ingests ? path : null, RELOAD_MS).data;
  const topics = useList<Api.Topics>("/v1/topics")?.topics;
  const groups = useList<Api.Groups>("/v1/groups")?.groups;
  const queues = useList<Api.QueueList>("/v1/queues")?.queues;
  const subjects = useList<unknown[]>("/subjects?limit=1");
  if ([cluster, operator, tenant, editor].some((rights) => !rights.known)) return undefined;
  if (!isLimited) return all;
  if (!ingests) return ["topics", "groups", "queues", "schemas"];
  const lists = Object.entries({ topics, groups, queues, schemas: subjects });
  return ["ingest", ...lists.filter(([, list]) => (list?.length ?? 0) > 0).map(([page]) => page)];
}

/// A table of rows that the page has all of.
export function RowsTable<T>(props: { label: string; rows: T[]; columns: Column<T>[]; rowKey: (row: T) => string; open: (row: T) => void }) {
  const viewport = useViewport(props.rows.length, MAX_ROWS);
  const sorting = useSorting(props.columns.map((column) => column.sort));
  const { by, descending } = sorting;
  const rows = useMemo(() => sorted(props.rows, { by, descending }), [props.rows, by, descending]);
  return <ScrollingTable {...props} {...viewport} sorting={sorting} total={rows.length} at={(index) => rows[index]} />;
}

/// The topics or groups that the user may describe, and whose name contains `search` and has no `excluded` prefix.
export function VisibleList<T>(props: { of: "topics" | "groups"; label: string; search: string; excluded?: string[]; name: (row: T) => string; columns: Column<T>[]; open: (row: T) => void }): ReactNode {
  const { data, problem } = useLoad<Record<string, T[]>>(`/v1/${props.of}`, 5_000);
  const rows = data?.[props.of]?.filter((row) => props.name(row).includes(props.search) && !props.excluded?.some((prefix) => props.name(row).startsWith(prefix)));
  return (
    <>
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      {rows?.length === 0 && <Empty title={props.search === "" ? `No ${props.of} that you may see` : `No matching ${props.of}`} />}
      {rows !== undefined && rows.length > 0 && <RowsTable {...props} rows={rows} rowKey={props.name} />}
    </>
  );
}
