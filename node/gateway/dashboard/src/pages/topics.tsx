// The list of topics.

import { query, urlOf } from "../api";
import { compact, count, rate } from "../format";
import { PagedTable } from "../paged";
import { useRights } from "../rights";
import { go, link, useParameters } from "../route";
import { useSorting } from "../sorting";
import type { TopicSummary } from "../types";
import { Badge, Empty, Panel, SearchBox } from "../ui";
import { VisibleList } from "../visible";
import { Topic } from "./topic";
import { CreateTopic } from "./topic_changes";

function Health({ topic }: { topic: TopicSummary }) {
  if (topic.leaderless > 0) return <Badge tone="bad">{topic.leaderless} without a leader</Badge>;
  if (topic.underReplicated > 0) return <Badge tone="warn">{topic.underReplicated} under-replicated</Badge>;
  return <Badge tone="good">replicated</Badge>;
}

function List() {
  const search = useParameters()("search").trim();
  const cluster = useRights();
  return (
    <Panel
      title="Topics"
      aside={
        <div className="actions">
          <SearchBox label="Search topics by name" />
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
        { title: "Topic", sort: "name", cell: (topic) => <a href={link("topics", topic.name)} tabIndex={-1}>{topic.name}</a>, width: "minmax(8rem, 2fr)" },
        { title: "Partitions", sort: "partitions", cell: (topic) => compact(topic.partitions), width: "5.5rem", number: true },
      ]}
    />
  );
}

function AllTopics({ search }: { search: string }) {
  const sorting = useSorting(["name", "partitions", "replicationFactor", "rate", "end", "depth", "health"]);
  return (
    <PagedTable<TopicSummary>
      sorting={sorting}
      label="Topics"
      path={(page, size) => `/v1/cluster/topics${query({ search, sort: sorting.by, descending: String(sorting.descending), page, size })}`}
      rows={(answer: { topics: TopicSummary[] }) => answer.topics}
      rowKey={(topic) => topic.name}
      everyMs={2_000}
      maxRows={18}
      open={(topic) => go(link("topics", topic.name))}
      empty={
        search === "" ? (
          <Empty title="No topics yet">
            Writing the first event creates one: <code>curl -d '{'{"value":"hello"}'}' {urlOf("/produce")}</code>
          </Empty>
        ) : (
          <Empty title="No matching topics" />
        )
      }
      columns={[
        { title: "Topic", sort: "name", cell: (topic) => <a href={link("topics", topic.name)} tabIndex={-1}>{topic.name}</a>, width: "minmax(8rem, 2fr)" },
        { title: "Partitions", sort: "partitions", cell: (topic) => compact(topic.partitions), width: "5.5rem", number: true },
        { title: "Replicas", sort: "replicationFactor", cell: (topic) => topic.replicationFactor, width: "5rem", number: true, extra: true },
        { title: "Write rate", sort: "rate", cell: (topic) => rate(topic.rate), width: "5.5rem", number: true },
        { title: "Written", sort: "end", cell: (topic) => count(topic.end), width: "minmax(6rem, 1fr)", number: true, extra: true },
        { title: "Backlog", sort: "depth", cell: (topic) => compact(topic.depth), width: "5rem", number: true, extra: true },
        { title: "Status", sort: "health", cell: (topic) => <Health topic={topic} />, width: "minmax(9rem, 1fr)", extra: true },
      ]}
    />
  );
}

export function TopicsPage({ name }: { name: string | undefined }) {
  return (
    <>
      <h1 className="sr">{name === undefined ? "Topics" : `Topic ${name}`}</h1>
      {name === undefined ? <List /> : <Topic name={name} />}
    </>
  );
}
