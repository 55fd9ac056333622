// The settings of a topic or a node, with a search. Those that were set come first.

import type { ReactNode } from "react";
import { useParameters } from "./route";
import { Badge, Empty, SearchBox } from "./ui";

export interface ConfigRow {
  name: string;
  value: ReactNode;
  /// Where the value was set; undefined for a default.
  source: string | undefined;
  documentation: string;
}

export function ConfigSearch() {
  return <SearchBox label="Search settings" />;
}

export function ConfigTable({ label, rows }: { label: string; rows: ConfigRow[] }) {
  const text = useParameters()("search").trim().toLowerCase();
  const found = rows.filter((row) => `${row.name} ${row.documentation}`.toLowerCase().includes(text));
  if (found.length === 0) return <Empty title="No matching settings" />;
  return (
    <table className="config" aria-label={label}>
      <thead>
        <tr><th>Key</th><th>Value</th><th className="extra">Description</th></tr>
      </thead>
      <tbody>
        {found.toSorted((a, b) => Number(a.source === undefined) - Number(b.source === undefined)).map((row) => (
          <tr key={row.name} className={row.source === undefined ? "" : "set"}>
            <td className="mono">{row.name.split(/(?<=\.)/).map((part, index) => <span key={index}>{part}<wbr /></span>)}</td>
            <td><span className="mono">{row.value === "" ? <span className="muted">not set</span> : row.value}</span> {row.source !== undefined && <Badge tone="info">{row.source}</Badge>}</td>
            <td className="muted extra">{row.documentation.split("`").map((part, index) => (index % 2 === 1 ? <code key={index}>{part}</code> : part))}</td>
          </tr>
        ))}
      </tbody>
    </table>
  );
}
