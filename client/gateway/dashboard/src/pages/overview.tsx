// The overview: throughput, latency, backlog, and recent activity.

import { Demo } from "./demo";
import { Events } from "./events";
import { Findings } from "./findings";
import { BYTES } from "./history";
import { deadCount } from "./queue_changes";
import { useLoad } from "../api";
import { NONE, byteRate, compact, millis, plural, rate } from "../format";
import type { Live } from "../live";
import { MEANING } from "../meanings";
import type * as Api from "../openapi";
import { Plot, type Series } from "../plot";
import { link } from "../route";
import { Badge, Empty, Meter, Panel, Stat, groupTone } from "../ui";
import { isReplaced, isSilent } from "./cluster";

const QUEUES_RELOAD_MS = 5_000;

const RATES: Series[] = [
  { label: "in", color: "blue", value: (p) => p.in, fill: true },
  { label: "out", color: "green", value: (p) => p.out },
];
const percentiles = (of: "writes" | "produce" | "ingest"): Series[] => [
  { label: "p50", color: "green", value: (p) => p[of]?.[0], sparse: true },
  { label: "p95", color: "blue", value: (p) => p[of]?.[1], sparse: true },
  { label: "p99", color: "orange", value: (p) => p[of]?.[2], sparse: true },
];
const WRITES = percentiles("writes");
const PROTOCOLS: Series[] = [
  { label: "Kafka", color: "orange", value: (p) => p.kafka?.[2], sparse: true },
  { label: "gRPC and HTTP", color: "blue", value: (p) => p.grpc?.[2], sparse: true },
];
const PRODUCE = percentiles("produce");
const INGEST = percentiles("ingest");
const WAITING: Series[] = [
  { label: "unread by the slowest groups", color: "blue", value: (p) => p.depth, fill: true },
  { label: "lag of all groups", color: "orange", value: (p) => p.lag },
];
const ANSWERS: Series[] = [
  { label: "server errors (5xx)", color: "red", value: (p) => p.errors },
  { label: "over a limit (429)", color: "orange", value: (p) => p.refused },
];

const perSecond = (value: number | null) => rate(value);
const records = (value: number | null) => compact(value);

function partitionHealth(leaderless: number, underReplicated: number, reasons: string[] | undefined): string {
  if (leaderless > 0) return `${plural(leaderless, "partition")} without a leader`;
  if (underReplicated > 0) return `${plural(underReplicated, "partition")} under-replicated`;
  // The gateway has no verdict yet, or withholds it because a node is silent.
  if (reasons === undefined) return "health unknown";
  return reasons[0] ?? "all partitions replicated";
}

/// The jobs of the work queues; nothing if there are no queues.
function QueuedJobs() {
  const { data, problem } = useLoad<Api.QueueList>("/v1/queues?redrives=false", QUEUES_RELOAD_MS);
  if (data === undefined || data.total === 0) return null;
  if (problem !== undefined || data.queues.every((queue) => queue.status === null)) return <Stat label="Queued jobs" meaning={MEANING.queuedJobs} value={NONE} note="no report" />;
  const { queues } = data;
  const unfinished = queues.reduce((sum, queue) => sum + (queue.status?.lag ?? 0), 0);
  // A group that reads several topics has the same dead jobs in each of its rows.
  const ofGroups = [...new Map(queues.map((queue) => [queue.group, queue.deadJobs])).values()];
  const dead = { count: ofGroups.reduce((sum, one) => sum + (one?.count ?? 0), 0), upperBound: ofGroups.some((one) => one?.upperBound) };
  const isComplete = data.total === queues.length && queues.every((queue) => queue.status !== null && queue.deadJobs !== null);
  const isKnown = ofGroups.some((one) => one !== null);
  const counted = `${deadCount(dead)} dead${isComplete ? "" : "; not all counted"}`;
  const note = <a href={`${link("queues")}?sort=-dead`} className={dead.count > 0 ? "wrong" : ""}>{isKnown ? counted : "dead jobs unknown"}</a>;
  return <Stat label="Queued jobs" meaning={MEANING.queuedJobs} value={compact(unfinished)} note={note} />;
}

export function Overview({ live, theme }: { live: Live; theme: string }) {
  const { tick, cluster, history } = live;
  const counted = cluster?.nodes.filter((node) => !isReplaced(node)) ?? [];
  const unavailable = counted.filter((node) => isSilent(node) || node.state !== "serving").length;
  const nodes = counted.length;
  const { underReplicated = 0, leaderless = 0, reasons } = cluster ?? {};
  const pending = tick?.groupsPending ? `${plural(tick.groupsPending, "group")} not counted yet` : undefined;
  // Nodes of earlier releases report no latency.
  const own = tick?.produce ?? tick?.ingest;
  return (
    <>
      <h1 className="sr">Overview</h1>
      <div className="stats">
        <Stat label="Events in" meaning={MEANING.writeRate} value={rate(tick?.in)} note={`${byteRate(tick?.bytesIn)} written`} />
        <Stat label="Events out" meaning={MEANING.eventsOut} value={rate(tick?.out)} note={`${byteRate(tick?.bytesOut)} read`} />
        <Stat label="Write p99" meaning={own && !tick?.writes ? MEANING.gatewayLatency : MEANING.writeLatency} value={millis((tick?.writes ?? own)?.[2])} note={`${own && !tick?.writes ? "this gateway" : "all protocols"}, last second`} />
        <Stat label="Backlog" meaning={MEANING.backlog} value={compact(tick?.depth)} note={pending ?? "records unread by groups"} />
        <QueuedJobs />
        <Stat
          label="Failed HTTP requests"
          meaning={MEANING.failedRequests}
          value={rate(tick && tick.errors + tick.refused)}
          note={tick?.refused ? `${rate(tick.refused)} over a limit` : "at this gateway"}
          tone={(tick?.errors ?? 0) > 0 ? "bad" : (tick?.refused ?? 0) > 0 ? "warn" : undefined}
        />
        <Stat
          label="Nodes"
          value={cluster === null ? "–" : `${nodes - unavailable} of ${nodes}`}
          note={cluster === null ? NONE : partitionHealth(leaderless, underReplicated, reasons)}
          tone={unavailable + leaderless > 0 ? "bad" : underReplicated + (reasons?.length ?? 0) > 0 ? "warn" : undefined}
        />
      </div>
      <Findings cluster={cluster} brief />
      <Demo listed={tick?.groups ?? []} />
      <div className="grid two">
        <Panel title="Events per second">
          <Plot label="Events per second" points={history} series={RATES} format={perSecond} theme={theme} />
        </Panel>
        <Panel title="Bytes per second">
          <Plot label="Bytes per second" points={history} series={BYTES} format={byteRate} theme={theme} />
        </Panel>
        <Panel title="Backlog" aside={<span className="muted">{pending ?? "records"}</span>}>
          <Plot label="Records waiting" points={history} series={WAITING} format={records} theme={theme} />
        </Panel>
        <Panel title="Enqueue latency" aside={<span className="muted" title={MEANING.writeLatency}>all protocols, whole cluster</span>}>
          <Plot label="Latency of all writes" points={history} series={WRITES} format={millis} theme={theme} />
        </Panel>
        <Panel title="Enqueue latency by protocol" aside={<span className="muted">p99, whole cluster</span>}>
          <Plot label="Latency by protocol" points={history} series={PROTOCOLS} format={millis} theme={theme} />
        </Panel>
        {history.some((p) => p.produce) && (
          <Panel title="Enqueue latency: HTTP writes" aside={<span className="muted" title={MEANING.gatewayLatency}>this gateway</span>}>
            <Plot label="Latency of HTTP writes" points={history} series={PRODUCE} format={millis} theme={theme} />
          </Panel>
        )}
        {history.some((p) => p.ingest) && (
          <Panel title="Enqueue latency: ingested events" aside={<span className="muted" title={MEANING.gatewayLatency}>this gateway</span>}>
            <Plot label="Latency of ingested events" points={history} series={INGEST} format={millis} theme={theme} />
          </Panel>
        )}
        <Panel title="Failed HTTP requests" aside={<span className="muted">this gateway, {rate(tick?.requests)} requests</span>}>
          <Plot label="Failed HTTP requests per second" points={history} series={ANSWERS} format={perSecond} theme={theme} />
        </Panel>
        <Panel title="Cluster activity" aside={<a href={link("cluster")}>Cluster</a>}>
          <Events events={live.events.slice(0, 40)} />
        </Panel>
        <Panel title="Largest backlogs" aside={<a href={link("topics")}>Topics</a>}>
          {tick === null || tick.deepest.length === 0 ? (
            <Empty title={pending ?? "No backlog"}>A backlog is the distance between the end of a partition and its slowest reader.</Empty>
          ) : (
            <div className="scroll">
              <table>
                <thead>
                  <tr><th>Partition</th><th>Slowest reader</th><th className="num">Backlog</th><th className="bar" /></tr>
                </thead>
                <tbody>
                  {tick.deepest.map((queue) => (
                    <tr key={`${queue.topic}-${queue.partition}`}>
                      <td><a href={link("topics", queue.topic)}>{queue.topic}</a> · {queue.partition}</td>
                      <td className="muted">{queue.slowest}</td>
                      <td className="num">{compact(queue.depth)}</td>
                      <td className="bar"><Meter part={queue.depth} whole={tick.deepest[0]?.depth ?? 0} /></td>
                    </tr>
                  ))}
                </tbody>
              </table>
            </div>
          )}
        </Panel>
        <Panel title="Lag by group" aside={<a href={link("groups")}>{plural(tick?.groupCount ?? 0, "group")}</a>}>
          {tick === null || tick.groups.length === 0 ? (
            <Empty title="No consumer groups">A group appears here once it has committed an offset.</Empty>
          ) : (
            <div className="scroll">
              <table>
                <thead>
                  <tr><th>Group</th><th>State</th><th className="num">Read rate</th><th className="num">Lag</th></tr>
                </thead>
                <tbody>
                  {tick.groups.map((group) => (
                    <tr key={group.group}>
                      <td>{group.state === "View" ? group.group : <a href={link("groups", group.group)}>{group.group}</a>}</td>
                      <td><Badge tone={groupTone(group.state)}>{group.state}</Badge></td>
                      <td className="num">{group.pending ? NONE : rate(group.rate)}</td>
                      <td className="num">{group.pending ? NONE : compact(group.lag)}</td>
                    </tr>
                  ))}
                </tbody>
              </table>
            </div>
          )}
        </Panel>
      </div>
    </>
  );
}
