// Aggregates of processed events.

import { query, useLoad } from "../api";
import { count, plural } from "../format";
import type * as Api from "../openapi";
import { setParameters, useParameters } from "../route";
import { NameFilter } from "./ingest_filter";
import type { TabProps } from "./ingest_tab";
import { Empty, Field, ProblemMessage } from "../ui";

const SHOWN = 500;

/// Exact decimals, with all digits that the gateway sent.
function decimal(value: number | null): string {
  return value === null ? "–" : JSON.stringify(value);
}

export function Aggregates({ sent, tenant, zone }: TabProps) {
  const parameter = useParameters();
  const filter = { clientId: parameter("clientId"), metric: parameter("metric"), startDate: parameter("startDate"), endDate: parameter("endDate"), groupBy: parameter("groupBy") || "both" };
  const { data, problem } = useLoad<Api.Aggregations>(`/api/aggregations${query({ ...filter, tenant })}`, 3_000, sent);
  const set = (name: keyof typeof filter) => (event: { target: { value: string } }) => setParameters({ [name]: event.target.value }, true);
  const by = filter.groupBy;
  const groups = (data?.aggregations ?? []).filter((group) => by !== "none" || group.count > 0);
  return (
    <>
      <div className="controls">
        <Field label="Group by">
          <select value={by} onChange={set("groupBy")}>
            <option value="both">Client and metric</option>
            <option value="clientId">Client</option>
            <option value="metric">Metric</option>
            <option value="none">None</option>
          </select>
        </Field>
        <NameFilter name="clientId" tenant={tenant} />
        <NameFilter name="metric" tenant={tenant} />
        <Field label="From"><input type="date" value={filter.startDate} onChange={set("startDate")} /></Field>
        <Field label="To (inclusive)"><input type="date" value={filter.endDate} onChange={set("endDate")} /></Field>
        <span className="muted">Days in {zone}</span>
      </div>
      {problem !== undefined && <ProblemMessage problem={problem} retrying={problem.status !== 400} />}
      {data !== undefined && problem === undefined && groups.length === 0 && <Empty title="No processed events">No events were submitted, or none match the filters.</Empty>}
      {groups.length > 0 && (
        <div className="scroll tall">
          <table aria-label="Aggregates">
            <thead>
              <tr>
                {(by === "both" || by === "clientId") && <th>Client</th>}
                {(by === "both" || by === "metric") && <th>Metric</th>}
                <th className="num">Count</th><th className="num">Sum</th><th className="num">Mean</th><th className="num extra">Min</th><th className="num extra">Max</th>
              </tr>
            </thead>
            <tbody>
              {groups.slice(0, SHOWN).map((group) => (
                <tr key={`${group.clientId ?? ""}\n${group.metric ?? ""}`}>
                  {(by === "both" || by === "clientId") && <td>{group.clientId}</td>}
                  {(by === "both" || by === "metric") && <td>{group.metric}</td>}
                  <td className="num">{count(group.count)}</td>
                  <td className="num">{decimal(group.sum)}</td>
                  <td className="num">{decimal(group.mean)}</td>
                  <td className="num extra">{decimal(group.min)}</td>
                  <td className="num extra">{decimal(group.max)}</td>
                </tr>
              ))}
            </tbody>
          </table>
          {groups.length > SHOWN && <p className="muted note">Showing the first {SHOWN} of {plural(groups.length, "group")}. Use the filters to narrow the list.</p>}
        </div>
      )}
    </>
  );
}
