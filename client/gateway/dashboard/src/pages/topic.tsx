// The page of one topic: its size, records, partitions, groups and settings.

import { useState } from "react";
import { useLoad } from "../api";
import { ConfigSearch, ConfigTable } from "../config_table";
import { NONE, bytes, compact, count } from "../format";
import { MEANING } from "../meanings";
import type * as Api from "../openapi";
import { useRights } from "../rights";
import { go, link, setParameters, useParameters } from "../route";
import { Badge, Empty, Panel, ProblemMessage, Stat, Tabs, groupTone } from "../ui";
import { RowsTable } from "../visible";
import { Bottlenecks } from "./bottlenecks";
import { TopicCharts } from "./history";
import { Partitions } from "./partitions";
import { RecordSwitches, Records } from "./records";
import { SubjectsOfTopic } from "./schema_links";
import { TopicActions } from "./topic_changes";
import { duration, type Setting } from "./topic_settings";
import { topicPath, type Usage } from "./topic_usage";

const TABS: [string, string][] = [["records", "Records"], ["partitions", "Partitions"], ["groups", "Groups"], ["settings", "Settings"]];
const RELOAD_MS = 10_000;

type Described = Api.Topic;

/// A duration or a size in words; undefined for other settings.
function inWords({ name, value }: Setting): string | undefined {
  if (!/^\d{4,13}$/.test(value)) return undefined;
  return name.endsWith(".ms") ? duration(Number(value)) : name.endsWith(".bytes") ? bytes(Number(value)) : undefined;
}

function Retention({ settings }: { settings: Setting[] | undefined }) {
  const value = (name: string) => settings?.find((setting) => setting.name === name)?.value ?? "";
  const [policy, ms, size] = [value("cleanup.policy"), Number(value("retention.ms")), Number(value("retention.bytes"))];
  if (settings === undefined) return <Stat label="Retention" value={NONE} note="" />;
  if (policy === "") return <Stat label="Retention" value="No limit" note="empty cleanup.policy" />;
  if (!policy.includes("delete")) return <Stat label="Retention" value="Compacted" note="newest record of each key" />;
  const notes = [size >= 0 && `up to ${bytes(size)} a partition`, policy.includes("compact") && "compacted"];
  return <Stat label="Retention" value={ms < 0 ? "No time limit" : duration(ms)} note={notes.filter(Boolean).join(", ")} />;
}

function Readers({ topic, usage }: { topic: string; usage: Usage | undefined }) {
  if (usage === undefined) return <Empty title="Loading" />;
  const others = usage.groupsComplete ? undefined : "Groups that are not shown here may read it.";
  if (usage.groups.length === 0) return <Empty title={usage.groupsComplete ? "No group reads this topic" : "No groups to show"}>{others}</Empty>;
  const address = ({ group, state }: Usage["groups"][number]) => (state === "Queue" ? link("queues", topic, group) : link("groups", group));
  return (
    <>
      <RowsTable
        label="Groups"
        rows={usage.groups}
        rowKey={(row) => row.group}
        open={(row) => go(address(row))}
        columns={[
          { title: "Group", sort: "group", cell: (row) => <a href={address(row)} tabIndex={-1}>{row.group}</a>, width: "minmax(8rem, 2fr)" },
          { title: "State", sort: "state", cell: (row) => <Badge tone={groupTone(row.state)}>{row.state}</Badge>, width: "minmax(5rem, 1fr)" },
          { title: "Lag", sort: "lag", cell: (row) => compact(row.lag), width: "5rem", number: true },
        ]}
      />
      {others !== undefined && <p className="muted note">{others}</p>}
    </>
  );
}

function OwnPartitions(props: { rows: Described["partitions"]; open: (row: { partition: number }) => void }) {
  return (
    <RowsTable
      {...props}
      label="Partitions"
      rowKey={(row) => String(row.partition)}
      columns={[
        { title: "Partition", sort: "partition", cell: (row) => row.partition, width: "5rem", number: true },
        { title: "Leader", sort: "leader", cell: (row) => row.leader ?? <Badge tone="bad">none</Badge>, width: "4.6rem", number: true },
        { title: "In sync", cell: (row) => row.isr.join(" "), width: "minmax(5rem, 1fr)" },
      ]}
    />
  );
}

export function Topic({ name, theme }: { name: string; theme: string }) {
  const cluster = useRights();
  const rights = useRights("topic", name);
  const parameter = useParameters();
  // Changes after each dialogue, and `written` after each change of the records.
  const [changes, setChanges] = useState(0);
  const [written, setWritten] = useState(0);
  const { data, problem } = useLoad<Described>(topicPath(name), RELOAD_MS, changes);
  const usage = useLoad<Usage>(data === undefined ? null : `${topicPath(name)}/usage`, RELOAD_MS, changes);
  const settings = useLoad<Api.TopicSettings>(data !== undefined && rights.may("describe-configs") ? `${topicPath(name)}/configs` : null, RELOAD_MS, changes);
  const tier = usage.data?.tier;
  const tab = TABS.find(([id]) => id === parameter("tab"))?.[0] ?? "records";
  const open = (row: { partition: number }) => go(`${link("topics", name)}?partition=${row.partition}`);
  const isMissing = problem?.status === 404;
  const isRefused = problem?.status === 400 || problem?.status === 403;
  const tabProblem = { groups: usage.problem, settings: settings.problem }[tab];
  const settingRows = settings.data?.configs.map((setting) => ({
    ...setting,
    value: setting.value === "" ? "" : <>{setting.value}{inWords(setting) !== undefined && <span className="muted"> ({inWords(setting)})</span>}</>,
    source: setting.isDefault ? undefined : "set for this topic",
  }));
  return (
    <div className="topic-page">
      <div className="page-head">
        <p className="crumbs">
          <a href={link("topics")}>Topics</a> / <strong>{name}</strong>
          <SubjectsOfTopic topic={name} />
        </p>
        {data !== undefined && (
          // An open dialogue outlives the topic, to show the outcome of its change.
          <div hidden={isMissing || isRefused}>
            <TopicActions
              topic={name}
              partitions={data.partitions.length}
              compacted={data.configs["cleanup.policy"]?.includes("compact") ?? false}
              rights={rights}
              changed={() => setChanges((count) => count + 1)}
              produced={(partition) => (parameter("follow") === "" && open({ partition }), setWritten((count) => count + 1))}
              purged={() => setWritten((count) => count + 1)}
            />
          </div>
        )}
      </div>
      {isRefused && <ProblemMessage problem={problem} />}
      {isMissing && (
        <Panel>
          <Empty title={`Topic ${name} does not exist`}>It may have been deleted.</Empty>
        </Panel>
      )}
      {!isMissing && !isRefused && rights.known && cluster.known && (
        <>
          <div className="stats small">
            <Stat label="Records" meaning={MEANING.records} value={count(usage.data?.records)} note={data?.configs["cleanup.policy"]?.includes("compact") ? "with those compacted away" : ""} />
            <Stat label={tier === undefined ? "Size" : "Local size"} value={bytes(usage.data?.bytes)} note="of one replica" />
            {tier !== undefined && <Stat label="Remote size" value={bytes(tier.remoteBytes)} note={`${bytes(tier.backlogBytes)} to upload`} />}
            <Stat label="Partitions" value={count(data?.partitions.length)} note={data === undefined ? "" : `replication factor ${data.partitions[0]?.replicas.length}`} />
            <Retention settings={settings.data?.configs} />
            <Stat label="Groups" value={count(usage.data?.groups.length)} note={usage.data?.groupsComplete === false ? "or more" : ""} />
          </div>
          {data !== undefined && <Bottlenecks path={topicPath(name)} />}
          <TopicCharts topic={name} theme={theme} />
          <Panel
            title={<Tabs label="View" tabs={TABS} now={tab} go={(id) => setParameters({ tab: id === "records" ? "" : id, search: "", sort: "" })} />}
            aside={tab === "records" ? rights.may("read") && <RecordSwitches /> : tab === "settings" && <ConfigSearch />}
          >
            {tabProblem !== undefined && <ProblemMessage problem={tabProblem} retrying />}
            {tab === "records" && rights.may("read") && <Records topic={name} partitions={data?.partitions.length ?? 0} version={written} />}
            {tab === "records" && !rights.may("read") && <Empty title="You may not read this topic">{rights.refusal("read")}.</Empty>}
            {tab === "partitions" && (cluster.may("describe") ? <Partitions topic={name} open={open} /> : <OwnPartitions rows={data?.partitions ?? []} open={open} />)}
            {tab === "groups" && <Readers topic={name} usage={usage.data} />}
            {tab === "settings" && settingRows !== undefined && <ConfigTable label="Settings" rows={settingRows} />}
            {tab === "settings" && !rights.may("describe-configs") && <Empty title="You may not see the settings">{rights.refusal("describe-configs")}.</Empty>}
          </Panel>
        </>
      )}
    </div>
  );
}
