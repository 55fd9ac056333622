"""Single Kafka requests that can be repeated, without the background traffic of a client library."""
import struct
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from typing import Self

from harness import batches, wire
from harness.cluster import wait
from harness.wire import Reader, Refused, text

PRODUCE, FETCH, OFFSET_COMMIT, JOIN_GROUP, HEARTBEAT, SYNC_GROUP, INIT_PRODUCER_ID = 0, 1, 8, 11, 12, 14, 22
# The name of the topic and of the group.
NAME = "costs"
# As for a service of the measure `crowd`.
PARTITIONS, REPLICAS, VALUE_BYTES = 6, 3, 300
EMPTY_FETCH_WAIT_MS = 10
TIMEOUT_MS, SESSION_TIMEOUT_MS = 8000, 300_000
# After a start, the nodes create their internal topics and write their journal files in advance.
SETTLE_SECONDS = 10


def require_success(request: str, error: int) -> None:
    if error:
        raise Refused(f"{request}: error {error}")


def sized(data: bytes) -> bytes:
    return struct.pack(">i", len(data)) + data


def one_topic(name: str, partitions: list[bytes]) -> bytes:
    """The array of topics of a request, from the entries of its partitions. Empty without partitions."""
    if not partitions:
        return struct.pack(">i", 0)
    return struct.pack(">i", 1) + text(name) + struct.pack(">i", len(partitions)) + b"".join(partitions)


def first_partition(response: Reader) -> Reader:
    """Skips to the entry of the only partition."""
    response.take("i"), response.text(), response.take("i")
    return response


class Producer:
    """An idempotent producer with acks=all."""

    def __init__(self, connection: wire.Connection, partition: int) -> None:
        self.connection, self.partition, self.sequence = connection, partition, 0
        _throttle, error, self.id, self.epoch = connection.call(INIT_PRODUCER_ID, 1, struct.pack(">hi", -1, TIMEOUT_MS)).take("ihqh")
        require_success("InitProducerId", error)

    def send(self) -> int:
        """Writes one record and returns its offset."""
        batch = batches.batch([(None, bytes(VALUE_BYTES))], producer=self.id, epoch=self.epoch, sequence=self.sequence)
        body = struct.pack(">hhi", -1, -1, TIMEOUT_MS) + one_topic(NAME, [struct.pack(">i", self.partition) + sized(batch)])
        _partition, error, offset = first_partition(self.connection.call(PRODUCE, 7, body)).take("ihq")
        require_success("Produce", error)
        self.sequence += 1
        return offset


class Consumer:
    """Fetches the partitions of one leader, in a fetch session if the broker grants one."""

    def __init__(self, connection: wire.Connection, offsets: dict[int, int]) -> None:
        self.connection, self.offsets = connection, offsets
        self.session = self.epoch = 0
        # The offsets that the broker's session holds.
        self.in_session: dict[int, int] = {}

    def fetch(self, wait_ms: int) -> int:
        """Returns the number of records."""
        changed = [struct.pack(">iiqqi", partition, -1, offset, -1, 1 << 20)
                   for partition, offset in self.offsets.items() if self.in_session.get(partition) != offset]
        body = struct.pack(">iiiibii", -1, wait_ms, 1, 50 << 20, 0, self.session, self.epoch) + one_topic(NAME, changed) + one_topic(NAME, [])
        response = self.connection.call(FETCH, 10, body)
        _throttle, error, self.session = response.take("ihi")
        require_success("Fetch", error)
        self.epoch, self.in_session = (self.epoch + 1, dict(self.offsets)) if self.session else (0, {})
        records = 0
        for _ in range(response.take("i")):
            response.text()
            for _ in range(response.take("i")):
                partition, error, *_ = response.take("ihqqq")
                require_success("Fetch", error)
                response.skip_array("qq")
                for batch in wire.headers(partition, response.take_bytes(response.take("i"))):
                    self.offsets[partition] = batch.last_offset + 1
                    records += batch.records
        return records


class Committer:
    """Commits offsets of a topic's first partition, over a connection to the group's coordinator. By default it is no member."""

    def __init__(self, connection: wire.Connection, topic: str, group: str, generation: int = -1, member: str = "") -> None:
        self.connection = connection
        self.topic = topic
        self.identity = text(group) + struct.pack(">i", generation) + text(member)
        self.offset = 0

    def commit(self) -> None:
        self.offset += 1
        response = self.connection.call(OFFSET_COMMIT, 5, self.identity + one_topic(self.topic, [struct.pack(">iq", 0, self.offset) + text("")]))
        response.take("i")
        require_success("OffsetCommit", first_partition(response).take("ih")[1])


class Member(Committer):
    """The only member of a group with the classic protocol."""

    def __init__(self, connection: wire.Connection) -> None:
        subscription = struct.pack(">hi", 0, 1) + text(NAME) + struct.pack(">i", -1)
        protocols = struct.pack(">i", 1) + text("range") + sized(subscription)
        body = text(NAME) + struct.pack(">ii", SESSION_TIMEOUT_MS, TIMEOUT_MS) + text("") + text("consumer") + protocols
        response = connection.call(JOIN_GROUP, 2, body)
        _throttle, error, generation = response.take("ihi")
        require_success("JoinGroup", error)
        _protocol, _leader, member = response.text(), response.text(), response.text()
        super().__init__(connection, NAME, NAME, generation, member)
        assignment = struct.pack(">h", 0) + one_topic(NAME, [struct.pack(">i", each) for each in range(PARTITIONS)]) + struct.pack(">i", -1)
        response = connection.call(SYNC_GROUP, 1, self.identity + struct.pack(">i", 1) + text(member) + sized(assignment))
        require_success("SyncGroup", response.take("ih")[1])

    def heartbeat(self) -> None:
        require_success("Heartbeat", self.connection.call(HEARTBEAT, 1, self.identity).take("ih")[1])


class Service:
    """Has a topic, a producer, a consumer and a group while the context is entered. It sends nothing by itself."""

    def __init__(self, bootstrap: str) -> None:
        self.cluster = wire.Cluster(bootstrap)
        self.stack = ExitStack()
        self.background = self.stack.enter_context(ThreadPoolExecutor(1))

    def __enter__(self) -> Self:
        self.cluster.create_topics([NAME], PARTITIONS, REPLICAS)
        wait("a topic with leaders, and a group coordinator", self.try_to_connect, 60, every=0.2)
        return self

    def __exit__(self, *_: object) -> None:
        self.stack.close()

    def try_to_connect(self) -> bool:
        def connect(address: wire.Address) -> wire.Connection:
            return self.stack.enter_context(closing(wire.Connection(*address)))

        with suppress(Refused):
            leaders = self.cluster.leaders(NAME)
            if len(leaders) == PARTITIONS:
                self.producer = Producer(connect(leaders[0]), 0)
                offsets = {partition: 0 for partition, address in leaders.items() if address == leaders[0]}
                self.consumer = Consumer(connect(leaders[0]), offsets | {0: self.producer.send() + 1})
                self.member = Member(connect(self.cluster.coordinator(NAME)))
                return True
        return False

    def operations(self) -> dict[str, Callable[[], object]]:
        """By their titles. Each returns when the brokers have responded."""
        return {"record": self.produce, "record, delivered": self.deliver, "empty fetch": self.fetch_nothing,
                "heartbeat": self.member.heartbeat, "commit": self.member.commit}

    def produce(self) -> None:
        """Writes a record that the consumer skips."""
        self.consumer.offsets[0] = self.producer.send() + 1

    def deliver(self) -> None:
        """Writes a record while a fetch waits for it."""
        fetched = self.background.submit(self.consumer.fetch, TIMEOUT_MS)
        self.producer.send()
        if fetched.result() != 1:
            raise RuntimeError(f"a waiting fetch returned {fetched.result()} records instead of one")

    def fetch_nothing(self) -> None:
        if records := self.consumer.fetch(EMPTY_FETCH_WAIT_MS):
            raise RuntimeError(f"a fetch at the log end offset returned {records} records")
