// The ingest page: submit events, see their outcomes, and query them.

import "./ingest.css";
import { useState, type ReactNode } from "react";
import { query, useLoad } from "../api";
import { Boundary } from "../boundary";
import { Aggregates } from "./ingest_aggregates";
import { IngestArchive } from "./ingest_archive";
import { Charts } from "./ingest_charts";
import { DeadLetters } from "./ingest_dead_letters";
import { IngestEvents } from "./ingest_events";
import { LiveEvents } from "./ingest_live";
import { Rules } from "./ingest_rules";
import { Submit } from "./ingest_submit";
import type { TabProps } from "./ingest_tab";
import { Tenants } from "./ingest_tenants";
import { Uploads } from "./ingest_uploads";
import { Webhooks } from "./ingest_webhooks";
import { compact, count } from "../format";
import { MEANING } from "../meanings";
import { useRights } from "../rights";
import { go, link, setParameters, useParameters } from "../route";
import type { IngestStatus, IngestTenants } from "../types";
import { Empty, Panel, Stat, Tabs, ProblemMessage } from "../ui";

interface Tab {
  /// The value of `tab` in the URL.
  id: string;
  title: string;
  show: (props: TabProps) => ReactNode;
  /// The form for submitting events is shown with this tab.
  submit?: true;
  /// Only operators see this tab.
  operators?: true;
}

const TABS: [Tab, ...Tab[]] = [
  { id: "aggregates", title: "Aggregates", submit: true, show: (props) => <Aggregates {...props} /> },
  { id: "charts", title: "Charts", show: (props) => <Charts {...props} /> },
  { id: "live", title: "Live", submit: true, show: (props) => <LiveEvents {...props} /> },
  { id: "processed", title: "Processed", submit: true, show: (props) => <IngestEvents {...props} status="processed" /> },
  { id: "rejected", title: "Rejected", submit: true, show: (props) => <IngestEvents {...props} status="rejected" /> },
  { id: "failed", title: "Dead letters", submit: true, show: (props) => <DeadLetters {...props} /> },
  { id: "uploads", title: "Uploads", submit: true, show: (props) => <Uploads {...props} /> },
  { id: "archive", title: "Archive", show: (props) => <IngestArchive {...props} /> },
  { id: "rules", title: "Rules", operators: true, show: () => <Rules /> },
  { id: "webhooks", title: "Webhooks", show: (props) => <Webhooks {...props} /> },
  { id: "tenants", title: "Tenants", operators: true, show: (props) => <Tenants {...props} /> },
];

/// Shown only if there is something to choose.
function TenantChoice({ own, tenants, now = own }: IngestTenants & { now: string | undefined }) {
  const names = [...new Set([...tenants.map(({ name }) => name), own, now])];
  if (names.length === 1) return null;
  return (
    <label className="tenant-choice">
      <span className="muted">Tenant</span>
      <select aria-label="Tenant" value={now} onChange={({ target }) => setParameters({ tenant: target.value === own ? "" : target.value })}>
        {names.map((name) => <option key={name} value={name}>{name}</option>)}
      </select>
    </label>
  );
}

export function IngestPage({ theme }: { theme: TabProps["theme"] }) {
  const [all, own, rules] = [useRights("topic", "ingest.events"), useRights("topic", "ingest.tenant"), useRights("topic", "ingest.rules")];
  const tenant = useParameters()("tenant") || undefined;
  if (all.may("read") || own.may("read")) return <Events theme={theme} />;
  if (![all, own, rules].every((rights) => rights.known)) return null;
  // Figures and tabs would be refused.
  const writes = all.may("write") || own.may("write");
  return (
    <>
      <h1 className="sr">Ingest</h1>
      {(rules.may("read") || rules.may("write")) && <Panel title="Rules"><Boundary><Rules /></Boundary></Panel>}
      {writes && <Submit tenant={tenant} done={() => {}} />}
      <Panel>
        <Empty title="Ingested events are not visible to you">{own.refusal("read")}, or on ingest.events for all tenants.</Empty>
      </Panel>
    </>
  );
}

/// The page of a user who may read events.
function Events({ theme }: { theme: TabProps["theme"] }) {
  const parameter = useParameters();
  const tenant = parameter("tenant") || undefined;
  const [sent, setSent] = useState(0);
  const isOperator = useRights("topic", "ingest.events").may("read");
  const tenants = useLoad<IngestTenants>(isOperator ? "/api/tenants" : null, 10_000, sent).data;
  // Without a tenant, an operator would get the counts of all, unlike in the tabs.
  const counted = tenant ?? ((tenants?.total ?? 0) > 1 ? tenants?.own : undefined);
  const { data: status, problem, reload } = useLoad<IngestStatus>(`/get_status${query({ tenant: counted })}`, 2_000);
  // It stays while the status of another tenant is loaded.
  const [zone, setZone] = useState("UTC");
  if (status !== undefined && status.timeZone !== zone) setZone(status.timeZone);
  const tab = TABS.find(({ id }) => id === parameter("tab")) ?? TABS[0];
  const seesRules = useRights("topic", "ingest.rules").may("read");
  const tabs = TABS.filter((one) => one.operators !== true || isOperator || one === tab || (one.id === "rules" && seesRules));
  if (problem !== undefined && problem.status === 503 && status === undefined) {
    return (
      <Panel title="Ingest">
        <ProblemMessage problem={problem} retrying />
      </Panel>
    );
  }
  const counts = status?.counts;
  return (
    <>
      <h1 className="sr">Ingest</h1>
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      {status?.archiveError !== undefined && tab.id !== "archive" && <div className="trouble" role="status">{status.archiveError}</div>}
      <div className="stats">
        <Stat label="Processed" value={count(counts?.processed)} note="each counted once" />
        <Stat label="Duplicates" meaning={MEANING.duplicates} value={count(counts?.duplicates)} note="repeated events, ignored" />
        <Stat label="Rejected" value={count(counts?.rejected)} tone={(counts?.rejected ?? 0) > 0 ? "warn" : undefined} note="kept for audit" />
        <Stat label="Failed" value={count(counts?.failed)} tone={(counts?.failed ?? 0) > 0 ? "bad" : undefined} note={<a href={`${link("ingest")}${query({ tab: "failed", tenant })}`}>dead letters</a>} />
        {isOperator && <Stat label="Store lag" value={compact(status?.lag)} note="records to process" />}
        {!isOperator && <Stat label="Tenant" value={<span className="name-cell">{status?.tenant ?? "–"}</span>} note="owner of these events" />}
        <Stat label="Store" value={status?.store.state ?? "–"} note={status?.store.error ?? (status?.store.shared === true ? "shared by all gateways" : "private to this gateway")} tone={status?.store.error === undefined ? undefined : "bad"} />
      </div>
      <Panel
        className="ingest-tabs"
        title={<Tabs label="View" tabs={tabs.map(({ id, title }) => [id, title])} now={tab.id} go={(id) => go(`${link("ingest")}${query({ tab: id, tenant })}`)} />}
        aside={tenants && <TenantChoice {...tenants} now={tenant} />}
      >
        <Boundary key={`${tab.id}/${tenant ?? ""}`}>{tab.show({ tenant, isOperator, sent, theme, zone })}</Boundary>
      </Panel>
      <div hidden={tab.submit !== true}>
        <Submit tenant={tenant} done={() => (setSent(sent + 1), reload())} />
      </div>
    </>
  );
}
