// Links to other clusters: moves from Kafka, and mirrors. The page changes nothing.

import { useState, type ReactNode } from "react";
import { query, useLoad } from "../api";
import { NONE, bytes, compact, count, plural } from "../format";
import type * as Api from "../openapi";
import { go, link as route } from "../route";
import { Badge, Empty, Panel, ProblemMessage, Prose, Stat, type Tone } from "../ui";
import { RowsTable } from "../visible";

const RELOAD_MS = 2_000;
/// Lag from which the alert StrandlineLinkBehind fires.
const BEHIND_MS = 300_000;
const MAX_REMARKS = 20;
const MAX_PARTITIONS = 300;

type Topic = Api.LinkTopic;
type Group = Api.LinkGroup;
type Link = Api.Link;

const TONES: Record<string, Tone> = { copying: "info", closing: "warn", open: "good", returning: "warn", stopped: "bad", problem: "bad", waiting: "plain", warning: "warn" };

/// Rounds up, so that a possible loss is never understated.
function span(ms: number | null): string {
  if (ms === null) return NONE;
  if (ms < 120_000) return `${(Math.ceil(ms / 100) / 10).toFixed(1)} s`;
  if (ms < 7_200_000) return `${Math.ceil(ms / 60_000)} min`;
  return ms < 172_800_000 ? `${Math.ceil(ms / 3_600_000)} h` : `${count(Math.ceil(ms / 86_400_000))} days`;
}

const isStopped = (topic: Topic) => topic.stopped !== null || topic.partitions.some((partition) => partition.stopped !== null);

function role(link: Link): string {
  if (link.kind === "kafka") return "Migration from";
  if (link.topics.length > 0 && link.topics.every((topic) => topic.state === "open")) return "Primary, mirrored by";
  return link.topics.every((topic) => topic.state === "copying") ? "Mirror of" : "Linked with";
}

/// Label and text of everything that needs attention, most urgent first.
function remarks(link: Link): [string, string][] {
  const command = link.kind === "kafka" ? "strandline migrate" : "strandline mirror";
  const found: [string, string][] = [];
  const add = (label: string, subject: string, text: string | null) => void (text !== null && found.push([label, `${subject}${text}`]));
  for (const topic of link.topics) {
    add("stopped", `\`${topic.topic}\`: `, topic.stopped);
    for (const partition of topic.partitions) add("stopped", `\`${topic.topic}:${partition.partition}\`: `, partition.stopped);
  }
  for (const problem of link.problems) add("problem", "", problem);
  for (const node of link.silentNodes) add("problem", "", `node ${node} does not respond`);
  if (link.cutRecords > 0) add("warning", "", `${plural(link.cutRecords, "offset")} cut here because the other cluster lacks them: \`${command} lost\``);
  if (link.missedRecords > 0) add("warning", "", `${plural(link.missedRecords, "offset")} deleted there before the copy had them`);
  if (link.strayWrites > 0) add("warning", "", `${plural(link.strayWrites, "record")} written there after the cutover: \`${command} strays\``);
  for (const group of link.groups) {
    const isSplit = group.membersHere > 0 && (group.membersThere ?? 0) > 0;
    add("warning", `group \`${group.group}\`: `, group.problem ?? (isSplit ? "it has members on both sides, which process the same records" : null));
  }
  for (const topic of link.topics) add("warning", `\`${topic.topic}\`: `, topic.note);
  for (const topic of link.topics) add("waiting", `\`${topic.topic}\`: `, topic.waiting);
  return found;
}

function Remarks({ link }: { link: Link }) {
  const all = remarks(link);
  if (all.length === 0) return null;
  return (
    <Panel title="Needs attention">
      <ol className="findings">
        {all.slice(0, MAX_REMARKS).map(([label, text], index) => (
          <li key={index}>
            <Badge tone={TONES[label] ?? "plain"}>{label}</Badge>
            <p><Prose text={text} /></p>
          </li>
        ))}
      </ol>
      {all.length > MAX_REMARKS && <p className="note muted">and {count(all.length - MAX_REMARKS)} more</p>}
    </Panel>
  );
}

function Figures({ link }: { link: Link }) {
  const states = [...new Set(link.topics.map((topic) => topic.state))];
  const byState = states.map((state) => `${count(link.topics.filter((topic) => topic.state === state).length)} ${state}`);
  const stopped = link.topics.filter(isStopped).length;
  const [state, tone]: [string, Tone] = link.paused ? ["Paused", "warn"] : stopped > 0 ? ["Stopped", "bad"] : ["Running", "good"];
  const isUnknown = link.behindMs === null;
  const limit = link.bytesPerSecond === null ? "" : `at most ${bytes(link.bytesPerSecond)}/s`;
  return (
    <div className="stats">
      <Stat label="State" value={<Badge tone={tone}>{state}</Badge>} note={stopped > 0 ? `in ${plural(stopped, "topic")}` : limit} />
      <Stat
        label={link.kind === "kafka" ? "Behind" : "A loss would cost"}
        value={isUnknown ? "Unknown" : span(link.behindMs)}
        note={`${compact(link.recordsBehind)} records known`}
        tone={(link.behindMs ?? 0) > BEHIND_MS || (isUnknown && link.kind !== "kafka") ? "warn" : undefined}
      />
      <Stat label="Topics" value={count(link.topics.length)} note={byState.join(", ")} />
      <Stat label="Groups" value={count(link.groups.length)} note={link.kind === "kafka" ? `${count(link.groups.filter((group) => group.runsHere).length)} migrated` : ""} />
      <Stat label="Copied here" value={bytes(link.bytesIn)} note="since the nodes started" />
      {link.kind === "kafka" && <Stat label="Copied back" value={bytes(link.bytesOut)} note="since the nodes started" />}
    </div>
  );
}

function Topics({ link }: { link: Link }) {
  const [search, setSearch] = useState("");
  const rows = link.topics.filter((topic) => topic.topic.includes(search));
  const state = (topic: Topic) => (isStopped(topic) ? "stopped" : topic.state);
  return (
    <Panel title="Topics" aside={<input type="search" placeholder="Search" aria-label={`Search topics of ${link.name}`} value={search} onChange={(event) => setSearch(event.target.value)} />}>
      {rows.length === 0 ? (
        <Empty title={search === "" ? "No topics yet" : "No matching topics"} />
      ) : (
        <RowsTable<Topic>
          label={`Topics of ${link.name}`}
          rows={rows}
          rowKey={(topic) => topic.topic}
          open={(topic) => go(route("links", topic.topic))}
          columns={[
            { title: "Topic", cell: (topic) => <a href={route("links", topic.topic)} tabIndex={-1}>{topic.topic}</a>, width: "minmax(6rem, 2fr)" },
            { title: "State", cell: (topic) => <Badge tone={TONES[state(topic)] ?? "plain"}>{state(topic)}</Badge>, width: "5.5rem" },
            { title: "Partitions", cell: (topic) => count(topic.partitionCount), width: "4.5rem", number: true, extra: true },
            { title: "Records behind", cell: (topic) => compact(topic.recordsBehind), width: "7rem", number: true, extra: true },
            { title: "Behind", cell: (topic) => span(topic.behindMs), width: "4.5rem", number: true },
            { title: "Verified", cell: (topic) => (topic.verifiedShare === null ? NONE : `${Math.floor(topic.verifiedShare * 100)} %`), width: "4.5rem", number: true, extra: true },
          ]}
        />
      )}
    </Panel>
  );
}

function Groups({ link }: { link: Link }) {
  return (
    <Panel title="Groups">
      {link.groups.length === 0 ? (
        <Empty title="No offsets of groups are copied" />
      ) : (
        <RowsTable<Group>
          label={`Groups of ${link.name}`}
          rows={link.groups}
          rowKey={(group) => group.group}
          open={(group) => go(route("groups", group.group))}
          columns={[
            { title: "Group", cell: (group) => <a href={route("groups", group.group)} tabIndex={-1}>{group.group}</a>, width: "minmax(6rem, 2fr)" },
            { title: "Runs", cell: (group) => <Badge tone={group.runsHere ? "good" : "info"}>{group.runsHere ? "here" : "there"}</Badge>, width: "4rem" },
            { title: "Members here", cell: (group) => count(group.membersHere), width: "6.5rem", number: true, extra: true },
            { title: "There", cell: (group) => count(group.membersThere), width: "3.5rem", number: true, extra: true },
          ]}
        />
      )}
    </Panel>
  );
}

function Partitions({ topic }: { topic: Topic }) {
  return (
    <Panel title="Partitions" aside={<span className="muted">Both clusters have the records below the safe offset.</span>}>
      <div className="scroll tall">
        <table aria-label="Partitions">
          <thead>
            <tr>
              <th>Partition</th><th className="extra">Leader</th><th className="num extra">End here</th><th className="num extra">End there</th>
              <th className="num">Safe offset</th><th className="num">Behind</th><th>State</th>
            </tr>
          </thead>
          <tbody>
            {topic.partitions.slice(0, MAX_PARTITIONS).map((partition) => {
              const stopped = topic.stopped ?? partition.stopped;
              const reason = stopped ?? partition.waiting;
              const state = stopped === null ? topic.state : "stopped";
              return (
                <tr key={partition.partition}>
                  <td>{partition.partition}</td>
                  <td className="extra">{partition.leader === null ? NONE : `Node ${partition.leader}`}</td>
                  <td className="num extra">{count(partition.endHere)}</td>
                  <td className="num extra">{count(partition.endThere)}</td>
                  <td className="num">{count(partition.safeOffset)}</td>
                  <td className="num">{span(partition.behindMs)}</td>
                  <td><Badge tone={TONES[state] ?? "plain"}>{state}</Badge> {reason !== null && <Prose text={reason} />}</td>
                </tr>
              );
            })}
          </tbody>
        </table>
      </div>
      {topic.partitions.length > MAX_PARTITIONS && <p className="note muted">Showing the first {MAX_PARTITIONS} of {plural(topic.partitions.length, "partition")}.</p>}
    </Panel>
  );
}

function Heading({ children }: { children: ReactNode }) {
  return <div className="page-head"><p className="crumbs">{children}</p></div>;
}

function Detail({ links, name }: { links: Link[]; name: string }) {
  const topic = links.flatMap((link) => link.topics).find((topic) => topic.topic === name);
  return (
    <>
      <Heading><a href={route("links")}>Links</a> / <strong>{name}</strong></Heading>
      {topic === undefined ? <Panel><Empty title="This topic belongs to no link" /></Panel> : <Partitions topic={topic} />}
    </>
  );
}

function Overview({ links }: { links: Link[] }) {
  if (links.length === 0) {
    return (
      <Panel>
        <Empty title="No links to other clusters">
          <p>To migrate from Kafka: <code>strandline migrate check --from HOST:9092</code></p>
          <p>To keep a copy of another Strandline cluster: <code>strandline mirror start --from HOST:7070</code></p>
        </Empty>
      </Panel>
    );
  }
  return links.map((link) => (
    <section key={link.name} aria-label={`Link ${link.name}`}>
      <Heading><strong>{link.name}</strong> <span className="muted">· {role(link)} {link.bootstrap.join(", ")}</span></Heading>
      <Figures link={link} />
      <Remarks link={link} />
      <div className="grid wide-left">
        <Topics link={link} />
        <Groups link={link} />
      </div>
    </section>
  ));
}

export function LinksPage({ topic }: { topic: string | undefined }) {
  const { data, problem } = useLoad<Api.LinkList>(`/v1/links${query({ topic })}`, RELOAD_MS);
  return (
    <>
      <h1 className="sr">{topic === undefined ? "Links" : `Link of topic ${topic}`}</h1>
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      {data !== undefined && (topic === undefined ? <Overview links={data.links} /> : <Detail links={data.links} name={topic} />)}
    </>
  );
}
