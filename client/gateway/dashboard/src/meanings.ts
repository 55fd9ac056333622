// The definitions of the figures, which their tooltips show.

const BYTES = "averaged over 5 seconds. Compressed batches count with their compressed size, and replication is not included. Nodes of older releases do not report this figure";

export const MEANING = {
  writeRate: "The records that are written with any protocol: the growth of the high watermarks, averaged over 5 seconds",
  readRate: "The growth of the group's offsets, divided by the time between its commits",
  eventsOut: "The sum of the groups' read rates, including this gateway's ingest store. Work queues and consumers without a group are not included",
  bytesIn: `The record batches that the nodes receive from producers, ${BYTES}`,
  bytesOut: `The record batches that the nodes send to any reader, including this dashboard and the doctor's samples, ${BYTES}`,
  writeLatency: "The time from a node's reading of a produce request until its response. It includes neither the client's batching nor its network. Writes over HTTP count as gRPC",
  gatewayLatency: "The time for which this gateway's callers wait",
  backlog: "For a partition: the lag of its slowest reader, which is a group or this gateway's ingest store. For a topic or the cluster: the sum of its partitions. Work queues are not included",
  queuedJobs: "The unfinished jobs of all work queues",
  failedRequests: "This gateway's responses with the status 429 (over a limit) or 5xx",
  lag: "The records after the group's committed offsets that still exist",
  timeLag: "The age of the oldest unread record, by its timestamp",
  missed: "The records after the group's committed offsets that retention or a purge has deleted. It is an upper bound, which includes markers of transactions",
  dead: "The failed jobs that await a redrive. Without a dead-letter topic: the jobs that the current leaders have dropped",
  duplicates: "The repeated events that the ingest pipeline has ignored. Only the receiving gateway counts those that the broker recognized, so gateways can show different numbers",
  records: "The offsets between the start and the end of the partitions. Compaction may have removed some of their records",
  onDisks: "The bytes of all replicas on the nodes that respond, without the bucket of a tiered topic",
  notResponding: "The node has refused a connection of this gateway, or has missed its deadline of 300 ms for two requests in a row. If the node is down, the controller fences it a moment later",
} as const;
