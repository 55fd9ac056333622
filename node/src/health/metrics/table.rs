//! Names, labels and help texts of a node's metrics, in the order of `ops/docs/reference/metrics.md`.

use strandline_metrics::Metric;

macro_rules! table {
    ($($name:ident = $metric:expr;)*) => {
        $(pub(super) const $name: Metric = $metric;)*
        /// Every metric of a node.
        pub const METRICS: &[&Metric] = &[$(&$name),*];
    };
}

const fn counter(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
    Metric::counter(name, labels, help)
}

const fn gauge(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
    Metric::gauge(name, labels, help)
}

const fn histogram(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
    Metric::histogram(name, labels, help)
}

const TP: &[&str] = &["topic", "partition"];

table! {
    // Clients.
    REQUESTS = counter("strandline_requests_total", &["protocol", "request"],
        "Requests served. Produce and Fetch count each request on a connection or stream, the others each call");
    REQUEST_DURATION = histogram("strandline_request_duration_seconds", &["protocol", "request"],
        "Time from reading a produce or fetch request to its response; for a fetch this includes waiting for records");
    REQUEST_ERRORS = counter("strandline_request_errors_total", &["protocol", "error"],
        "Errors in responses, one per partition, by their name in the protocol");
    PRODUCED_RECORDS = counter("strandline_produced_records_total", &["protocol"],
        "Records acknowledged to producers");
    PRODUCED_BYTES = counter("strandline_produced_bytes_total", &["protocol"],
        "Bytes of record batches acknowledged to producers, as received (compressed)");
    FETCHED_RECORDS = counter("strandline_fetched_records_total", &["protocol"], "Records sent to consumers");
    FETCHED_BYTES = counter("strandline_fetched_bytes_total", &["protocol"],
        "Bytes of record batches sent to consumers");
    THROTTLED = counter("strandline_throttled_requests_total", &["protocol", "request"],
        "Requests whose client was throttled by a quota");
    THROTTLED_SECONDS = counter("strandline_throttled_seconds_total", &["protocol", "request"],
        "Time for which quotas throttled clients");
    CONNECTIONS = gauge("strandline_connections", &["listener"], "Open connections");
    CONNECTIONS_MAX = gauge("strandline_connections_max", &["listener"], "Maximum open connections");
    CONNECTIONS_UNSERVED = counter("strandline_connections_unserved_total", &["listener", "reason"],
        "Connections closed without service, by reason: refused (the maximum was reached), too_slow (no handshake in time), tls_failed (the TLS handshake failed, or the client expected the opposite), failed (the system could not accept them), limited (the client's address had too many)");
    CONNECTIONS_CLOSED = counter("strandline_connections_closed_total", &["listener", "reason"],
        "Connections of silent or slow clients that the node closed, by reason: idle (no request for connections.max.idle.ms), unread (nothing of a response was read for that time), crowded (no request yet while connections ran out), memory (nothing of a response was read while others waited for memory), login (no authentication in time), slow_request (a request did not arrive whole in time)");
    FETCH_MEMORY = gauge("strandline_fetch_in_flight_bytes", &[],
        "Bytes of records on their way to Kafka and SDK consumers");
    FETCH_MEMORY_MAX = gauge("strandline_fetch_in_flight_bytes_max", &[],
        "Memory for records on their way to Kafka and SDK consumers (their part of fetch.inflight.max.bytes)");
    FETCH_SHORTENED = counter("strandline_fetch_shortened_total", &[],
        "Fetch responses that got fewer batches because of fetch.inflight.max.bytes");
    FETCH_WAITING = gauge("strandline_fetch_memory_waiting_requests", &[], "Fetch requests that wait for memory");
    FETCH_WAITS = counter("strandline_fetch_memory_waits_total", &[], "Times that a fetch request waited for memory");
    FETCH_WAIT_SECONDS = counter("strandline_fetch_memory_wait_seconds_total", &[],
        "Time for which fetch requests waited for memory");

    // Topics.
    TOPIC_PRODUCED_RECORDS = counter("strandline_topic_produced_records_total", &["topic"],
        "Records from producers, appended while this node led the partition");
    TOPIC_PRODUCED_BYTES = counter("strandline_topic_produced_bytes_total", &["topic"],
        "Bytes of record batches from producers, appended while this node led the partition");
    TOPIC_FETCHED_RECORDS = counter("strandline_topic_fetched_records_total", &["topic"],
        "Records sent to consumers");
    TOPIC_FETCHED_BYTES = counter("strandline_topic_fetched_bytes_total", &["topic"],
        "Bytes of record batches sent to consumers");
    TOPIC_SIZE = gauge("strandline_topic_size_bytes", &["topic"], "Size of the topic's segments on this node");
    TOPIC_REPLICAS = gauge("strandline_topic_replicas", &["topic"],
        "Partitions of the topic with a replica on this node");

    // Partitions.
    REPLICAS = gauge("strandline_replicas", &[], "Partitions with a replica on this node");
    LED = gauge("strandline_leader_partitions", &[], "Partitions that this node leads");
    UNDER_REPLICATED = gauge("strandline_under_replicated_partitions", &[],
        "Partitions led by this node that have fewer replicas in sync than they should have, and those whose replica on this node is in sync but lacks records");
    UNSERVED = gauge("strandline_unserved_partitions", &[],
        "Partitions led by this node that it does not serve, because it is cut off, its disk is stalled, or the log cannot be opened or lacks records");
    NEEDING_ONE_RACK = gauge("strandline_rack_dependent_partitions", &[],
        "Partitions led by this node that would refuse writes after the loss of one rack, even if all other nodes ran");
    AT_MIN_ISR = gauge("strandline_at_min_isr_partitions", &[],
        "Partitions led by this node that lack an in-sync replica and refuse writes if they lose another");
    UNDER_MIN_ISR = gauge("strandline_under_min_isr_partitions", &[],
        "Partitions led by this node that refuse writes, because fewer replicas are in sync than min.insync.replicas, or the disk is full");
    OFFLINE = gauge("strandline_offline_partitions", &[],
        "Partitions without a leader in the whole cluster, according to the metadata of this node");
    UNOPENED = gauge("strandline_unopened_partitions", &[], "Partitions on this node whose log cannot be opened");
    DAMAGED = gauge("strandline_damaged_partitions", &[],
        "Replicas on this node that have lost the end of their log and wait for repair");
    DAMAGED_RANGES = gauge("strandline_damaged_ranges", &[],
        "Ranges of offsets that replicas on this node cannot read, including the lost ones");
    LOST_RANGES = gauge("strandline_lost_ranges", &[],
        "Damaged ranges on this node of which no other replica and no bucket has a copy");
    DAMAGE_FOUND = counter("strandline_damage_found_total", &[],
        "Times that damage was found in a log, by a read, the background check or at startup");
    DAMAGE_REPAIRED = counter("strandline_damage_repaired_total", &[],
        "Times that damaged records were replaced by a good copy, or removed to be fetched again");
    ROLES_BEGUN = counter("strandline_roles_begun_total", &["role"],
        "Times that this node became leader or follower of a partition; a step shows elections");
    FOLLOWER_LAG = gauge("strandline_follower_lag_records", &["follower"],
        "Records that a follower has not yet stored durably, for all partitions led by this node");
    FOLLOWER_LAG_MAX = gauge("strandline_follower_lag_max_records", &[],
        "Records that the slowest follower of any partition led by this node has not yet stored durably");
    PARTITION_SIZE = gauge("strandline_partition_size_bytes", TP, "Size of the replica's segments");
    PARTITION_LOG_START = gauge("strandline_partition_log_start_offset", TP,
        "Log start offset: the first offset kept");
    PARTITION_HIGH_WATERMARK = gauge("strandline_partition_high_watermark", TP,
        "High watermark known to this replica: consumers can read the records below it");
    PARTITION_LOG_END = gauge("strandline_partition_log_end_offset", TP,
        "Log end offset: the next offset to be written");
    PARTITION_LEADS = gauge("strandline_partition_is_leader", TP, "1 if this node leads the partition");
    PARTITION_LEADER_EPOCH = gauge("strandline_partition_leader_epoch", TP,
        "Leader epoch that the replica follows or leads in");
    PARTITION_ISR = gauge("strandline_partition_isr_replicas", TP, "In-sync replicas, reported by the leader");
    PARTITION_FOLLOWER_LAG = gauge("strandline_partition_follower_lag_records", TP,
        "Records that the slowest follower has not yet stored durably, reported by the leader");
    PARTITION_STABLE_LAG = gauge("strandline_partition_stable_lag_records", TP,
        "Records below the high watermark that wait behind an undecided transaction, reported by the leader");

    // Groups.
    GROUP_LAG = gauge("strandline_group_lag_records", &["group", "topic"],
        "Records between the group's committed offsets and the end of the partitions led by this node, without deleted ones; sum over all nodes for the group's lag");
    GROUP_TIME_LAG = gauge("strandline_group_lag_seconds", &["group", "topic"],
        "Age of the oldest record that the group has not read in the partitions led by this node; take the \
        maximum over all nodes for the group's time lag");
    GROUP_MISSED = gauge("strandline_group_missed_records", &["group", "topic"],
        "Upper bound of the deleted records after the group's committed offsets in the partitions led by this \
        node, which includes markers of transactions; 0 again once the group commits later offsets");
    GROUP_MEMBERS = gauge("strandline_group_members", &["group"], "Members of a group that this node coordinates");

    // Queues.
    QUEUE_RECORDS = gauge("strandline_queue_records", &["group", "topic", "state"],
        "Unfinished records of a share group in the partitions led by this node, by state: available, \
        locked, backoff, delayed, or dead (the dead letter is not written yet)");
    QUEUE_DEAD_JOBS = gauge("strandline_queue_dead_jobs", &["group"],
        "Jobs that a share group has given up on and that no redrive has sent again, in the partitions led by \
        this node; sum over all nodes for the group's figure");
    QUEUE_OLDEST = gauge("strandline_queue_oldest_seconds", &["group", "topic"],
        "Age of the first unfinished record, from its timestamp or its delivery time; the maximum of the \
        partitions led by this node");
    QUEUE_BLOCKED = gauge("strandline_queue_blocked_partitions", &["group", "topic"],
        "Partitions led by this node that deliver nothing, because too many records are unfinished");
    QUEUE_LETTERS = gauge("strandline_queue_letters_failing_partitions", &["group", "topic"],
        "Partitions led by this node whose dead letters cannot be written");
    QUEUE_EVENTS = counter("strandline_queue_events_total", &["group", "topic", "partition", "event"],
        "Records since this node began to lead the partition, by event: delivered, accepted, released, \
        expired (the lock ran out), dead, or removed (deleted from the log while unfinished)");

    // Transactions.
    TRANSACTIONS = gauge("strandline_transactions", &["state"],
        "Transactional ids by state, according to the metadata of this node: open (a transaction is open), closing (its markers are not confirmed) or idle");
    TRANSACTIONS_BYTES = gauge("strandline_transactions_memory_bytes", &[],
        "Approximate memory used for transactional ids and their transactions");
    TRANSACTIONS_BYTES_MAX = gauge("strandline_transactions_memory_max_bytes", &[],
        "Limit of the memory for transactional ids and their transactions (transaction.max.bytes)");
    TRANSACTIONAL_IDS_DROPPED = counter("strandline_transactions_dropped_ids_total", &[],
        "Unused transactional ids that the cluster dropped before they expired, because of transaction.max.bytes");
    TRANSACTIONS_OLDEST = gauge("strandline_transactions_oldest_seconds", &[],
        "Age of the oldest open transaction of the cluster");
    TRANSACTIONS_OVERDUE = gauge("strandline_transactions_overdue_seconds", &[],
        "Longest time for which an open transaction of the cluster has been past its timeout");
    TRANSACTIONS_ENDED = counter("strandline_transactions_ended_total", &["outcome", "reason"],
        "Transactions ended through this node, by outcome (committed or aborted) and reason: client, timeout, fence or operator");
    TRANSACTIONS_END = histogram("strandline_transactions_end_seconds", &[],
        "Time to agree on the outcome of a transaction");
    TRANSACTION_MARKERS = counter("strandline_transactions_markers_total", &[],
        "Markers written while this node led the partition");
    TRANSACTIONS_SWEPT = counter("strandline_transactions_swept_total", &[],
        "Markers written for transactions that were open in a log but not in the metadata, as after an unclean election");

    // Links to other clusters.
    LINK_PARTITIONS = gauge("strandline_link_partitions", &["link", "state"],
        "Partitions of a link that are led by this node, by state: copying, closing, open, returning or stopped");
    LINK_LAG_RECORDS = gauge("strandline_link_lag_records", &["link"],
        "Offsets that the copy lacks, as last seen, in the partitions led by this node");
    LINK_LAG_SECONDS = gauge("strandline_link_lag_seconds", &["link"],
        "The copy is known to have all records older than this, in the partitions led by this node; take the maximum over the nodes. It grows while the other cluster is unreachable");
    LINK_UNMEASURED = gauge("strandline_link_unmeasured_partitions", &["link"],
        "Partitions led by this node whose lag in seconds is not known yet");
    LINK_PROBLEMS = gauge("strandline_link_problems", &["link"],
        "Problems of a link that this node sees, such as an unreachable broker or a missing permission");
    LINK_BYTES = counter("strandline_link_bytes_total", &["link", "direction"],
        "Bytes of record batches copied from the other cluster (in) and back to it (out)");
    LINK_CUT = counter("strandline_link_cut_records_total", &["link"],
        "Offsets cut from logs here because the other cluster does not have them, including markers and aborted records");
    LINK_MISSED = counter("strandline_link_missed_records_total", &["link"],
        "Offsets deleted before they were copied, in either direction, including those without a record");
    LINK_STRAYS = counter("strandline_link_stray_writes_total", &["link"],
        "Records that others wrote to the old cluster after the cutover");

    // The node and its view of the cluster.
    NODE_INFO = gauge("strandline_node_info", &["node"], "Always 1; the label is the id of this node");
    REGISTERED = gauge("strandline_node_registered", &[], "1 once this process has registered with its cluster");
    NODE_SLOW = gauge("strandline_node_slow", &["cause"],
        "1 while this node is marked as slow because of its pauses, disk, network or replication");
    NODE_OVERLOADED = gauge("strandline_node_overloaded", &[],
        "1 while this node's load delays writes, and would do so on another node too");
    NODE_CUT_OFF = gauge("strandline_node_cut_off", &[], "1 while this node is cut off from the cluster and refuses writes");
    KAFKA_LISTENER_MISSING = gauge("strandline_kafka_listener_missing", &[],
        "1 if this node is in service without a Kafka listener, although another node has one");
    ADDRESS_SHARED = gauge("strandline_advertised_address_shared", &[],
        "1 if this node advertises a gRPC or Kafka address that another node in service advertises too");
    RACKS = gauge("strandline_racks", &[], "Racks of the nodes that have not been replaced");
    PROBLEMS = gauge("strandline_problems", &[],
        "Lasting problems that this node reports; `strandline cluster doctor` shows them with what to do");
    OPEN_TO_STRANGERS = gauge("strandline_open_to_strangers", &[],
        "1 if other machines can use this node without authentication or a client certificate");
    CERTIFICATE_EXPIRES = gauge("strandline_certificate_expiry_timestamp_seconds", &["listener"],
        "Time at which the listener's certificate expires, as seconds since 1970");
    CLOCK_AHEAD = gauge("strandline_clock_ahead_seconds", &[],
        "Lead of this node's clock over the time that most brokers agree on; negative if it is behind");
    CLOCK_TRUSTED = gauge("strandline_clock_trusted", &[],
        "1 while this node's clock agrees with those of most brokers. While it is 0, retention deletes nothing by age");
    BROKERS = gauge("strandline_brokers", &["state"],
        "Nodes of the cluster that are `active`, `fenced` or `replaced`, according to the metadata of this node");
    NODE_STATE = gauge("strandline_node_state", &["node", "state"],
        "Always 1; the labels are a registered node and its state, such as `up`, `awaited` or `replaced`");
    MOVING = gauge("strandline_moving_partitions", &[],
        "Partitions in the whole cluster whose replicas are being moved, according to the metadata of this node");
    METADATA_VERSION = gauge("strandline_metadata_version", &[], "Metadata version that the cluster uses");
    RAFT_TERM = gauge("strandline_raft_term", &[], "Raft term of the metadata");
    RAFT_IS_LEADER = gauge("strandline_raft_is_leader", &[], "1 if this node is the metadata leader");
    RAFT_HAS_LEADER = gauge("strandline_raft_has_leader", &[], "1 while this node knows a metadata leader");
    RAFT_VOTERS = gauge("strandline_raft_voters", &[], "Nodes that vote on the metadata");
    RAFT_NEEDS_ONE_RACK = gauge("strandline_raft_rack_dependent", &[],
        "1 if the metadata would lose its majority with one rack, even if all other voters ran");
    RAFT_SPARE_VOTERS = gauge("strandline_raft_spare_voters", &[],
        "Voters that may still fail before the metadata loses its majority, according to the metadata of this node");
    RAFT_LAST_INDEX = gauge("strandline_raft_last_index", &[], "Index of the last entry in this node's metadata log");
    RAFT_COMMITTED_INDEX = gauge("strandline_raft_committed_index", &[],
        "Index of the last entry that this node knows to be committed");
    RAFT_APPLIED_INDEX = gauge("strandline_raft_applied_index", &[], "Index of the last entry applied on this node");
    RAFT_SNAPSHOT_INDEX = gauge("strandline_raft_snapshot_index", &[],
        "Index of the last entry in the newest snapshot; 0 without one");
    RAFT_LOG_BYTES = gauge("strandline_raft_log_bytes", &[], "Size of the metadata log");

    // Schema registry.
    REGISTRY_SCHEMAS = gauge("strandline_registry_schemas", &[],
        "Schemas in all contexts, according to the metadata of this node");
    REGISTRY_SUBJECTS = gauge("strandline_registry_subjects", &[],
        "Subjects with a version, a setting or a mode, according to the metadata of this node");
    REGISTRY_BYTES = gauge("strandline_registry_bytes", &[], "Approximate memory used for schemas and subjects");
    REGISTRY_BYTES_MAX = gauge("strandline_registry_max_bytes", &[],
        "Memory at which this node refuses new versions (registry.max.bytes)");
    REGISTRY_REGISTRATIONS = counter("strandline_registry_registrations_total", &["outcome"],
        "Registrations of new versions at this node, by outcome: created or incompatible");
    REGISTRY_INDEX_READS = counter("strandline_registry_index_reads_total", &[],
        "Times that this node asked a majority whether it has the latest schemas");

    // Storage.
    FREE_BYTES = gauge("strandline_storage_free_bytes", &[], "Free space on the file system of the data directory");
    DISK_HEALTH = gauge("strandline_disk_health", &["health"],
        "1 for the present health of the disk: healthy, nearly_full, full, slow or stalled");
    RESERVED_BYTES = gauge("strandline_storage_reserved_bytes", &[],
        "Free space below which the node refuses new records (disk.reserved.bytes)");
    LOG_BYTES = gauge("strandline_storage_log_bytes", &[], "Size of all segments");
    ORPHANED_BYTES = gauge("strandline_storage_orphaned_bytes", &[],
        "Size of the files that were set aside in the directory orphaned");
    TAIL_CACHE_BYTES = gauge("strandline_storage_tail_cache_bytes", &[],
        "Memory used for the newest records (tail.cache.bytes)");
    JOURNAL_PENDING_BYTES = gauge("strandline_journal_pending_bytes", &[], "Bytes appended but not yet durable");
    JOURNAL_FILES = gauge("strandline_journal_files", &[], "Journal files that recovery after a crash would read");
    JOURNAL_FILES_MAX = gauge("strandline_journal_files_max", &[], "Maximum journal files (journal.files.max)");
    JOURNAL_FLUSH = histogram("strandline_journal_flush_duration_seconds", &[],
        "Time to write and sync (fdatasync) one group of records to the journal");
    JOURNAL_FLUSH_BYTES = histogram("strandline_journal_flush_bytes", &[], "Bytes per journal flush");
    JOURNAL_ENTRIES = counter("strandline_journal_entries_total", &[], "Entries flushed to the journal");
    SCRUB_AGE = gauge("strandline_scrub_age_seconds", &[],
        "Time since the scrub last completed a round over all files, or began its first");
    DEDUP_KEYS = gauge("strandline_dedup_keys", &[], "Idempotency keys in memory");
    DEDUP_BYTES = gauge("strandline_dedup_memory_bytes", &[], "Memory used for idempotency keys");
    DEDUP_FORGOTTEN = counter("strandline_dedup_keys_forgotten_total", &[],
        "Idempotency keys forgotten before their window ended, because there were more than dedup.max.keys");
    PRODUCERS_FORGOTTEN = counter("strandline_producers_forgotten_total", &[],
        "Idempotent producers that a partition forgot before they expired, because it had 50000");
    PRODUCERS_REFUSED = counter("strandline_producers_refused_total", &[],
        "Batches of new idempotent producers that were refused, because the partition had no room for their owner");
    COMPACTION_PASSES = counter("strandline_compaction_passes_total", &["outcome"],
        "Compaction passes over a partition, by outcome");
    COMPACTION_READ = counter("strandline_compaction_read_bytes_total", &[], "Bytes read by compaction");
    COMPACTION_WRITTEN = counter("strandline_compaction_written_bytes_total", &[], "Bytes written by compaction");
    COMPACTION_REMOVED = counter("strandline_compaction_removed_records_total", &[], "Records removed by compaction");
    COMPACTION_LAST_PASS = gauge("strandline_compaction_last_pass_timestamp_seconds", &[],
        "Time at which the last compaction pass ended");

    // Tiered storage.
    TIER_BYTES = gauge("strandline_tier_remote_bytes", &[],
        "Size in the bucket of the partitions that this node leads");
    TIER_TOPIC_BYTES = gauge("strandline_tier_topic_remote_bytes", &["topic"],
        "Size in the bucket of the topic's partitions that this node leads");
    TIER_BACKLOG = gauge("strandline_tier_backlog_bytes", &[], "Bytes that this node has yet to upload");
    TIER_BACKLOG_AGE = gauge("strandline_tier_backlog_age_seconds", &[],
        "Longest time for which a partition has been behind with its uploads under this leader");
    TIER_FAILING = gauge("strandline_tier_failing_partitions", &[], "Partitions whose uploads fail");
    TIER_DAMAGED = gauge("strandline_tier_damaged_partitions", &[],
        "Partitions that this node leads and of which the bucket lacks records");
    TIER_PENDING_DELETIONS = gauge("strandline_tier_pending_deletions", &[],
        "Formerly tiered topics whose objects are not deleted yet, according to the metadata of this node");
    TIER_CACHE = gauge("strandline_tier_cache_bytes", &[],
        "Memory used for reads from the bucket (remote.log.cache.bytes)");
    TIER_SERVED = counter("strandline_tier_served_bytes_total", &[], "Bytes of remote records given to readers");
    TIER_FAILED_LOADS = counter("strandline_tier_failed_loads_total", &[],
        "Loads for readers that failed because an object was unreachable, missing or damaged");
    BUCKET_REQUESTS = counter("strandline_bucket_requests_total", &["operation"],
        "Requests to the bucket, by operation: put, get, list or delete");
    BUCKET_ERRORS = counter("strandline_bucket_errors_total", &["operation"], "Failed requests to the bucket");
    BUCKET_WRITTEN = counter("strandline_bucket_written_bytes_total", &[], "Bytes written to the bucket");
    BUCKET_READ = counter("strandline_bucket_read_bytes_total", &[], "Bytes read from the bucket");

    // The metrics themselves.
    OMITTED = gauge("strandline_metrics_omitted", &["kind"],
        "Topics, partitions, groups and partitions of queues without their own series, because there are \
        more than http.metrics.max.partitions");
}
