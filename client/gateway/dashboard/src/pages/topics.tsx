// The list of topics.

import { query, urlOf } from "../api";
import { byteRate, bytes, compact, count, rate } from "../format";
import { CheckField } from "../forms";
import { MEANING } from "../meanings";
import { PagedTable } from "../paged";
import { useRights } from "../rights";
import { go, link, setParameters, useParameters } from "../route";
import { useSorting } from "../sorting";
import type { TopicSummary } from "../types";
import { Badge, Empty, Panel, SearchBox } from "../ui";
import { VisibleList } from "../visible";
import { Topic } from "./topic";
import { CreateTopic } from "./topic_changes";

/// The prefixes of the topics that Strandline creates for the ingest pipeline, for queues and for the demonstration.
const INTERNAL = ["ingest.", "dlq.", "demo.lease"];

function Health({ topic }: { topic: TopicSummary }) {
  if (topic.leaderless > 0) return <Badge tone="bad">{topic.leaderless} without a leader</Badge>;
  if (topic.underReplicated > 0) return <Badge tone="warn">{topic.underReplicated} under-replicated</Badge>;
  return <Badge tone="good">replicated</Badge>;
}

function List() {
  const parameter = useParameters();
  const search = parameter("search").trim();
  const excluded = parameter("internal") === "hidden" ? INTERNAL : [];
  const cluster = useRights();
  return (
    <Panel
      title="Topics"
      aside={
        <div className="actions">
          <CheckField label="Hide internal topics" value={excluded.length > 0} set={(on) => setParameters({ internal: on ? "hidden" : "" }, true)} />
          <SearchBox label="Search topics by name" />
          <CreateTopic />
        </div>
      }
    >
      {cluster.known && (cluster.may("describe") ? <AllTopics search={search} excluded={excluded} /> : <OwnTopics search={search} excluded={excluded} />)}
    </Panel>
  );
}

function OwnTopics({ search, excluded }: { search: string; excluded: string[] }) {
  return (
    <VisibleList<{ name: string; partitions: number }>
      of="topics"
      label="Topics"
      search={search}
      excluded={excluded}
      name={(topic) => topic.name}
      open={(topic) => go(link("topics", topic.name))}
      columns={[
        { title: "Topic", sort: "name", cell: (topic) => <a href={link("topics", topic.name)} tabIndex={-1}>{topic.name}</a>, width: "minmax(8rem, 2fr)" },
        { title: "Partitions", sort: "partitions", cell: (topic) => compact(topic.partitions), width: "5.5rem", number: true },
      ]}
    />
  );
}

function AllTopics({ search, excluded }: { search: string; excluded: string[] }) {
  const sorting = useSorting(["name", "partitions", "replicationFactor", "records", "diskBytes", "rate", "bytesIn", "bytesOut", "depth", "health"]);
  return (
    <PagedTable<TopicSummary>
      sorting={sorting}
      label="Topics"
      path={(page, size) => `/v1/cluster/topics${query({ search, exclude: excluded.join(), sort: sorting.by, descending: String(sorting.descending), page, size })}`}
      rows={(answer: { topics: TopicSummary[] }) => answer.topics}
      rowKey={(topic) => topic.name}
      everyMs={2_000}
      maxRows={18}
      open={(topic) => go(link("topics", topic.name))}
      empty={
        search === "" && excluded.length === 0 ? (
          <Empty title="No topics yet">
            Writing the first event creates one: <code>curl -d '{'{"value":"hello"}'}' {urlOf("/produce")}</code>
          </Empty>
        ) : (
          <Empty title="No matching topics" />
        )
      }
      columns={[
        { title: "Topic", sort: "name", cell: (topic) => <a href={link("topics", topic.name)} tabIndex={-1}>{topic.name}</a>, width: "minmax(8rem, 2fr)" },
        { title: "Partitions", sort: "partitions", cell: (topic) => compact(topic.partitions), width: "minmax(2rem, 5rem)", number: true, extra: true },
        { title: "Replicas", sort: "replicationFactor", cell: (topic) => topic.replicationFactor, width: "minmax(1rem, 4.5rem)", number: true, extra: true },
        { title: "Records", meaning: MEANING.records, sort: "records", cell: (topic) => count(topic.records), width: "minmax(3rem, 7.5rem)", number: true, extra: true },
        { title: "On disks", meaning: MEANING.onDisks, sort: "diskBytes", cell: (topic) => bytes(topic.diskBytes), width: "4.8rem", number: true },
        { title: "Write rate", meaning: MEANING.writeRate, sort: "rate", cell: (topic) => rate(topic.rate), width: "4.8rem", number: true },
        { title: "Bytes in", meaning: MEANING.bytesIn, sort: "bytesIn", cell: (topic) => byteRate(topic.bytesIn), width: "minmax(2rem, 5.5rem)", number: true, extra: true },
        { title: "Bytes out", meaning: MEANING.bytesOut, sort: "bytesOut", cell: (topic) => byteRate(topic.bytesOut), width: "minmax(2rem, 5.5rem)", number: true, extra: true },
        { title: "Backlog", meaning: MEANING.backlog, sort: "depth", cell: (topic) => compact(topic.depth), width: "minmax(2rem, 4.5rem)", number: true, extra: true },
        { title: "Status", sort: "health", cell: (topic) => <Health topic={topic} />, width: "minmax(3rem, 9rem)", extra: true },
      ]}
    />
  );
}

export function TopicsPage({ name, theme }: { name: string | undefined; theme: string }) {
  return (
    <>
      <h1 className="sr">{name === undefined ? "Topics" : `Topic ${name}`}</h1>
      {name === undefined ? <List /> : <Topic name={name} theme={theme} />}
    </>
  );
}
