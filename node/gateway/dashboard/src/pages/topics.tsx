// The list of topics, and the page of one topic with its partitions and records.

import { useState } from "react";
import { query, useLoad } from "../api";
import { compact, count, rate } from "../format";
import { PagedTable } from "../paged";
import { Partitions } from "./partitions";
import { Records } from "./records";
import { SubjectsOfTopic } from "./schema_links";
import { useRights } from "../rights";
import { go, link } from "../route";
import type { TopicSummary } from "../types";
import { Badge, Empty, Panel, ProblemMessage } from "../ui";
import { RowsTable, VisibleList } from "../visible";
import { CreateTopic, TopicActions } from "./topic_changes";

function Health({ topic }: { topic: TopicSummary }) {
  if (topic.leaderless > 0) return <Badge tone="bad">{topic.leaderless} without a leader</Badge>;
  if (topic.underReplicated > 0) return <Badge tone="warn">{topic.underReplicated} under-replicated</Badge>;
  return <Badge tone="good">replicated</Badge>;
}

function List() {
  const [search, setSearch] = useState("");
  const cluster = useRights();
  return (
    <Panel
      title="Topics"
      aside={
        <div className="actions">
          <input type="search" placeholder="Search" aria-label="Search topics by name" value={search} onChange={(event) => setSearch(event.target.value)} />
          <CreateTopic />
        </div>
      }
    >
      {cluster.known && (cluster.may("describe") ? <AllTopics search={search} /> : <OwnTopics search={search} />)}
    </Panel>
  );
}

function OwnTopics({ search }: { search: string }) {
  return (
    <VisibleList<{ name: string; partitions: number }>
      of="topics"
      label="Topics"
      search={search}
      name={(topic) => topic.name}
      open={(topic) => go(link("topics", topic.name))}
      columns={[
        { title: "Topic", cell: (topic) => <a href={link("topics", topic.name)} tabIndex={-1}>{topic.name}</a>, width: "minmax(8rem, 2fr)" },
        { title: "Partitions", cell: (topic) => compact(topic.partitions), width: "5.5rem", number: true },
      ]}
    />
  );
}

function AllTopics({ search }: { search: string }) {
  return (
    <PagedTable<TopicSummary>
      label="Topics"
      path={(page, size) => `/v1/cluster/topics${query({ search, page, size })}`}
      rows={(answer: { topics: TopicSummary[] }) => answer.topics}
      rowKey={(topic) => topic.name}
      everyMs={2_000}
      maxRows={18}
      open={(topic) => go(link("topics", topic.name))}
      empty={
        search === "" ? (
          <Empty title="No topics yet">
            Writing the first event creates one: <code>curl -d '{'{"value":"hello"}'}' {location.origin}/produce</code>
          </Empty>
        ) : (
          <Empty title="No matching topics" />
        )
      }
      columns={[
        { title: "Topic", cell: (topic) => <a href={link("topics", topic.name)} tabIndex={-1}>{topic.name}</a>, width: "minmax(8rem, 2fr)" },
        { title: "Partitions", cell: (topic) => compact(topic.partitions), width: "5.5rem", number: true },
        { title: "Replicas", cell: (topic) => topic.replicationFactor, width: "4.6rem", number: true, extra: true },
        { title: "Write rate", cell: (topic) => rate(topic.rate), width: "5.5rem", number: true },
        { title: "Records", cell: (topic) => count(topic.end), width: "minmax(6rem, 1fr)", number: true, extra: true },
        { title: "Queue", cell: (topic) => compact(topic.depth), width: "5rem", number: true, extra: true },
        { title: "Status", cell: (topic) => <Health topic={topic} />, width: "minmax(9rem, 1fr)", extra: true },
      ]}
    />
  );
}

interface Described {
  name: string;
  id: string;
  partitions: { partition: number; leader: number | null; isr: number[] }[];
  configs: Record<string, string>;
}

function Topic({ name, parameters }: { name: string; parameters: URLSearchParams }) {
  const { data, problem, reload } = useLoad<Described>(`/v1/topics/${encodeURIComponent(name)}`, 10_000);
  const cluster = useRights();
  const rights = useRights("topic", name);
  const [produced, setProduced] = useState(0);
  const wanted = Number(parameters.get("partition") ?? 0);
  const partition = Number.isInteger(wanted) && wanted >= 0 ? wanted : 0;
  const configs = Object.entries(data?.configs ?? {});
  const open = (row: { partition: number }) => go(`${link("topics", name)}?partition=${row.partition}`);
  const isMissing = problem?.status === 404;
  const isRefused = problem?.status === 400 || problem?.status === 403;
  return (
    <>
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
              changed={reload}
              produced={(partition) => (open({ partition }), setProduced((count) => count + 1))}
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
          {rights.may("read") ? (
            <Records key={produced} topic={name} partitions={data?.partitions.length} partition={partition} />
          ) : (
            <Panel title="Records"><Empty title="You may not read this topic">{rights.refusal("read")}.</Empty></Panel>
          )}
          <Panel title="Partitions" aside={configs.length > 0 && <span className="muted configs">{configs.map(([key, value]) => `${key}=${value}`).join("  ")}</span>}>
            {cluster.may("describe") ? <Partitions topic={name} open={open} /> : <OwnPartitions rows={data?.partitions ?? []} open={open} />}
          </Panel>
        </>
      )}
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
        { title: "Partition", cell: (row) => row.partition, width: "5rem", number: true },
        { title: "Leader", cell: (row) => row.leader ?? <Badge tone="bad">none</Badge>, width: "4.2rem", number: true },
        { title: "In sync", cell: (row) => row.isr.join(" "), width: "minmax(5rem, 1fr)" },
      ]}
    />
  );
}

export function TopicsPage({ name, parameters }: { name: string | undefined; parameters: URLSearchParams }) {
  return (
    <>
      <h1 className="sr">{name === undefined ? "Topics" : `Topic ${name}`}</h1>
      {name === undefined ? <List /> : <Topic name={name} parameters={parameters} />}
    </>
  );
}
