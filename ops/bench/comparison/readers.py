"""The measure `readers`: the memory of a node while many slow consumers read a topic from its start, as after their restart.

The consumers use the default fetch sizes of the Java client and librdkafka. They discard each response as it arrives, so the
client needs little memory. A broker without a bound needs 16 MB for each of them.
"""
import os
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

from comparison import load
from comparison.load import Figures
from comparison.operations import FETCH, PRODUCE, TIMEOUT_MS, first_partition, one_topic, require_success, sized
from comparison.process import reset_peak, resident_mib
from comparison.systems import System
from harness import batches, wire

COUNTS = (80, 800)
TOPIC = "readers"
# The consumers read only the partitions that one node leads.
PARTITIONS_PER_NODE, RECORDS_PER_PARTITION, RECORD_BYTES = 16, 16, 62_500
PARTITION_FETCH_BYTES, FETCH_BYTES = 1 << 20, 50 << 20
# Of each consumer.
BYTES_PER_SECOND, READ_BYTES = 5_000_000, 1 << 19
CATCH_UP_SECONDS_MAX = 180


class SlowConsumer:
    """Reads partitions that consist of equal batches with one record."""

    def __init__(self, address: wire.Address, partitions: list[int], batch_bytes: int) -> None:
        self.socket = socket.create_connection(address, CATCH_UP_SECONDS_MAX)
        self.input = self.socket.makefile("rb")
        self.offsets, self.batch_bytes = dict.fromkeys(partitions, 0), batch_bytes

    def catch_up(self) -> None:
        until = time.monotonic() + CATCH_UP_SECONDS_MAX
        with self.socket, self.input:
            while min(self.offsets.values()) < RECORDS_PER_PARTITION:
                if time.monotonic() > until:
                    raise RuntimeError(f"a consumer has not caught up within {CATCH_UP_SECONDS_MAX} s")
                self.fetch()

    def fetch(self) -> None:
        partitions = [struct.pack(">iqi", partition, offset, PARTITION_FETCH_BYTES) for partition, offset in self.offsets.items()]
        header = struct.pack(">hhi", FETCH, 4, 0) + wire.text(TOPIC)
        self.socket.sendall(sized(header + struct.pack(">iiiib", -1, 500, 1, FETCH_BYTES, 0) + one_topic(TOPIC, partitions)))
        _length, _correlation, _throttle, topics = self.take("iiii")
        for _ in range(topics):
            self.skip(*self.take("h"))
            for _ in range(*self.take("i")):
                partition, error, _high_watermark, _last_stable, _aborted, length = self.take("ihqqii")
                require_success("Fetch", error)
                self.skip(length)
                self.offsets[partition] += max(length, 0) // self.batch_bytes

    def take(self, form: str) -> tuple[Any, ...]:
        return struct.unpack(">" + form, self.read(struct.calcsize(">" + form)))

    def skip(self, length: int) -> None:
        for at in range(0, length, READ_BYTES):
            time.sleep(len(self.read(min(length - at, READ_BYTES))) / BYTES_PER_SECOND)

    def read(self, length: int) -> bytes:
        data = self.input.read(length)
        if len(data) < length:
            raise wire.Refused("the broker closed the connection")
        return data


def fill(address: wire.Address, partitions: list[int], batch: bytes) -> None:
    with closing(wire.Connection(*address)) as connection:
        for partition in partitions * RECORDS_PER_PARTITION:
            body = struct.pack(">hhi", -1, -1, TIMEOUT_MS) + one_topic(TOPIC, [struct.pack(">i", partition) + sized(batch)])
            require_success("Produce", first_partition(connection.call(PRODUCE, 7, body)).take("ih")[1])


def measure(system: System, count: int) -> Figures:
    """`growth_mib` is the most that the resident memory of a node has risen while `count` consumers caught up."""
    load.await_ready(system)
    pids = system.pids()
    with load.topic(system, TOPIC, PARTITIONS_PER_NODE * len(pids)):
        leaders = wire.Cluster(system.addresses).leaders(TOPIC)
        partitions = [partition for partition, address in leaders.items() if address == leaders[0]]
        batch = batches.batch([(None, os.urandom(RECORD_BYTES))])
        fill(leaders[0], partitions, batch)
        consumers = [SlowConsumer(leaders[0], partitions, len(batch)) for _ in range(count)]
        for pid in pids:
            reset_peak(pid)
        before, began = {pid: resident_mib(pid) for pid in pids}, time.monotonic()
        with ThreadPoolExecutor(count) as pool:
            list(pool.map(SlowConsumer.catch_up, consumers))
        return {"growth_mib": max(resident_mib(pid, peak=True) - before[pid] for pid in pids), "seconds": time.monotonic() - began}
