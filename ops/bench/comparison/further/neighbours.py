"""The clients that disturb the bystander of the measure `bystander`. Each runs in threads while its context is entered, and has
a bound on its load."""
import http.client
import json
import struct
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from typing import Self

from comparison.operations import INIT_PRODUCER_ID, PRODUCE, TIMEOUT_MS, one_topic, sized
from comparison.thin.connection import TIMEOUT_SECONDS, Connection
from comparison.thin.producers import NO_TRANSACTION, PRODUCE_VERSION, random_batch, receive_result, send_batch
from harness import batches, wire

# Nodes tell clients without a login apart by this id.
CLIENT_ID = "neighbour"
NO_ACKS = 0


class Neighbour:
    """Raises the error of a thread when its context ends, unless the end itself has caused it."""

    def __init__(self) -> None:
        self.stopped = threading.Event()
        self._stack = ExitStack()
        self._connections: list[Connection] = []
        self._threads: list[Future[None]] = []
        self._began = time.monotonic()

    def workers(self) -> Sequence[Callable[[], None]]:
        """The work of each thread."""
        raise NotImplementedError

    def await_effect(self) -> None:
        """Returns when the bystander may begin."""

    def describe(self, seconds: float) -> str:
        """The load that it has caused in this time."""
        raise NotImplementedError

    def load(self) -> str:
        return self.describe(time.monotonic() - self._began)

    def connect(self, address: wire.Address) -> Connection:
        connection = self._stack.enter_context(Connection(address, CLIENT_ID))
        # A node may keep a neighbour waiting for any time. The end of the context interrupts that wait.
        connection.wait_without_limit()
        self._connections.append(connection)
        return connection

    def __enter__(self) -> Self:
        workers = self.workers()
        pool = self._stack.enter_context(ThreadPoolExecutor(len(workers)))
        self._began = time.monotonic()
        self._threads = [pool.submit(worker) for worker in workers]
        return self

    def __exit__(self, *_: object) -> None:
        ended = [thread for thread in self._threads if thread.done()]
        self.stopped.set()
        for connection in self._connections:
            connection.interrupt()
        self._stack.close()
        for thread in ended:
            thread.result()


class Backfill(Neighbour):
    """Sends more than a node's `produce.inflight.max.bytes` to partition 0 with acks=all, and reads no response."""
    CONNECTIONS = 4
    BATCHES_PER_CONNECTION = 28
    BATCH_BYTES = 900_000
    # The longest that Strandline grants.
    TIMEOUT_MS = 120_000

    def __init__(self, leader: wire.Address, topic: str) -> None:
        super().__init__()
        self._leader = leader
        self._topic = topic
        self._batch = random_batch(1, self.BATCH_BYTES)
        self._sent = [0] * self.CONNECTIONS

    def workers(self) -> Sequence[Callable[[], None]]:
        return [partial(self._write, number, self.connect(self._leader)) for number in range(self.CONNECTIONS)]

    def _write(self, number: int, connection: Connection) -> None:
        for _ in range(self.BATCHES_PER_CONNECTION):
            send_batch(connection, self._topic, 0, self._batch, timeout_ms=self.TIMEOUT_MS)
            self._sent[number] += len(self._batch)

    def describe(self, seconds: float) -> str:
        return f"{sum(self._sent) / 1e6:.0f} MB"


class Flood(Neighbour):
    """Sends small requests with acks=0 to each leader, as fast as it reads them. A request has a batch for each of its partitions."""
    PARTITIONS_PER_NODE = 8
    # Larger batches may be synced in their segments, where one sync takes any number of bytes.
    BATCH_BYTES = 7000
    BYTES_PER_NODE_MAX = 6e9

    def __init__(self, leaders: dict[int, wire.Address], topic: str, gateway: wire.Address | None) -> None:
        """The metrics of the node at `gateway` show whether the flood does outrun the disk."""
        super().__init__()
        self._gateway = gateway
        self._leaders = leaders
        self._topic = topic
        self._sent = dict.fromkeys(leaders.values(), 0)

    def workers(self) -> Sequence[Callable[[], None]]:
        return [partial(self._write, leader, self.connect(leader)) for leader in self._sent]

    def _write(self, leader: wire.Address, connection: Connection) -> None:
        batch = sized(random_batch(1, self.BATCH_BYTES))
        entries = [struct.pack(">i", partition) + batch for partition, address in self._leaders.items() if address == leader]
        options = struct.pack(">hhi", NO_TRANSACTION, NO_ACKS, TIMEOUT_MS)
        topics = one_topic(self._topic, entries)
        while not self.stopped.is_set():
            if self._sent[leader] > self.BYTES_PER_NODE_MAX:
                raise RuntimeError(f"the flood ended early, at {self._sent[leader] / 1e9:.0f} GB for a node; choose fewer --seconds")
            connection.send(PRODUCE, PRODUCE_VERSION, options, topics)
            self._sent[leader] += len(topics)

    def describe(self, seconds: float) -> str:
        rate = f"{sum(self._sent.values()) / seconds / 1e6:.0f} MB/s"
        if not self._gateway:
            return rate
        return f"{rate}; {journal_backlog(self._gateway) / 2**20:.0f} MiB wait for a disk"


class ProducerChurn(Neighbour):
    """Makes a new idempotent producer for each record of partition 0. It does so at full speed until it has made `producers`, is
    refused, or `seconds` have passed. Then it goes on at the rate of an application with this mistake."""
    CONNECTIONS = 8
    AT_ONCE = 50
    PER_SECOND = 100

    def __init__(self, leader: wire.Address, topic: str, producers: int, seconds: float) -> None:
        super().__init__()
        self._leader = leader
        self._topic = topic
        self._producers = producers
        self._seconds = seconds
        self._is_paced = threading.Event()
        self._accepted = [0] * self.CONNECTIONS
        self._refused = [0] * self.CONNECTIONS

    def workers(self) -> Sequence[Callable[[], None]]:
        return [partial(self._churn, number, self.connect(self._leader)) for number in range(self.CONNECTIONS)]

    def await_effect(self) -> None:
        self._is_paced.wait(self._seconds)
        self._is_paced.set()

    def _churn(self, number: int, connection: Connection) -> None:
        while not self._is_paced.is_set():
            self._write(number, connection, self.AT_ONCE)
            if any(self._refused) or sum(self._accepted) >= self._producers:
                self._is_paced.set()
        while not self.stopped.wait(self.CONNECTIONS / self.PER_SECOND):
            self._write(number, connection, 1)

    def _write(self, number: int, connection: Connection, producers: int) -> None:
        refused = write_with_new_producers(connection, self._topic, producers)
        self._refused[number] += refused
        self._accepted[number] += producers - refused

    def describe(self, seconds: float) -> str:
        return f"{sum(self._accepted)} producers, and {sum(self._refused)} refused"


class KeylessPosts(Neighbour):
    """Posts records without a key to a compacted topic, which must refuse them."""
    CALLERS = 2
    PAUSE_SECONDS = 0.005

    def __init__(self, gateway: wire.Address, topic: str) -> None:
        super().__init__()
        self._gateway = gateway
        self._topic = topic
        self._posted = [0] * self.CALLERS

    def workers(self) -> Sequence[Callable[[], None]]:
        return [partial(self._post, number) for number in range(self.CALLERS)]

    def _post(self, number: int) -> None:
        with closing(http.client.HTTPConnection(*self._gateway, timeout=TIMEOUT_SECONDS)) as connection:
            while not self.stopped.wait(self.PAUSE_SECONDS):
                if post(connection, self._topic, {"value": "no key"}) == http.HTTPStatus.OK:
                    raise RuntimeError(f"topic {self._topic} has accepted a record without a key")
                self._posted[number] += 1

    def describe(self, seconds: float) -> str:
        return f"{sum(self._posted) / seconds:.0f} requests/s"


def write_with_new_producers(connection: Connection, topic: str, producers: int) -> int:
    """Makes idempotent producers, and writes the first record of each to partition 0. Returns the number of failures."""
    for _ in range(producers):
        connection.send(INIT_PRODUCER_ID, 1, struct.pack(">hi", -1, TIMEOUT_MS))
    identities = [connection.receive().numbers("ihqh") for _ in range(producers)]
    failures = 0
    for _throttle, error, producer, epoch in identities:
        if error:
            failures += 1
            continue
        send_batch(connection, topic, 0, batches.batch([(None, b"first")], producer=producer, epoch=epoch, sequence=0))
    while connection.in_flight:
        _partition, error = receive_result(connection)
        if error:
            failures += 1
    return failures


def journal_backlog(gateway: wire.Address) -> float:
    """The bytes that wait for the journal of a node of Strandline."""
    with closing(http.client.HTTPConnection(*gateway, timeout=TIMEOUT_SECONDS)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("strandline_journal_pending_bytes"))


def post(connection: http.client.HTTPConnection, topic: str, events: object) -> int:
    """Writes records over HTTP, and returns the status."""
    # A body of bytes travels in one packet with the headers.
    body = json.dumps(events).encode()
    connection.request("POST", f"/v1/topics/{topic}/records", body, {"content-type": "application/json"})
    response = connection.getresponse()
    response.read()
    return response.status
