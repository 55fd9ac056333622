"""Producers with acks=all: large batches at full speed, and single records at a fixed rate."""
import itertools
import os
import select
import struct
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from comparison.operations import PRODUCE, one_topic, require_success
from comparison.thin.connection import TIMEOUT_SECONDS, Connection
from harness import batches, wire

PRODUCE_VERSION = 7
NO_TRANSACTION = -1
ACKS_ALL = -1
BULK_RECORD_BYTES = 1024
# Two batches nearly fill a fetch of 1 MiB. Kafka fills the rest with a part of the next batch, which would count as its cost.
RECORDS_PER_BATCH = 507
# For each partition.
BATCHES_IN_FLIGHT = 4
# Kafka serves one request of a connection at a time. With few connections, single records would mostly wait for each other.
CONNECTIONS_PER_LEADER = 16
# A node lets clients take turns, and tells them apart by their ids.
PACED_CLIENT_ID = "thin-paced"


def never() -> bool:
    return False


class BulkProducer:
    """Writes as fast as the brokers acknowledge, with a connection and a thread for each partition."""

    def __init__(self, bootstrap: str, topic: str) -> None:
        self._topic = topic
        self._leaders = wire.Cluster(bootstrap).leaders(topic)
        self._batch = random_batch(RECORDS_PER_BATCH, BULK_RECORD_BYTES)

    def run(self, seconds: float, is_done: Callable[[], bool] = never) -> int:
        """Writes until the time is over or `is_done`. Returns the number of records, once all are acknowledged."""
        until = time.monotonic() + seconds
        with ThreadPoolExecutor(len(self._leaders)) as pool:
            writers = [pool.submit(self._write, partition, until, is_done) for partition in self._leaders]
        return sum(writer.result() for writer in writers)

    def _write(self, partition: int, until: float, is_done: Callable[[], bool]) -> int:
        records = 0
        with Connection(self._leaders[partition]) as connection:
            while time.monotonic() < until and not is_done():
                send_batch(connection, self._topic, partition, self._batch)
                records += RECORDS_PER_BATCH
                if connection.in_flight == BATCHES_IN_FLIGHT:
                    receive_acknowledgement(connection)
            while connection.in_flight:
                receive_acknowledgement(connection)
        return records


class PacedProducer:
    """Writes `rate` single records a second to all partitions in turn, whether or not earlier ones are acknowledged."""

    def __init__(self, bootstrap: str, topic: str, record_bytes: int, rate: int) -> None:
        self._topic = topic
        self._leaders = wire.Cluster(bootstrap).leaders(topic)
        self._batch = random_batch(1, record_bytes)
        self._rate = rate

    def run(self, seconds: float, is_done: Callable[[], bool] = never) -> list[float]:
        """Writes until the time is over or `is_done`. Returns the latency of each record in ms, in the order of sending."""
        with ExitStack() as stack:
            connections = {}
            for address in set(self._leaders.values()):
                opened = [stack.enter_context(Connection(address, PACED_CLIENT_ID)) for _ in range(CONNECTIONS_PER_LEADER)]
                connections[address] = itertools.cycle(opened)
            schedule = Schedule(self._rate)
            for number in range(round(seconds * self._rate)):
                schedule.wait_until_due(number)
                if is_done():
                    break
                partition = number % len(self._leaders)
                connection = next(connections[self._leaders[partition]])
                send_batch(connection, self._topic, partition, self._batch)
                schedule.expect(number, connection)
            return schedule.finish()


class Schedule:
    """Times numbered requests from when they were due, so that a stall counts for every request that it delays."""

    def __init__(self, rate: int) -> None:
        self._rate = rate
        self._began = time.monotonic()
        self._in_flight: dict[Connection, deque[int]] = {}
        self._latencies_ms: dict[int, float] = {}

    def wait_until_due(self, number: int) -> None:
        """Receives acknowledgements meanwhile, and at least once."""
        due = self._due(number)
        self._receive(due)
        while time.monotonic() < due:
            self._receive(due)

    def expect(self, number: int, connection: Connection) -> None:
        """Notes that a request was sent."""
        self._in_flight.setdefault(connection, deque()).append(number)

    def finish(self) -> list[float]:
        """Waits for the remaining acknowledgements, and returns all latencies in ms."""
        until = time.monotonic() + TIMEOUT_SECONDS
        while self._in_flight:
            if time.monotonic() > until:
                missing = sum(map(len, self._in_flight.values()))
                raise wire.Refused(f"{missing} records were not acknowledged within {TIMEOUT_SECONDS} s")
            self._receive(until)
        return [self._latencies_ms[number] for number in sorted(self._latencies_ms)]

    def _due(self, number: int) -> float:
        return self._began + number / self._rate

    def _receive(self, until: float) -> None:
        timeout = max(until - time.monotonic(), 0)
        # Unlike poll and epoll, select does not round its timeout up to a millisecond.
        readable, _, _ = select.select(self._in_flight, [], [], timeout)
        for connection in readable:
            receive_acknowledgement(connection)
            number = self._in_flight[connection].popleft()
            self._latencies_ms[number] = 1000 * (time.monotonic() - self._due(number))
            if not connection.in_flight:
                del self._in_flight[connection]


def random_batch(records: int, record_bytes: int) -> bytes:
    return batches.batch([(None, os.urandom(record_bytes)) for _ in range(records)])


def send_batch(connection: Connection, topic: str, partition: int, batch: bytes, timeout_ms: int = 1000 * TIMEOUT_SECONDS) -> None:
    options = struct.pack(">hhi", NO_TRANSACTION, ACKS_ALL, timeout_ms)
    topics = one_topic(topic, [struct.pack(">ii", partition, len(batch))])
    connection.send(PRODUCE, PRODUCE_VERSION, options + topics, batch)


def receive_acknowledgement(connection: Connection) -> None:
    partition, error = receive_result(connection)
    require_success(f"Produce to partition {partition}", error)


def receive_result(connection: Connection) -> tuple[int, ...]:
    """Returns the partition and the error code of the oldest request in flight."""
    response = connection.receive()
    response.enter_topic()
    return response.numbers("ih")
