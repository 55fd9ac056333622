// The definitions of the figures, which their tooltips show.

const BYTES = "averaged over 5 seconds. Compressed batches count with their compressed size, and replication is not included. Nodes of older releases do not report them";

export const MEANING = {
  writeRate: "The growth of the high watermarks in all protocols, averaged over 5 seconds",
  readRate: "The growth of the group's offsets, divided by the time between its commits",
  eventsOut: "The sum of the groups' read rates, including this gateway's ingest store. Work queues and consumers without a group are not included",
  bytesIn: `The record batches that the nodes receive from producers, ${BYTES}`,
  bytesOut: `The record batches that the nodes send to any reader, including this dashboard and the doctor's samples, ${BYTES}`,
  writeLatency: "The time from a node's reading of a produce request until its response. It includes neither the client's batching nor its network. Writes over HTTP count as gRPC",
  gatewayLatency: "The time for which this gateway's callers wait",
  backlog: "The lag of the slowest group in each partition. Work queues are not included",
  queuedJobs: "The unfinished jobs of all work queues",
  failedRequests: "This gateway's responses with the status 429 (over a limit) or 5xx",
  lag: "The records after the group's committed offsets that still exist",
  timeLag: "The age of the oldest unread record, by its timestamp",
  missed: "The records after the group's committed offsets that retention or a purge has deleted. It is an upper bound, which includes markers of transactions",
  dead: "The failed jobs that await a redrive. Without a dead-letter topic: the jobs that the current leaders have dropped",
  duplicates: "Only the receiving gateway counts the duplicates that the broker recognized, so gateways can show different numbers",
  records: "The offsets between the start and the end of the partitions. Compaction may have removed some of their records",
  onDisks: "The bytes of all replicas on the nodes that respond, without the bucket of a tiered topic",
  notResponding: "The node has refused a connection of this gateway, or has missed its deadline of 300 ms for two requests. The controller fences a node that is down a moment later",
} as const;
