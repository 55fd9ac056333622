// Figures of the nodes by the name of the metric. The nodes send the help texts.

import { useLoad } from "../api";
import { NONE, bytes, compact, millis } from "../format";
import type * as Api from "../openapi";
import { Empty, Panel, ProblemMessage } from "../ui";

/// Label and name of each row. Any counter or gauge without labels in node/src/health/metrics/table.rs will do.
const ROWS = [
  ["Stored", "strandline_storage_log_bytes"],
  ["Not yet durable", "strandline_journal_pending_bytes"],
  ["Largest follower lag", "strandline_follower_lag_max_records"],
  ["Idempotency keys", "strandline_dedup_keys"],
  ["Damaged replicas", "strandline_damaged_partitions"],
  ["Clock offset", "strandline_clock_ahead_seconds"],
] as const;

/// Formats a value in the unit that ends the name of its metric.
function format(name: string, value: number | undefined): string {
  if (value === undefined) return NONE;
  if (/_bytes(_total)?$/.test(name)) return bytes(value);
  if (/_seconds(_total)?$/.test(name)) return `${value < 0 ? "−" : ""}${millis(Math.abs(value) * 1000)}`;
  return compact(value);
}

export function Figures() {
  const { data, problem } = useLoad<Api.ClusterFigures>("/v1/cluster/figures", 5_000);
  const nodes = data?.nodes ?? [];
  const rows = ROWS.flatMap(([label, name]) => {
    const help = nodes.map((node) => node.figures[name]?.help).find((text) => text !== undefined);
    return help === undefined ? [] : [{ label, name, help }];
  });
  return (
    <Panel title="Metrics">
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      {data !== undefined && rows.length === 0 && <Empty title="No metrics">Nodes report them since release 0.2.</Empty>}
      {rows.length > 0 && (
        <div className="scroll">
          <table aria-label="Metrics">
            <thead>
              <tr><th>Metric</th>{nodes.map((node) => <th key={node.id} className="num">Node {node.id}</th>)}</tr>
            </thead>
            <tbody>
              {rows.map(({ label, name, help }) => (
                <tr key={name}>
                  <td className="reason" title={name}>{label}<div className="muted">{help}</div></td>
                  {nodes.map((node) => <td key={node.id} className="num">{format(name, node.figures[name]?.value)}</td>)}
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
    </Panel>
  );
}
