// Response types of the gateway. They are defined in node/gateway/src/live/documents.rs,
// ops/demo/src/report.rs and /openapi.json.

export interface ClusterNode {
  id: number;
  grpc: string;
  http: string;
  kafka: string;
  rack: string;
  state: "serving" | "fenced" | "draining";
  answers: boolean;
  silentSince?: number;
  error?: string;
  leads: number;
  replicas: number;
  cordoned: boolean;
  standby: boolean;
  slow?: string;
  version?: string;
  host?: string;
  disk?: NodeDisk;
}

export interface NodeDisk {
  path: string;
  health: string;
  freeBytes: number;
  /// 0 if unknown.
  totalBytes: number;
  reason: string;
}

/// A finding of `strandline cluster doctor`.
export interface Finding {
  urgency: string;
  kind: string;
  title: string;
  what: string;
  cure: string;
}

export interface Moves {
  count: number;
  bytesLeft?: number;
  listed: { topic: string; partition: number; from: number[]; to: number[]; copying: boolean; bytesLeft?: number }[];
}

export interface Cluster {
  clusterId: string;
  version: number;
  controller: number | null;
  nodes: ClusterNode[];
  topics: number;
  partitions: number;
  underReplicated: number;
  leaderless: number;
  reachable: boolean;
  /// Missing until the doctor has answered.
  findings?: Finding[];
  moreFindings?: number;
  moves?: Moves;
}

export type ClusterEvent = { t: number } & (
  | { kind: "node"; node: number; state: string }
  | { kind: "controller"; from: number | null; to: number | null }
  | { kind: "election"; topic: string; partition: number; from: number | null; to: number | null; epoch: number }
  | { kind: "isr"; topic: string; partition: number; isr: number[]; left: number[]; joined: number[] }
  | { kind: "topic"; topic: string; state: string }
  | { kind: "elections" | "isrs" | "topics"; more: number }
);

export interface Point {
  t: number;
  in: number;
  out: number;
  requests: number;
  errors: number;
  refused: number;
  httpIn: number;
  httpOut: number;
  produce?: [number, number, number];
  ingest?: [number, number, number];
  depth: number;
  lag: number;
}

export interface Queue {
  topic: string;
  partition: number;
  depth: number;
  slowest: string;
}

export interface GroupSummary {
  group: string;
  state: string;
  lag: number;
  partitions: number;
  rate: number;
  pending: boolean;
}

export interface Tick extends Point {
  deepest: Queue[];
  groups: GroupSummary[];
  groupCount: number;
  groupsPending: number;
  groupsLeftOut?: boolean;
}

export interface TopicSummary {
  name: string;
  partitions: number;
  replicationFactor: number;
  underReplicated: number;
  leaderless: number;
  end: number;
  rate: number;
  depth: number | null;
}

export interface PartitionRow {
  topic: string;
  partition: number;
  leader: number | null;
  leaderEpoch: number;
  replicas: number[];
  isr: number[];
  highWatermark: number | null;
  depth: number | null;
  slowest: string | null;
}

/// The schema with which a key or value was decoded.
export interface UsedSchema {
  id: number;
  /// Present if a header of the record names the schema.
  guid?: string;
  /// A Protobuf message other than the first of its file.
  message?: string;
}

export interface Group {
  group: string;
  state: string;
  generation: number;
  protocol: string;
  coordinator: number;
  members: {
    memberId: string;
    instanceId: string | null;
    clientId: string;
    clientHost: string;
    partitions: { topic: string; partition: number }[];
  }[];
}

export interface GroupLag {
  group: string;
  lag: number;
  partitions: {
    topic: string;
    partition: number;
    committed: number;
    highWatermark: number | null;
    lag: number | null;
    committedAt: number | null;
  }[];
}

export interface IngestEvent {
  id: string;
  status: "processed" | "rejected" | "failed";
  clientId: string | null;
  metric: string | null;
  amount: number | null;
  timestamp: string;
  receivedAt: string;
  reason?: string;
  attempts?: number;
  original?: unknown;
  /// The event was rejected, and has been resubmitted since.
  resubmitted?: true;
  /// Only operators get the position.
  topic?: string;
  partition?: number;
  offset?: number;
}

export interface IngestResult {
  index: number;
  id: string;
  status: string;
  isDuplicate: boolean | null;
  reason?: string;
  event?: IngestEvent;
}

export interface IngestAnswer {
  success: boolean;
  processed: number;
  failed: number;
  pending?: number;
  /** Says that different events of the request count as one. */
  hint?: string;
  results: IngestResult[];
  dryRun?: true;
  upload?: string;
  /// For a table: the column of each part of an event.
  columns?: Record<string, string | null>;
  sum?: number;
}

export interface Aggregation {
  clientId?: string;
  metric?: string;
  count: number;
  sum: number;
  mean: number | null;
  min: number | null;
  max: number | null;
}

export interface QuotaUsage {
  used: number;
  limit: number | null;
}

export interface IngestTenants {
  enabled: boolean;
  /// The tenant of the user's requests that name none.
  own: string;
  total: number;
  tenants: { name: string; counts: NonNullable<IngestStatus["counts"]>; perMinute: QuotaUsage; perDay: QuotaUsage }[];
  next?: string;
}

export interface IngestStatus {
  status: string;
  /// The tenant that `counts` are about; undefined if they are about all.
  tenant?: string;
  timeZone: string;
  archiveError?: string;
  store: { state: string; shared: boolean; error?: string };
  /// `null` if the store does not answer.
  counts: { processed: number; rejected: number; failed: number; duplicates: number; resent?: number } | null;
  lag: number | null;
}

export interface DemoGroup {
  group: string;
  phase: string;
  members: number;
  lag: number | null;
  perSecond: number;
  read: number;
  repeated: number;
  rebalances: number;
  errors: number;
  lastError?: string;
  work: DemoWork;
}

export type DemoWork =
  | { kind: "orders"; accounts: number; totalCents: number; most: { name: string; cents: number } | null }
  | { kind: "notifications"; aboveCents: number; sent: number; latest: { name: string; cents: number }[] }
  | {
      kind: "analytics";
      merchants: { name: string; count: number; cents: number; p50Cents: number; p99Cents: number }[];
      replays: number;
      partitionsVerified: number;
      partitionsMismatched: number;
    };

export interface DemoStatus {
  state: "stopped" | "starting" | "running" | "stopping" | "elsewhere";
  allowed: boolean;
  minRatePerMinute: number;
  maxRatePerMinute: number;
  elsewhere?: { by: string; ratePerMinute: number; startedAt: number; endsAt: number | null };
  here?: {
    ended?: "stopped" | "timeIsUp" | "lostItsPlace" | "broken";
    startedAt: number;
    endsAt?: number;
    ratePerMinute: number;
    written: {
      achievedPerMinute: number;
      acknowledged: number;
      failed: number;
      unknown: number;
      behind: number;
      shed: number;
      latencyMs?: [number, number, number];
      lastError?: string;
    };
    groups: DemoGroup[];
  };
}
