// The cluster page: each node with its replicas, the partitions, and recent activity.

import { useEffect, useState } from "react";
import { query, useLoad } from "../api";
import { MEANING } from "../meanings";
import type * as Api from "../openapi";
import { Events } from "./events";
import { Figures } from "./figures";
import { Findings, Shortfalls } from "./findings";
import { MoveList } from "./moves";
import { Partitions } from "./partitions";
import { TransactionsStat } from "./transactions";
import { bytes, compact, plural, elapsed } from "../format";
import type { Live } from "../live";
import { link, setParameters, useParameters } from "../route";
import type { ClusterNode, NodeDisk, PartitionRow } from "../types";
import { Badge, Empty, Panel, Stat, Tabs, ProblemMessage, type Tone } from "../ui";

const MAX_DRAWN = 1000;
const SWATCHES = [["leader", "leader"], ["elected", "just elected"], ["insync", "in-sync follower"], ["behind", "not in sync"]] as const;
const CELL = 11;
const FLASH_MS = 4_000;

/// Whether a node seems to be down. A slow one may miss the gateway's timeout, but is fenced if it really stops.
export function isSilent(node: ClusterNode): boolean {
  return !node.answers && !node.slow;
}

/// Whether the cluster has replaced a node, which then counts for nothing. `state` shows a return sooner.
export function isReplaced(node: ClusterNode): boolean {
  return node.state === "fenced" && node.nodeState === "replaced";
}

const FAULTS: Record<string, string> = {
  "silent": "Not responding to other nodes",
  "cut-off": "Cut off",
  "log-unusable": "Cannot open logs",
  "records-missing": "Lacks records",
  "no-kafka-listener": "No Kafka listener",
};

/// The state of a node in words, the worst first.
function nodeStatus(node: ClusterNode, now: number): [Tone, string] {
  if (isReplaced(node)) return ["plain", "Replaced: down, and not needed"];
  if (node.state === "fenced" && node.nodeState === "awaited") return ["bad", "Down: not replaced while half of the nodes are away"];
  if (node.state === "fenced") return ["bad", node.answers ? "Fenced: catching up" : "Down: fenced by the controller"];
  if (isSilent(node)) return ["bad", `Not responding for ${elapsed(node.silentSince ?? now, now)}`];
  const states: string[] = [];
  const disk = node.disk?.health ?? "healthy";
  const fault = FAULTS[node.fault ?? ""];
  if (fault !== undefined) states.push(fault);
  if (node.slow) states.push("Slow");
  if (disk !== "healthy") states.push(`Disk ${disk}`);
  if (node.state === "draining") states.push("Draining");
  else if (node.standby) states.push("Drained of leaders");
  if (node.cordoned) states.push("Cordoned");
  if (states.length === 0) return ["good", "Serving"];
  return [fault !== undefined || disk === "full" || disk === "stalled" ? "bad" : "warn", states.join(", ")];
}

function space(disk: NodeDisk): string {
  return disk.totalBytes > 0 ? `${bytes(disk.freeBytes)} free of ${bytes(disk.totalBytes)}` : `${bytes(disk.freeBytes)} free`;
}

function role(row: PartitionRow, node: number): "leader" | "insync" | "behind" {
  if (row.leader === node) return "leader";
  return row.isr.includes(node) ? "insync" : "behind";
}

const ROLES = { leader: "leader", insync: "in sync", behind: "not in sync" };

function Replicas(props: { node: number; rows: PartitionRow[]; moved: Set<string>; lost: boolean }) {
  const mine = props.rows.filter((row) => row.replicas.includes(props.node));
  const across = Math.max(8, Math.ceil(Math.sqrt(mine.length * 3)));
  const height = Math.max(1, Math.ceil(mine.length / across)) * CELL;
  const counts = { leader: 0, insync: 0, behind: 0 };
  for (const row of mine) counts[role(row, props.node)] += 1;
  const description = `${counts.leader} leaders, ${counts.insync} in sync, ${counts.behind} not in sync`;
  return (
    <svg className={`replicas ${props.lost ? "lost" : ""}`} viewBox={`0 0 ${across * CELL} ${height}`} style={{ maxWidth: across * CELL * 1.6 }} role="img" aria-label={description}>
      {mine.map((row, index) => {
        const kind = role(row, props.node);
        const moved = props.moved.has(`${row.topic}-${row.partition}`);
        return (
          <rect
            key={`${row.topic}-${row.partition}-${row.leaderEpoch}`}
            className={`${kind} ${moved && kind === "leader" ? "moved" : ""}`}
            x={(index % across) * CELL + 1}
            y={Math.floor(index / across) * CELL + 1}
            width={CELL - 2}
            height={CELL - 2}
            rx="2"
          >
            <title>{`${row.topic}-${row.partition}: ${ROLES[kind]}, epoch ${row.leaderEpoch}`}</title>
          </rect>
        );
      })}
    </svg>
  );
}

/// `reasons` is undefined unless the gateway has checked the cluster as it is.
function CanStop({ reasons }: { reasons: string[] | undefined }) {
  if (reasons === undefined) return <div><dt>can stop</dt><dd className="muted" title="The cluster has not been checked in its current state">unknown</dd></div>;
  return <div><dt>can stop</dt><dd title={reasons.join("; ")}>{reasons.length === 0 ? "yes" : "no"}</dd></div>;
}

function NodeMap({ live, now }: { live: Live; now: number }) {
  const cluster = live.cluster;
  const path = cluster === null ? null : `/v1/cluster/partitions${query({ size: MAX_DRAWN })}`;
  // Reloaded when the cluster changes, and every few seconds.
  const { data, problem } = useLoad<Api.PartitionsPage>(path, 5_000, cluster?.version);
  if (cluster === null) return <Empty title="Connecting to the cluster" />;
  const moved = new Set(
    live.events.flatMap((event) => (event.kind === "election" && now - event.t < FLASH_MS ? [`${event.topic}-${event.partition}`] : [])),
  );
  return (
    <>
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      <div className="nodes">
        {cluster.nodes.map((node) => {
          const [tone, words] = nodeStatus(node, now);
          return (
            <article key={node.id} className={`node ${tone}`} aria-label={`Node ${node.id}: ${words}`} data-node={node.id}>
              <header>
                <span className={`dot ${tone}`} aria-hidden="true" />
                <h3><a href={link("cluster", "nodes", String(node.id))} title="Configuration of this node">Node {node.id}</a></h3>
                {cluster.controller === node.id && <Badge tone="info" title="This node leads the metadata Raft group and runs the controller">controller</Badge>}
              </header>
              <p className={`verdict ${tone}`} title={isSilent(node) && node.state !== "fenced" ? MEANING.notResponding : undefined}>{words}</p>
              {node.error !== undefined && !isReplaced(node) && <p className="why" title={node.error}>{node.error}</p>}
              {node.slow && <p className="disk-trouble">Writes may be acknowledged without this node: {node.slow}.</p>}
              {node.disk !== undefined && node.disk.health !== "healthy" && (
                <p className="disk-trouble">{node.disk.reason || `${node.disk.path} has ${space(node.disk)}`}</p>
              )}
              <Replicas node={node.id} rows={data?.partitions ?? []} moved={moved} lost={isSilent(node) || node.state === "fenced"} />
              <dl>
                <div><dt>leaders</dt><dd>{compact(node.leads)}</dd></div>
                <div><dt>replicas</dt><dd>{compact(node.replicas)}</dd></div>
                <div><dt>Kafka</dt><dd>{node.kafka || "–"}</dd></div>
                <div><dt>gRPC</dt><dd>{node.grpc || "–"}</dd></div>
                <div><dt>HTTP</dt><dd>{node.http || "–"}</dd></div>
                {node.rack !== "" && <div><dt>rack</dt><dd>{node.rack}</dd></div>}
                {node.host !== undefined && <div><dt>host</dt><dd title={node.host}>{node.host}</dd></div>}
                {node.version !== undefined && <div><dt>version</dt><dd title={node.version}>{node.version}</dd></div>}
                {node.state !== "fenced" && <CanStop reasons={live.status === "live" ? node.lossWouldStop : undefined} />}
                {node.disk !== undefined && <div className="whole"><dt>disk</dt><dd title={node.disk.path}>{space(node.disk)}</dd></div>}
              </dl>
            </article>
          );
        })}
      </div>
      <p className="key">
        {SWATCHES.map(([kind, meaning]) => (
          <span key={kind}><i className={`swatch ${kind}`} />{meaning}</span>
        ))}
        {data !== undefined && data.total > MAX_DRAWN && <span> · showing the first {MAX_DRAWN} of {plural(data.total, "partition")}; the list below has all</span>}
      </p>
    </>
  );
}

/// The verdict of `strandline cluster status`.
function Health({ cluster }: { cluster: Live["cluster"] }) {
  const reasons = cluster?.reachable ? cluster.reasons : undefined;
  if (reasons === undefined) return <Stat label="Health" value="–" />;
  if (reasons.length === 0) return <Stat label="Health" value="Healthy" />;
  return <Stat label="Health" value="Not healthy" note={reasons[0]} tone="bad" />;
}

type Filter = "all" | "under-replicated" | "leaderless";

export function ClusterPage({ live }: { live: Live }) {
  const [now, setNow] = useState(() => Date.now());
  const wanted = useParameters()("partitions");
  const filter: Filter = wanted === "under-replicated" || wanted === "leaderless" ? wanted : "all";
  const cluster = live.cluster;
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), 1000);
    return () => clearInterval(timer);
  }, []);
  useEffect(() => setNow(Date.now()), [live.events]);
  return (
    <>
      <h1 className="sr">Cluster</h1>
      <div className="stats">
        <Health cluster={cluster} />
        <Stat label="Controller" value={cluster?.controller == null ? "–" : `Node ${cluster.controller}`} />
        <Stat label="Topics" value={compact(cluster?.topics)} />
        <Stat label="Partitions" value={compact(cluster?.partitions)} />
        <Stat label="Under-replicated" value={compact(cluster?.underReplicated)} tone={(cluster?.underReplicated ?? 0) > 0 ? "warn" : undefined} />
        <Stat label="Without a leader" value={compact(cluster?.leaderless)} tone={(cluster?.leaderless ?? 0) > 0 ? "bad" : undefined} />
        <TransactionsStat />
      </div>
      <Findings cluster={cluster} />
      <Shortfalls cluster={cluster} />
      <Panel title="Nodes and replicas">
        <NodeMap live={live} now={now} />
      </Panel>
      <MoveList moves={cluster?.moves} />
      <div className="grid wide-left">
        <Panel
          title="Partitions"
          aside={
            <Tabs<Filter>
              label="Filter partitions"
              tabs={[["all", "All"], ["under-replicated", "Under-replicated"], ["leaderless", "No leader"]]}
              now={filter}
              go={(next) => setParameters({ partitions: next === "all" ? "" : next }, true)}
            />
          }
        >
          <Partitions state={filter === "all" ? undefined : filter} />
        </Panel>
        <Panel title="Cluster activity">
          <Events events={live.events} />
        </Panel>
      </div>
      <Figures />
    </>
  );
}
