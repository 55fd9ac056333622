// Work queues: the unfinished records of each share group in each of its topics.

import { useState } from "react";
import { query, segment, useLoad } from "../api";
import { ConfigSearch, ConfigTable } from "../config_table";
import { NONE, age, compact, count, plural } from "../format";
import { Action, announce } from "../forms";
import { MEANING } from "../meanings";
import type * as Api from "../openapi";
import type { Column } from "../paged";
import { useRights } from "../rights";
import { go, link, recordLink, setParameters, useParameters } from "../route";
import { Badge, Empty, Panel, ProblemMessage, Prose, SearchBox, Stat, Tabs } from "../ui";
import { RowsTable } from "../visible";
import { CreateQueue, NotRedriven, Redrive, deadCount } from "./queue_changes";
import { Holds, Jobs, SettleDialog, type Place } from "./queue_jobs";
import { Letters } from "./queue_letters";
import { useSettled } from "./topic_usage";

const TABS: [string, string][] = [["partitions", "Partitions"], ["members", "Members"], ["settings", "Settings"], ["jobs", "Jobs"], ["dead", "Dead letters"]];
const STATES = [
  ["available", "Available", "wait for a worker or key"],
  ["locked", "Locked", "held by workers"],
  ["backoff", "In backoff", "wait for a retry"],
  ["delayed", "Delayed", "not due yet"],
] as const;
const RELOAD_MS = 2_000;

/// Empty if a leader has not reported.
type Figures = Partial<Api.QueueFigures>;
type WithStatus<T> = T & { status: Figures | null };

type Described = Api.QueueDetail;

const figure = (figures: Figures | null, state: (typeof STATES)[number][0]) => (state === "delayed" && figures?.estimate ? NONE : compact(figures?.[state]));

function Trouble({ lag, blocked, lettersProblem }: Figures) {
  if (lag === undefined) return <Badge tone="warn">no report</Badge>;
  return lettersProblem ? <Badge tone="bad">letters wait</Badge> : blocked ? <Badge tone="bad">blocked</Badge> : null;
}

const FIGURES: Column<Figures>[] = [
  ...STATES.map(([sort, title]) => ({ title, sort, cell: (row: Figures) => figure(row, sort), width: "minmax(3rem, 5rem)", number: true, extra: true })),
  { title: "Oldest", sort: "oldestAgeMs", cell: (row) => age(row.oldestAgeMs), width: "4rem", number: true, extra: true },
  { title: "Unfinished", sort: "lag", cell: (row) => compact(row.lag), width: "5rem", number: true },
];

function List() {
  const search = useSettled(useParameters()("search").trim());
  const { data, problem } = useLoad<Api.QueueList>(`/v1/queues${query({ search, redrives: "false" })}`, RELOAD_MS);
  const rows = data?.queues.map((queue) => ({ ...queue, ...queue.status, dead: queue.deadJobs?.count ?? 0, address: link("queues", queue.topic, queue.group) })) ?? [];
  return (
    <Panel title="Queues" aside={<div className="actions"><SearchBox label="Search queues by topic or group" /><CreateQueue /></div>}>
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      {data?.total === 0 && search !== "" && <Empty title="No matching queues" />}
      {data?.total === 0 && search === "" && <Empty title="No queues yet">A queue hands each record of a topic to one worker: <code>strandline queue create mail senders</code></Empty>}
      {rows.length > 0 && (
        <RowsTable<(typeof rows)[number]>
          label="Queues"
          rows={rows}
          rowKey={(row) => row.address}
          open={(row) => go(row.address)}
          columns={[
            { title: "Group", sort: "group", cell: (row) => <><Trouble {...row} /> <a href={row.address} tabIndex={-1}>{row.group}</a></>, width: "minmax(6rem, 2fr)" },
            { title: "Topic", sort: "topic", cell: (row) => row.topic, width: "minmax(2.5rem, 1fr)" },
            ...FIGURES,
            { title: "Dead", meaning: MEANING.dead, sort: "dead", cell: (row) => <span className={row.dead > 0 ? "wrong" : ""}>{deadCount(row.deadJobs)}</span>, width: "3.6rem", number: true },
          ]}
        />
      )}
      {data !== undefined && data.total > rows.length && <p className="muted note">Showing the first {count(rows.length)} of {plural(data.total, "queue")}. Search for the others.</p>}
    </Panel>
  );
}

function Views({ path, topic, queue, settle, reload }: { path: string; topic: string; queue: Described; settle: (place: Place) => void; reload: () => void }) {
  const wanted = useParameters()("tab");
  const tab = TABS.find(([id]) => id === wanted)?.[0] ?? "partitions";
  const rows = queue.partitions.map((one) => ({ ...one, ...one.status, address: recordLink(topic, one.partition, one.startOffset) }));
  const settings = queue.configs?.map((setting) => ({ ...setting, source: setting.isDefault ? undefined : "set for this group" }));
  return (
    <Panel title={<Tabs label="View" tabs={TABS} now={tab} go={(id) => setParameters({ tab: id === "partitions" ? "" : id, search: "", sort: "", letter: "", from: "" })} />} aside={tab === "settings" && <ConfigSearch />}>
      {tab === "partitions" && (
        <RowsTable<(typeof rows)[number]>
          label="Partitions"
          rows={rows}
          rowKey={(row) => String(row.partition)}
          open={(row) => go(row.address)}
          columns={[
            { title: "Partition", sort: "partition", cell: (row) => <>{row.partition} <Trouble {...row} /></>, width: "minmax(7rem, 1fr)" },
            { title: "Leader", sort: "leader", cell: (row) => row.leader ?? NONE, width: "3.5rem", number: true, extra: true },
            { title: "Start offset", cell: (row) => <a href={row.address} tabIndex={-1} title="All earlier records are finished">{count(row.startOffset)}</a>, width: "6rem", number: true },
            ...FIGURES,
          ]}
        />
      )}
      {tab === "jobs" && <Jobs partitions={queue.partitions} settle={settle} />}
      {tab === "dead" && (queue.deadJobs?.topic === null ? <Empty title="No dead-letter topic">This group drops its dead jobs.</Empty> : <Letters path={path} topic={topic} changed={reload} />)}
      {tab === "members" && queue.members.length === 0 && <Empty title="No members">Only Kafka's share consumers join the group. Workers that use the SDK or HTTP are not listed.</Empty>}
      {tab === "members" && (
        <ul className="members">
          {queue.members.map((one) => <li key={one.memberId}><strong>{one.clientId}</strong> <span className="muted">{one.clientHost}</span><p className="member-id">{one.memberId}</p></li>)}
        </ul>
      )}
      {tab === "settings" && (settings === undefined ? <Empty title="You may not see the settings">You need the permission describe-configs on the group.</Empty> : <ConfigTable label="Settings" rows={settings} />)}
    </Panel>
  );
}

function Detail({ topic, group }: { topic: string; group: string }) {
  const path = `/v1/queues/${encodeURIComponent(topic)}/${segment(group)}`;
  const { data, problem, reload } = useLoad<WithStatus<Described>>(path, RELOAD_MS);
  const [place, setPlace] = useState<Place>();
  const [redriven, setRedriven] = useState<Api.RedriveResponse>();
  const [onGroup, onTopic] = [useRights("group", group), useRights("topic", topic)];
  const refusal = onGroup.refusal("read") ?? onTopic.refusal("read");
  const queue = problem?.status === 404 ? undefined : data;
  const dead = queue?.deadJobs ?? null;
  const letters = queue?.configs?.find((setting) => setting.name === "errors.deadletterqueue.topic.name")?.value;
  const lettersProblem = queue?.partitions.find((one) => one.status?.lettersProblem)?.status?.lettersProblem;
  const blocked = queue?.partitions.find((one) => one.blockingOffset !== null);
  return (
    <>
      <div className="page-head">
        <p className="crumbs"><a href={link("queues")}>Queues</a> / <a href={link("topics", topic)}>{topic}</a> / <strong>{group}</strong></p>
        {letters !== undefined && <p className="muted">{letters === "" ? "No dead-letter topic: dead records are skipped" : <a href={`${link("queues", topic, group)}?tab=dead`}>Show dead letters</a>}</p>}
        {dead?.topic && <Redrive path={path} topic={topic} letters={dead.topic} dead={dead} done={(result) => (setRedriven(result), reload())} />}
        {queue !== undefined && <Action refusal={refusal} onClick={() => setPlace(blocked === undefined ? { partition: 0 } : { partition: blocked.partition, offset: blocked.blockingOffset ?? 0 })}>Settle a job</Action>}
      </div>
      {place !== undefined && <SettleDialog path={path} topic={topic} letters={letters} place={place} close={() => setPlace(undefined)} />}
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      {redriven !== undefined && dead?.topic && <NotRedriven letters={dead.topic} result={redriven} />}
      {lettersProblem && <p className="notice bad" role="alert"><strong>Dead letters wait.</strong> <Prose text={lettersProblem} /></p>}
      {blocked !== undefined && (
        <p className="notice bad" role="alert">
          <strong>Queue blocked.</strong> Partition {blocked.partition} has too many open records, beginning with <a href={recordLink(topic, blocked.partition, blocked.blockingOffset ?? 0)}>offset {count(blocked.blockingOffset)}</a>.
        </p>
      )}
      {queue !== undefined && (
        <>
          <div className="stats">
            {STATES.map(([state, label, note]) => <Stat key={state} label={label} value={figure(queue.status, state)} note={note} />)}
            <Stat label="Dead" meaning={MEANING.dead} value={deadCount(dead)} note={dead?.topic === null ? "failed, and dropped" : "failed, await a redrive"} tone={dead?.count ? "bad" : undefined} />
            <Stat label="Missed" value={compact(queue.status?.missed)} note="deleted while unfinished" tone={queue.status?.missed ? "bad" : undefined} />
            <Stat label="Oldest" value={age(queue.status?.oldestAgeMs)} note="unfinished record" />
          </div>
          <Views path={path} topic={topic} queue={queue} reload={reload} settle={(job) => (refusal === undefined ? setPlace(job) : announce(refusal, "warn"))} />
          <Holds partitions={queue.partitions} />
        </>
      )}
    </>
  );
}

export function QueuesPage({ topic, group }: { topic: string | undefined; group: string | undefined }) {
  return (
    <>
      <h1 className="sr">{group === undefined ? "Queues" : `Queue ${topic} of group ${group}`}</h1>
      {topic === undefined || group === undefined ? <List /> : <Detail topic={topic} group={group} />}
    </>
  );
}
