"""Fetches: sessions, limits, leader epochs, and offsets that do not exist."""
from ..batches import batch
from ..side import NO_TOPIC, Json, Side
from .records import THEN, A

PARTITIONS = 3


class Reader:
    """Fetches from the broker that leads all partitions of a topic."""

    def __init__(self, side: Side) -> None:
        self.side, self.topic = side, f"{side.prefix}topic"
        one = [{"partitionIndex": partition, "brokerIds": [1]} for partition in range(PARTITIONS)]
        topic = {"name": self.topic, "numPartitions": -1, "replicationFactor": -1, "assignments": one, "configs": []}
        side.ask("CreateTopics", 7, {"topics": [topic], "timeoutMs": 5000, "validateOnly": False})
        (self.port,) = {side.leader(self.topic, partition) for partition in range(PARTITIONS)}
        self.id = side.named(side.topic_id(self.topic))
        for partition in range(PARTITIONS):
            side.produce(self.topic, batch([A] * 5, THEN), self.port, partition)

    def epoch(self) -> int:
        return self.side.metadata(self.topic)["topics"][0]["partitions"][0]["leaderEpoch"]

    def fetch(self, *places: tuple[int, int], topic: str | None = None, version: int = 12, session: int = 0, at: int = -1,
              forgotten: list[int] | None = None, max_bytes: int = 1 << 20, partition_bytes: int = 1 << 20, leader: int = -1,
              last: int = -1, isolation: int = 0) -> Json:
        """`places` are pairs of partition and offset; `session` and `at` are the fetch session and its epoch."""
        named = "topicId" if version >= 13 else "topic"
        asked = topic or (self.id if version >= 13 else self.topic)
        partitions = [{"partition": partition, "currentLeaderEpoch": leader, "fetchOffset": offset, "lastFetchedEpoch": last,
                       "logStartOffset": -1, "partitionMaxBytes": partition_bytes} for partition, offset in places]
        body = {"replicaId": -1, "maxWaitMs": 300, "minBytes": 1, "maxBytes": max_bytes, "isolationLevel": isolation,
                "sessionId": session, "sessionEpoch": at, "rackId": "",
                "topics": [{named: asked, "partitions": partitions}] if partitions else [],
                "forgottenTopicsData": [{named: asked, "partitions": forgotten}] if forgotten else []}
        answer = self.side.ask("Fetch", version, body, port=self.port)
        if not isinstance(answer, dict):
            return answer
        fields = ("partitionIndex", "errorCode", "highWatermark", "lastStableOffset", "logStartOffset", "recordsSizeInBytes",
                  "divergingEpoch")
        found = [{field: each.get(field) for field in fields} for topic in answer["responses"] for each in topic["partitions"]]
        return {"session": answer["sessionId"], "error": answer["errorCode"], "partitions": found}


def fetches(side: Side) -> None:
    note, reader = side.note, Reader(side)
    fetch, epoch = reader.fetch, reader.epoch()
    note("two partitions", fetch((0, 0), (1, 0)))
    note("from the middle of a batch", fetch((0, 3)))
    note("at least one batch, however small the limit", fetch((0, 0), (1, 0), max_bytes=10))
    note("a small limit for each partition", fetch((0, 0), (1, 0), partition_bytes=10))
    note("beyond the end", fetch((0, 99)))
    note("a negative offset", fetch((0, -1)))
    note("a missing partition", fetch((7, 0)))
    note("a missing topic", fetch((0, 0), topic="missing"))
    note("an unknown topic id", fetch((0, 0), topic=NO_TOPIC[:-1] + "g", version=13))
    note("no topic id", fetch((0, 0), topic=NO_TOPIC, version=13))
    note("committed records only", fetch((0, 0), isolation=1))
    note("the current epoch", fetch((0, 0), leader=epoch))
    note("a future epoch", fetch((0, 0), leader=epoch + 5))


def fetch_sessions(side: Side) -> None:
    note, reader = side.note, Reader(side)
    first = reader.fetch((0, 0), (1, 0), (2, 5), at=0)
    session = first["session"]

    def step(label: str, at: int, *places: tuple[int, int], **other: Json) -> None:
        answer = reader.fetch(*places, session=session, at=at, **other)
        note(label, {**answer, "session": answer["session"] == session} if isinstance(answer, dict) else answer)
    note("the first fetch", {**first, "session": session > 0})
    step("everything was read", 1, (0, 5), (1, 5))
    side.produce(reader.topic, batch([A], THEN), reader.port, 1)
    step("one new record", 2)
    step("the same epoch again", 2)
    step("the next one", 3)
    step("a partition is forgotten", 4, forgotten=[1])
    step("beyond the end", 5, (0, 99))
    step("still beyond the end", 6)
    step("a missing partition", 7, (7, 0))
    step("the end of the session", -1)
    step("after its end", 8)
    note("an unknown session", reader.fetch(session=12345, at=3)["error"])


def deleted_records(side: Side) -> None:
    note, reader = side.note, Reader(side)

    def delete(offset: int, partition: int = 0) -> Json:
        topics = [{"name": reader.topic, "partitions": [{"partitionIndex": partition, "offset": offset}]}]
        answer = side.ask("DeleteRecords", 2, {"topics": topics, "timeoutMs": 3000}, port=reader.port)
        return answer["topics"][0]["partitions"][0]
    note("before 3", delete(3))
    note("before 1, which is deleted", delete(1))
    note("beyond the end", delete(99))
    note("a missing partition", delete(1, 9))
    note("a fetch of a deleted record", reader.fetch((0, 1)))
    note("a fetch of the first one that is left", reader.fetch((0, 3)))
    note("everything", delete(-1))
    note("a fetch at the end", reader.fetch((0, 5)))
