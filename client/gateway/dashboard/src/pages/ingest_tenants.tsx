// The tenants with their totals and the use of their quotas, for operators.

import { query, useLoad } from "../api";
import { count, plural } from "../format";
import { useRights } from "../rights";
import { link } from "../route";
import type { IngestTenants, QuotaUsage } from "../types";
import { Badge, Meter, ProblemMessage } from "../ui";
import { Pager, useCursors } from "./ingest_pager";
import type { TabProps } from "./ingest_tab";
import { Erase } from "./ingest_uploads";

const LIMIT = 50;

function Usage({ used, limit }: QuotaUsage) {
  if (limit === null) return <>{count(used)}</>;
  return (
    <>
      {used >= limit && <><Badge tone="warn">full</Badge>{" "}</>}
      <span className="nowrap">{count(used)} <span className="muted">of {count(limit)}</span></span>
      <Meter part={used} whole={limit} />
    </>
  );
}

export function Tenants({ sent }: TabProps) {
  const cursors = useCursors();
  const refusal = useRights("topic", "ingest.events").refusal("delete");
  const { data, problem, reload } = useLoad<IngestTenants>(`/api/tenants${query({ after: cursors.now, limit: LIMIT })}`, 3_000, sent);
  const view = (tenant: string, tab: string) => `${link("ingest")}${query({ tab, tenant })}`;
  return (
    <>
      <div className="controls">
        <span className="muted">
          {data !== undefined && `${plural(data.total, "tenant")}. `}
          {data?.enabled === false ? "The rules have no tenants, so new events belong to the tenant default." : "Users and quotas are set in the rules."}
        </span>
        <Pager cursors={cursors} next={data?.next} names={["Previous", "Next"]} />
      </div>
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      {data !== undefined && (
        <div className="scroll tall">
          <table aria-label="Tenants">
            <thead>
              <tr>
                <th>Tenant</th><th className="num">Processed</th><th className="num extra">Rejected</th><th className="num extra">Failed</th>
                <th className="num extra">This minute</th><th className="num">Today (UTC)</th><th className="extra"><span className="sr">Actions</span></th>
              </tr>
            </thead>
            <tbody>
              {data.tenants.map(({ name, counts, perMinute, perDay }) => (
                <tr key={name}>
                  <td className="name-cell"><a href={view(name, "aggregates")}>{name}</a></td>
                  <td className="num">{count(counts.processed)}</td>
                  <td className="num extra">{counts.rejected === 0 ? 0 : <a href={view(name, "rejected")}>{count(counts.rejected)}</a>}</td>
                  <td className="num extra">{counts.failed === 0 ? 0 : <a href={view(name, "failed")}>{count(counts.failed)}</a>}</td>
                  <td className="num extra"><Usage {...perMinute} /></td>
                  <td className="num"><Usage {...perDay} /></td>
                  <td className="num extra"><Erase tenant={name} refusal={refusal} done={reload} /></td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
    </>
  );
}
