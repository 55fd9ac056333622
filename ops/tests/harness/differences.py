"""Answers that differ from Apache Kafka's, by case and label, with the reason."""

# Case, labels, reason.
_REASONS: list[tuple[str, list[str], str]] = [
    ("consumer group", ["an unknown member"],
     "UNKNOWN_MEMBER_ID lets the client join again"),
    ("consumer group", ["commit, version 8"],
     "a member may be one of an earlier release that the group does not mark as classic"),
    ("consumer group", ["a future epoch"],
     "this node may be behind the one that gave the epoch, so the client looks for the coordinator again"),
    ("consumer group", ["describe as a classic group"], "older tools see groups of the newer protocol as well"),
    ("records", ["a gap", "a new epoch in the middle", "the old epoch", "a record without a key in a compacted topic"],
     "no client uses the log start of a refusal"),
    ("records", ["offsets that do not grow"], "no current client writes them"),
    ("records", ["the same again"], "without a time, the producer reports each record's own"),
    ("fetches", ["beyond the end", "a negative offset"], "the refusal names the log start, where a client can continue"),
    ("fetch sessions", ["beyond the end", "still beyond the end", "a missing partition"],
     "the refusal names the log start, where a client can continue"),
    ("deleted records", ["a fetch of a deleted record"], "the refusal names the log start, where a client can continue"),
    ("quotas", ["a share of the processor's time", "a rate of changes", "connections of an address"],
     "these quotas do not exist"),
    ("topic configurations", ["an unknown operation"], "Kafka answers with an internal error"),
    ("listed configurations", ["dedup.key", "dedup.window.ms", "delivery.delay.max.ms", "flush"], "not in Kafka"),
    ("listed configurations", ["confluent.key.schema.validation", "confluent.key.subject.name.strategy",
                               "confluent.value.schema.validation", "confluent.value.subject.name.strategy"],
     "keys of the schema registry, which Apache Kafka lacks"),
    ("listed configurations", ["message.timestamp.after.max.ms"], "timestamps in the future are accepted"),
    ("listed configurations", ["min.insync.replicas"], "Kafka's controller stores its default as a setting of all brokers"),
    ("listed configurations", ["flush.ms"], "has an effect with flush=interval only"),
    ("listed configurations", ["message.downconversion.enable", "message.format.version", "message.timestamp.difference.max.ms"],
     "Kafka 3 had them, and tools still set them"),
]

DIFFERENCES: dict[tuple[str, str], str] = {(case, label): reason for case, labels, reason in _REASONS for label in labels}
