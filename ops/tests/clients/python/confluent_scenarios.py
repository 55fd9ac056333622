"""Checks of librdkafka's calls that the drivers' protocol lacks. Each gets the client's settings and an empty topic of 6 partitions."""
import time
from collections.abc import Callable
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic, OffsetSpec

Settings = dict[str, Any]
SECONDS = 90


def only(futures: dict[Any, Any]) -> Any:
    (future,) = futures.values()
    return future.result(SECONDS)


def refusal(futures: dict[Any, Any]) -> int | None:
    (future,) = futures.values()
    error = future.exception(SECONDS)
    return error and error.args[0].code()


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"waited {SECONDS} s for {what}"
        time.sleep(0.05)


def commit(member: Consumer, offsets: list[TopicPartition]) -> None:
    """Repeats a commit if a heartbeat has raised the member epoch meanwhile (KIP-848). librdkafka leaves that to its caller."""
    def is_committed() -> bool:
        try:
            member.commit(offsets=offsets, asynchronous=False)
        except KafkaException as error:
            if error.args[0].code() != KafkaError.STALE_MEMBER_EPOCH:
                raise
            return False
        return True
    until("a commit with the current member epoch", is_committed)


def produce(settings: Settings, topic: str) -> None:
    """Writes 100 records to each partition."""
    producer, places = Producer(settings), set()
    for number in range(600):
        producer.produce(topic, str(number), partition=number % 6, headers=[("kind", b"row")],
                         on_delivery=lambda error, record: error or places.add((record.partition(), record.offset())))
    producer.flush(SECONDS)
    assert len(places) == 600, f"{len(places)} of 600 records got an offset of their own"


def details(settings: Settings, topic: str) -> None:
    admin, reader = AdminClient(settings), Consumer(settings | {"group.id": topic, "enable.auto.commit": False})
    first = TopicPartition(topic, 0)
    produce(settings | {"acks": 1, "enable.idempotence": False}, topic)
    until("the high watermark", lambda: reader.get_watermark_offsets(first, SECONDS) == (0, 100))
    for spec in (OffsetSpec.earliest(), OffsetSpec.latest(), OffsetSpec.max_timestamp()):
        assert only(admin.list_offsets({first: spec})).offset >= 0, spec
    assert reader.offsets_for_times([TopicPartition(topic, 0, 1)], SECONDS)[0].offset == 0, "a time before all records"

    reader.commit(offsets=[TopicPartition(topic, 0, 7, metadata="a note")], asynchronous=False)
    noted, other = reader.committed([first, TopicPartition(topic, 1)], SECONDS)
    assert (noted.offset, noted.metadata) == (7, "a note") and other.offset < 0, (noted, other)
    reader.assign([TopicPartition(topic, 0, 5)])
    record = reader.poll(SECONDS)
    assert (record.offset(), record.headers()) == (5, [("kind", b"row")]), "a seek into a batch"
    only(admin.delete_records([TopicPartition(topic, 0, 10)]))
    assert reader.get_watermark_offsets(first, SECONDS)[0] == 10, "the log start after a deletion"
    reader.close()

    assert refusal(admin.create_topics([NewTopic(topic, 1, 1)])) == KafkaError.TOPIC_ALREADY_EXISTS, "a topic that exists"
    unknown = ConfigEntry("no.such.key", "1", incremental_operation=AlterConfigOpType.SET)
    change = ConfigResource("topic", topic, incremental_configs=[unknown])
    assert refusal(admin.incremental_alter_configs([change])) == KafkaError.INVALID_CONFIG, "an unknown key"
    assert only(admin.describe_configs([ConfigResource("topic", topic)]))["retention.ms"].value == "604800000", "a default"
    assert "node.id" in only(admin.describe_configs([ConfigResource("broker", "1")])), "a broker's configuration"
    only(admin.create_partitions([NewPartitions(topic, 8)]))
    until("8 partitions", lambda: len(admin.list_topics(topic, SECONDS).topics[topic].partitions) == 8)
    cluster = admin.describe_cluster().result(SECONDS)
    assert cluster.nodes and cluster.cluster_id, "the cluster's description"


class Group:
    """Members with the consumer protocol (KIP-848). They commit what they read, and must never lose a partition."""

    def __init__(self, settings: Settings, name: str, subscription: str) -> None:
        self.settings = {"group.id": name, "group.protocol": "consumer", "auto.offset.reset": "earliest",
                         "enable.auto.commit": False} | settings
        self.subscription = subscription
        self.members: list[Consumer] = []
        self.read: list[tuple[int, int]] = []
        self.lost: list[TopicPartition] = []

    def join(self, settings: Settings | None = None) -> Consumer:
        member = Consumer(self.settings | (settings or {}))
        member.subscribe([self.subscription], on_lost=lambda _, partitions: self.lost.extend(partitions))
        self.members.append(member)
        return member

    def leave(self, count: int) -> None:
        for _ in range(count):
            self.members.pop().close()
        assert not self.lost, f"lost {self.lost}"

    def settle(self, shares: list[int], records: int = 0) -> None:
        """Polls until the members own so many partitions, and have read so many different records."""
        def is_settled() -> bool:
            for member in self.members:
                if found := member.consume(1000, 0.05):
                    assert not any(record.error() for record in found), [record.error() for record in found]
                    self.read += [(record.partition(), record.offset()) for record in found]
                    ends = {record.partition(): record for record in found}
                    commit(member, [TopicPartition(r.topic(), p, r.offset() + 1) for p, r in ends.items()])
            return [len(member.assignment()) for member in self.members] == shares and len(set(self.read)) >= records
        until(f"{self.settings['group.id']} to own {shares} partitions and read {records} records", is_settled)


def membership(settings: Settings, topic: str) -> None:
    admin, group = AdminClient(settings), Group(settings, topic, topic)
    produce(settings, topic)
    first = group.join()
    group.settle([6], 600)
    group.join()
    group.join()
    group.settle([2, 2, 2])
    produce(settings, topic)
    group.settle([2, 2, 2], 1200)
    assert len(group.read) == 1200, f"{len(group.read)} of 1200 records were read"
    committed = first.committed([TopicPartition(topic, number) for number in range(6)], SECONDS)
    assert sum(place.offset for place in committed) == 1200, committed
    until("a stable group", lambda: only(admin.describe_consumer_groups([topic])).state.name == "STABLE")
    assert len(only(admin.describe_consumer_groups([topic])).members) == 3, "the described members"
    types = {each.group_id: each.type.name for each in admin.list_consumer_groups().result(SECONDS).valid}
    assert types[topic] == "CONSUMER", types
    group.leave(1)
    group.settle([3, 3])
    only(admin.create_partitions([NewPartitions(topic, 8)]))
    group.settle([4, 4])
    group.leave(2)

    # An empty group takes a member of the classic protocol, and migrates when one of the other joins.
    group.join({"group.protocol": "classic"})
    group.settle([8])
    group.join()
    group.settle([4, 4])
    group.leave(2)
    only(admin.delete_consumer_groups([topic]))

    static = Group(settings | {"auto.offset.reset": "latest"}, f"{topic}-static", topic)
    for name in ("one", "two"):
        static.join({"group.instance.id": name})
    static.settle([4, 4])
    before = [set(member.assignment()) for member in static.members]
    static.leave(1)
    static.join({"group.instance.id": "two"})
    static.settle([4, 4])
    assert [set(member.assignment()) for member in static.members] == before, "a static member returned to other partitions"
    static.leave(2)

    pattern = Group(settings, f"{topic}-pattern", f"^{topic}-.*")
    for name in "ab":
        only(admin.create_topics([NewTopic(f"{topic}-{name}", 1)]))
    pattern.join()
    pattern.settle([2])
    only(admin.create_topics([NewTopic(f"{topic}-c", 2)]))
    pattern.settle([4])
    pattern.leave(1)
