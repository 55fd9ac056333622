"""Validation of produced batches, and lookup of offsets by time."""
import time

from ..batches import batch
from ..side import Json, Side

# A time in 2023, in ms.
THEN = 1_700_000_000_000
A = (None, b"a")


def opened(side: Side, name: str = "topic", **configs: str | None) -> tuple[str, int]:
    topic = f"{side.prefix}{name}"
    side.create(topic, 1, 1, **configs)
    return topic, side.leader(topic)


def records(side: Side) -> None:
    note = side.note
    topic, port = opened(side)

    def produce(label: str, data: bytes, **other: int) -> None:
        note(label, side.produce(topic, data, port, **other))
    produce("three records", batch([A, A, (b"k", b"v")], THEN))
    produce("an idempotent batch", batch([A], THEN, producer=1000, epoch=0, sequence=0))
    produce("the same again", batch([A], THEN, producer=1000, epoch=0, sequence=0))
    produce("a gap", batch([A], THEN, producer=1000, epoch=0, sequence=5))
    produce("a new epoch in the middle", batch([A], THEN, producer=1000, epoch=1, sequence=3))
    produce("a new epoch", batch([A], THEN, producer=1000, epoch=1, sequence=0))
    produce("the old epoch", batch([A], THEN, producer=1000, epoch=0, sequence=1))
    produce("an unknown producer in the middle", batch([A], THEN, producer=2_000_000_000, epoch=3, sequence=7))
    produce("without a time", batch([A], -1))
    produce("the broker's kind of time", batch([A], THEN, attributes=8))
    produce("two batches", batch([A], THEN) + batch([A], THEN))
    produce("offsets that do not grow", batch([A, A], THEN, deltas=[0, 0]))
    produce("nothing", b"")
    produce("acks=2", batch([A], THEN), acks=2)
    produce("a missing partition", batch([A], THEN), partition=9)
    damaged = bytearray(batch([A], THEN))
    damaged[-2] ^= 1
    produce("a wrong checksum", bytes(damaged))
    note("a missing topic", side.produce(f"{topic}-missing", batch([A], THEN), port))

    stamped, port = opened(side, "stamped", message_timestamp_type="LogAppendTime")
    for label in ("the broker's time", "the same for a repeated batch"):
        answer = side.produce(stamped, batch([A, A], THEN, producer=5, epoch=0, sequence=0), port)
        note(label, {**answer, "logAppendTimeMs": answer["logAppendTimeMs"] > THEN})
    compacted, port = opened(side, "compacted", cleanup_policy="compact")
    note("a record without a key in a compacted topic", side.produce(compacted, batch([A, (b"k", b"v")], THEN), port))


def topic_rules(side: Side) -> None:
    """Settings that change or refuse a producer's batches."""
    now, hour = int(time.time() * 1000), 3_600_000
    limits = {"message_timestamp_before_max_ms": str(hour), "message_timestamp_after_max_ms": str(hour)}
    for kind in ("CreateTime", "LogAppendTime"):
        topic, port = opened(side, kind, message_timestamp_type=kind, **limits)
        for label, timestamp in {"now": now, "too old": now - 2 * hour, "too new": now + 2 * hour, "none": -1}.items():
            answer = side.produce(topic, batch([A, A], timestamp), port)
            side.note(f"{kind}: {label}", [answer["errorCode"], answer["recordErrors"]])
    for codec in ("producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"):
        topic, port = opened(side, codec, compression_type=codec)
        side.produce(topic, batch([(None, bytes(1000))] * 50), port)
        asked = {"partition": 0, "currentLeaderEpoch": -1, "fetchOffset": 0, "logStartOffset": -1, "partitionMaxBytes": 1 << 20}
        body = {"replicaId": -1, "maxWaitMs": 5000, "minBytes": 1, "maxBytes": 1 << 20, "isolationLevel": 0, "sessionId": 0,
                "sessionEpoch": -1, "topics": [{"topic": topic, "partitions": [asked]}], "forgottenTopicsData": []}
        size = side.ask("Fetch", 10, body, port=port)["responses"][0]["partitions"][0]["recordsSizeInBytes"]
        side.note(f"compressed with {codec}", 0 < size < 10_000)
    topic = f"{side.prefix}kept"
    if side.note("an empty cleanup policy", side.create(topic, cleanup_policy="")["errorCode"]) == 0:
        port = side.leader(topic)
        side.produce(topic, batch([A, A]), port)
        body = {"topics": [{"name": topic, "partitions": [{"partitionIndex": 0, "offset": 1}]}], "timeoutMs": 5000}
        side.note("a deletion under an empty policy", side.ask("DeleteRecords", 2, body, port=port))


def offset_at(side: Side, topic: str, port: int, timestamp: int, version: int = 7, isolation: int = 0) -> Json:
    partition = {"partitionIndex": 0, "currentLeaderEpoch": -1, "timestamp": timestamp}
    body = {"replicaId": -1, "isolationLevel": isolation, "topics": [{"name": topic, "partitions": [partition]}]}
    if version >= 10:
        body["timeoutMs"] = 5000
    answer = side.ask("ListOffsets", version, body, port=port)
    if not isinstance(answer, dict):
        return answer
    found = answer["topics"][0]["partitions"][0]
    # The first epoch of a partition is each broker's own.
    return {**found, "leaderEpoch": found["leaderEpoch"] >= 0}


def offsets_by_time(side: Side) -> None:
    topic, port = opened(side)
    named = {"latest": -1, "earliest": -2, "largest time": -3}
    for label, timestamp in {**named, "a time": 5}.items():
        side.note(f"an empty topic: {label}", offset_at(side, topic, port, timestamp))
    for step in range(3):
        side.produce(topic, batch([A, A], THEN + step), port)
    times = {"before all": 0, "in the middle": THEN + 1, "after all": THEN + 9}
    for label, timestamp in {**named, **times}.items():
        side.note(label, offset_at(side, topic, port, timestamp))
    side.note("earliest on the broker's disk", offset_at(side, topic, port, -4, 8))
    side.note("latest in tiered storage", offset_at(side, topic, port, -5, 9))
    side.note("latest, committed only", offset_at(side, topic, port, -1, isolation=1))
