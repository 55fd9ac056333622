"""Answers that differ from Apache Kafka's, by case and label, with the reason.

A difference needs one of these: our answer protects data or the node, programs rely on it since an earlier release, Kafka's answer is a
failure of its own, or a feature differs. A belief about what clients do with an answer is no reason.
"""

RELEASED = "Kafka refuses the request; earlier releases serve it, so programs may rely on that"
INTERNAL = "Kafka answers with an internal error"
LOG_START = "the refusal also names the log start, from which programs of earlier releases continue"


def at(fields: str, *edges: int | str) -> list[str]:
    """The labels of the case "edges" for fields, which are separated by commas."""
    return [f"{field}={edge}" for field in fields.split(", ") for edge in edges]


# Case, labels, reason.
_REASONS: list[tuple[str, list[str], str]] = [
    ("consumer group", ["an unknown member"],
     "after a move or a failover, running members meet a cluster without their group, and must join instead of failing"),
    ("consumer group", ["commit, version 8", "describe as a classic group"], RELEASED),
    ("consumer group", ["a future epoch"],
     "this node may be behind the one that gave the epoch, so the client looks for the coordinator again"),
    ("records", ["offsets that do not grow"], "two records would have the same offset"),
    ("records", ["the same again"], "Kafka reports the batch's newest timestamp as a time of the append, which the records do not have"),
    ("fetches", ["beyond the end", "a negative offset"], LOG_START),
    ("fetch sessions", ["beyond the end", "still beyond the end", "a missing partition"], LOG_START),
    ("deleted records", ["a fetch of a deleted record"], LOG_START),
    ("quotas", ["a share of the processor's time", "a rate of changes", "connections of an address"],
     "these quotas do not exist"),
    ("topic configurations", ["an unknown operation"], INTERNAL),
    ("listed configurations", ["dedup.key", "dedup.window.ms", "delivery.delay.max.ms", "flush"], "not in Kafka"),
    ("listed configurations", ["confluent.key.schema.validation", "confluent.key.subject.name.strategy",
                               "confluent.value.schema.validation", "confluent.value.subject.name.strategy"],
     "keys of the schema registry, which Apache Kafka lacks"),
    ("listed configurations", ["message.timestamp.after.max.ms"], "a limit of an hour would refuse records that earlier releases accept"),
    ("listed configurations", ["min.insync.replicas"], "Kafka's controller stores its default as a setting of all brokers"),
    ("listed configurations", ["flush.ms"], "has an effect with flush=interval only"),
    ("listed configurations", ["message.downconversion.enable", "message.format.version", "message.timestamp.difference.max.ms"],
     "Kafka 3 had them, and tools still set them"),
    ("group configurations", ["consumer.assignor.offload.enable=false"], "it tunes the threads of Kafka's coordinator"),

    ("edges", [*at("DescribeTopicPartitions cursor.partitionIndex", -1, -2),
               *at("ListOffsets topics, ListOffsets topics.partitions, DeleteTopics topics, AlterConfigs resources.configs, "
                   "IncrementalAlterConfigs resources, AlterClientQuotas entries", "twice"),
               *at("ListOffsets topics.partitions.currentLeaderEpoch, OffsetForLeaderEpoch topics.partitions.currentLeaderEpoch, "
                   "InitProducerId producerId, InitProducerId producerEpoch, WriteTxnMarkers markers.producerEpoch, "
                   "WriteTxnMarkers markers.coordinatorEpoch", -2),
               *at("ShareGroupHeartbeat memberEpoch", -1),
               *at("CreateTopics timeoutMs, CreatePartitions timeoutMs, DeleteTopics timeoutMs, ElectLeaders timeoutMs, "
                   "AlterPartitionReassignments timeoutMs, UpdateFeatures featureUpdates.upgradeType", 0, -1, -2)], RELEASED),
    ("edges", [*at("Fetch maxBytes, Fetch topics.partitions.partitionMaxBytes, Fetch isolationLevel, ListOffsets isolationLevel, "
                   "AlterShareGroupOffsets topics.partitions.partitionIndex, DescribeShareGroupOffsets groups.topics.partitions, "
                   "IncrementalAlterConfigs resources.configs.configOperation", -1, -2),
               *at("DescribeShareGroupOffsets groups.topics.partitions", "empty"),
               *at("WriteTxnMarkers markers.producerId, WriteTxnMarkers markers.producerEpoch", -1)], INTERNAL),
    ("edges", at("DescribeAcls resourceTypeFilter, DescribeAcls patternTypeFilter, DescribeAcls operation, DescribeAcls permissionType, "
                 "DeleteAcls filters.resourceTypeFilter, DeleteAcls filters.patternTypeFilter, DeleteAcls filters.operation, "
                 "DeleteAcls filters.permissionType, CreateAcls creations.resourceType, CreateAcls creations.resourcePatternType, "
                 "CreateAcls creations.operation, CreateAcls creations.permissionType", 0), "Kafka closes the connection without an answer"),
    ("edges", at("ShareGroupDescribe groupIds, DescribeShareGroupOffsets groups, DescribeTransactions transactionalIds", "twice"),
     "each name is answered once, or a small request could exhaust the node's memory"),
    ("edges", at("Produce topicData, Produce topicData.partitionData", "twice"), "Kafka drops the first batch without an error"),
    ("edges", at("Fetch topics, Fetch topics.partitions, WriteTxnMarkers markers, AlterShareGroupOffsets topics", "twice"),
     "entries may ask for different things, and each gets its answer, as in earlier releases"),
    ("edges", at("Fetch replicaId", 0), "both refuse; followers never use this listener, so our error is not one to retry"),
    ("edges", at("Fetch topics.partitions.currentLeaderEpoch, Fetch topics.partitions.lastFetchedEpoch, "
                 "OffsetForLeaderEpoch topics.partitions.currentLeaderEpoch, OffsetForLeaderEpoch topics.partitions.leaderEpoch", 0),
     "epochs begin at 1, so a consumer with epoch 0 has its position from another log"),
    ("edges", at("OffsetForLeaderEpoch topics.partitions.leaderEpoch", -2), "Kafka's answer would send a consumer back to the log start"),
    ("edges", at("ConsumerGroupHeartbeat memberEpoch", -1), "as for an unknown member in the case 'consumer group'"),
    ("edges", at("ConsumerGroupHeartbeat rebalanceTimeoutMs", -2), "the member would be removed whenever it must give up a partition"),
    ("edges", at("AlterShareGroupOffsets topics.partitions.startOffset", -1, -2), "a queue without a start offset would skip its backlog"),
    ("edges", at("ListTransactions durationFilter", 0), "only open transactions have a start time"),
    ("edges", at("CreateTopics topics.replicationFactor", -1), "topics have three replicas by default"),
    ("edges", at("AlterClientQuotas entries.entity", "twice"), "Kafka sets the quota for only one of the two names"),
]

DIFFERENCES: dict[tuple[str, str], str] = {(case, label): reason for case, labels, reason in _REASONS for label in labels}
