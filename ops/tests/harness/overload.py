"""The load of `ops/tests/kafka-overload`: a well-behaved client, and processes whose connections are not."""
import multiprocessing
import os
import random
import resource
import selectors
import socket
import struct
import time
from collections.abc import Iterable
from multiprocessing.queues import Queue
from multiprocessing.synchronize import Event
from typing import Any, Self

from .wire import Address, Cluster, Connection, text

# Linux lets a connection choose any source address of 127/8, which keeps each below the limit of connections per address.
SOURCES = [f"127.0.1.{n}" for n in range(1, 21)]
API_VERSIONS = struct.pack(">hhi", 18, 0, 1) + text("idle")


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 & -(crc & 1))
    return crc ^ 0xFFFFFFFF


def batch(value: bytes) -> bytes:
    """A batch of one record of format 2, with no producer id."""
    record = struct.pack(">bbbbb", 0, 0, 0, 1, 0)[:3] + b"\x01" + bytes([len(value) << 1 & 0x7F | 0x80, len(value) >> 6]) + value
    record += b"\x00"
    record = bytes([len(record) << 1 & 0x7F | 0x80, len(record) >> 6]) + record
    now = int(time.time() * 1000)
    body = struct.pack(">hiqqqhii", 0, 0, now, now, -1, -1, -1, 1) + record
    return struct.pack(">qiibI", 0, len(body) + 9, -1, 2, crc32c(body)) + body


def open_connections(address: Address, count: int) -> list[socket.socket]:
    """Opens `count` connections and sends nothing."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    return [socket.create_connection(address, 10, (SOURCES[n % len(SOURCES)], 0)) for n in range(count)]


def greet(connections: Iterable[socket.socket]) -> int:
    """Sends ApiVersions on each connection, as a new client does. Returns the number of answers."""
    answered = 0
    for connection in connections:
        connection.sendall(struct.pack(">i", len(API_VERSIONS)) + API_VERSIONS)
    for connection in connections:
        connection.settimeout(10)
        try:
            length = connection.recv(4, socket.MSG_WAITALL)
            answered += len(connection.recv(struct.unpack(">i", length)[0], socket.MSG_WAITALL)) > 0
        except (OSError, struct.error):
            pass
    return answered


def produce_latencies(bootstrap: str, topic: str, seconds: int, rate: int) -> list[float]:
    """Produces `rate` records of 100 bytes per second, one at a time with acks=all. Returns the sorted latencies in ms."""
    data, latencies = batch(b"x" * 100), []
    connections = {p: Connection(*address) for p, address in Cluster(bootstrap).leaders(topic).items()}
    began = time.monotonic()
    for n in range(seconds * rate):
        time.sleep(max(0.0, began + n / rate - time.monotonic()))
        partition = n % len(connections)
        body = struct.pack(">hhii", -1, -1, 10_000, 1) + text(topic) + struct.pack(">iii", 1, partition, len(data)) + data
        asked = time.perf_counter()
        answer = connections[partition].call(0, 3, body)
        latencies.append((time.perf_counter() - asked) * 1000)
        answer.take("i"), answer.text(), answer.take("i")
        _partition, error = answer.take("ih")
        if error:
            raise RuntimeError(f"Produce: error {error}")
    for connection in connections.values():
        connection.close()
    return sorted(latencies)


def loris(address: Address, count: int, ready: Queue[tuple[str, int]], stop: Event) -> None:
    """Holds `count` connections that each send one byte of a request per second; replaces those that the broker closes."""
    connections = dict.fromkeys(open_connections(address, count), 0)
    closed = 0
    ready.put(("loris", count))
    frame = struct.pack(">i", 4000) + b"\0" * 4000
    selector = selectors.DefaultSelector()
    for connection in connections:
        connection.setblocking(False)
        selector.register(connection, selectors.EVENT_READ, connection)
    slices, slice_ends = 50, time.monotonic()
    while not stop.is_set():
        for part in range(slices):
            # Sending on all connections at once would measure how this process and the broker share the processors.
            slice_ends += 1 / slices
            for connection in list(connections)[part::slices]:
                try:
                    at = connections[connection]
                    connection.send(frame[at:at + 1])
                    connections[connection] += 1
                except OSError:
                    pass
            while (left := slice_ends - time.monotonic()) > 0:
                for key, _ in selector.select(left):
                    ended: socket.socket = key.data
                    selector.unregister(ended)
                    ended.close()
                    del connections[ended]
                    closed += 1
                    again = open_connections(address, 1)[0]
                    again.setblocking(False)
                    connections[again] = 0
                    selector.register(again, selectors.EVENT_READ, again)
    ready.put(("loris, closed by the broker", closed))


def garbage(address: Address, rate: int, seed: int, ready: Queue[tuple[str, int]], stop: Event) -> None:
    """Sends `rate` frames of random bytes per second, with correct, excessive and negative lengths."""
    draw, sent = random.Random(seed), 0
    connection: socket.socket | None = None
    ready.put(("garbage", rate))
    while not stop.is_set():
        began = time.monotonic()
        body = draw.randbytes(draw.choice([1, 8, 60, 1000, 60_000]))
        length = draw.choice([len(body), len(body) + 1, -1, 2**31 - 1, 0, 1 << 20])
        try:
            if connection is None:
                connection = socket.create_connection(address, 5, (draw.choice(SOURCES), 0))
                connection.settimeout(0.05)
                if draw.random() < 0.5:
                    connection.sendall(struct.pack(">i", len(API_VERSIONS)) + API_VERSIONS)
            # Half of the frames begin like a request of an existing kind.
            if draw.random() < 0.5:
                body = struct.pack(">hhi", draw.randrange(0, 80), draw.randrange(0, 14), sent) + body
            connection.sendall(struct.pack(">i", length) + body)
            sent += 1
            if not connection.recv(65536):
                raise OSError("closed")
        except TimeoutError:
            if length != len(body) and connection is not None:
                connection.close()
                connection = None
        except OSError:
            if connection is not None:
                connection.close()
            connection = None
        time.sleep(max(0.0, began + 1 / rate - time.monotonic()))
    ready.put(("garbage frames sent", sent))


class Attack:
    """Runs each attacker in a process while the context is entered."""

    def __init__(self, *attackers: tuple[Any, ...]) -> None:
        self.context = multiprocessing.get_context("fork")
        self.stop, self.ready = self.context.Event(), self.context.Queue()
        self.counts: dict[str, int] = {}
        self.processes = [self.context.Process(target=target, args=(*arguments, self.ready, self.stop), daemon=True)
                          for target, *arguments in attackers]

    def __enter__(self) -> Self:
        for started in self.processes:
            started.start()
        for _ in self.processes:
            self.ready.get(timeout=120)
        return self

    def __exit__(self, *_error: object) -> None:
        self.stop.set()
        for _ in self.processes:
            name, count = self.ready.get(timeout=60)
            self.counts[name] = self.counts.get(name, 0) + count
        for ended in self.processes:
            ended.join(30)


def resident(pid: int) -> float:
    """Resident memory of a process, in MiB."""
    with open(f"/proc/{pid}/statm") as statm:
        return int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE") / (1 << 20)
