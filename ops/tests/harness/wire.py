"""The Kafka requests that the checks send themselves, so that they do not rely on the client under test.

They use old versions without flexible fields: Metadata 1, ListOffsets 1, Fetch 10 (the first that allows zstd), FindCoordinator 1,
CreateTopics 4, DeleteRecords 0, OffsetFetch 1. Of a fetched batch only the 61-byte header of format 2 is parsed here.

    length i32 | key i16 | version i16 | correlation i32 | client id string | body
"""
import socket
import ssl
import struct
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

Address = tuple[str, int]


class Batch(NamedTuple):
    partition: int
    base_offset: int
    last_offset: int
    codec: str
    producer_id: int
    records: int
    attributes: int
    # The records, as they are stored.
    body: bytes


TOPIC_ALREADY_EXISTS = 36
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
EARLIEST, LATEST = -2, -1
HEADER = struct.Struct(">qiibIhiqqqhii")


class Refused(Exception):
    """The broker answered with a Kafka error code, or did not answer in time."""


def text(value: str) -> bytes:
    data = value.encode()
    return struct.pack(">h", len(data)) + data


class Reader:
    def __init__(self, data: bytes) -> None:
        self.data, self.at = data, 0

    def take(self, form: str) -> Any:
        size = struct.calcsize(">" + form)
        found = struct.unpack_from(">" + form, self.data, self.at)
        self.at += size
        return found[0] if len(found) == 1 else found

    def take_bytes(self, length: int) -> bytes:
        if length < 0:
            return b""
        found = self.data[self.at:self.at + length]
        self.at += length
        return found

    def text(self) -> str:
        return self.take_bytes(self.take("h")).decode()

    def skip_array(self, form: str) -> None:
        for _ in range(self.take("i")):
            self.take(form)


class Connection:
    """One connection to one broker; every call has a deadline of `timeout` seconds."""

    def __init__(self, host: str, port: int, login: dict[str, str] | None = None, timeout: float = 10) -> None:
        self.socket = socket.create_connection((host, port), timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.correlation = 0
        if login:
            context = ssl.create_default_context(cafile=login["ca"])
            self.socket = context.wrap_socket(self.socket, server_hostname=host)
            self.call(17, 1, text("PLAIN"))
            message = f"\0{login['user']}\0{login['password']}".encode()
            if error := self.call(36, 0, struct.pack(">i", len(message)) + message).take("h"):
                raise Refused(f"SaslAuthenticate: error {error}")

    def call(self, key: int, version: int, body: bytes, *more: bytes) -> Reader:
        self.correlation += 1
        request = struct.pack(">hhi", key, version, self.correlation) + text("strandline-compat") + body
        self.socket.sendall(struct.pack(">i", len(request) + sum(map(len, more))) + request)
        for piece in more:
            self.socket.sendall(piece)
        answer = Reader(self._exactly(struct.unpack(">i", self._exactly(4))[0]))
        assert answer.take("i") == self.correlation, "the answer belongs to another request"
        return answer

    def fetch(self, topic: str, partition: int, offset: int, max_bytes: int, only_committed: bool = False) -> list[Batch]:
        body = struct.pack(">iiiibiii", -1, 500, 1, max_bytes, only_committed, 0, -1, 1) + text(topic)
        body += struct.pack(">iiiqqi", 1, partition, -1, offset, -1, max_bytes) + struct.pack(">i", 0)
        answer = self.call(1, 10, body)
        answer.take("ihi"), answer.take("i"), answer.text(), answer.take("i")
        _partition, error, _high, _stable, _start = answer.take("ihqqq")
        answer.skip_array("qq")
        if error:
            raise Refused(f"Fetch: error {error}")
        return list(headers(partition, answer.take_bytes(answer.take("i"))))

    def _exactly(self, length: int) -> bytes:
        parts = []
        while length:
            part = self.socket.recv(min(length, 1 << 20))
            if not part:
                raise Refused("the broker closed the connection")
            parts.append(part)
            length -= len(part)
        return b"".join(parts)

    def close(self) -> None:
        self.socket.close()


class Cluster:
    """Sends requests to the leaders of partitions, and looks them up again when one does not answer."""

    def __init__(self, bootstrap: str, login: dict[str, str] | None = None) -> None:
        self.login = login
        self.bootstrap = [(host, int(port)) for host, port in (each.rsplit(":", 1) for each in bootstrap.split(","))]

    def leaders(self, topic: str) -> dict[int, Address]:
        """The address of each partition's leader."""
        why: object = "there is no address"
        for address in self.bootstrap:
            try:
                connection = Connection(*address, self.login)
                answer = connection.call(3, 1, struct.pack(">i", 1) + text(topic))
                connection.close()
            except (OSError, Refused) as failure:
                why = failure
                continue
            brokers = {}
            for _ in range(answer.take("i")):
                node, host, port, _rack = answer.take("i"), answer.text(), answer.take("i"), answer.text()
                brokers[node] = (host, port)
            answer.take("i")
            leaders = {}
            for _ in range(answer.take("i")):
                error, _name, _internal = answer.take("h"), answer.text(), answer.take("b")
                if error:
                    raise Refused(f"metadata of {topic}: error {error}")
                for _ in range(answer.take("i")):
                    error, partition, leader = answer.take("hii")
                    answer.skip_array("i")
                    answer.skip_array("i")
                    if not error and leader in brokers:
                        leaders[partition] = brokers[leader]
            return leaders
        raise Refused(f"no broker answers: {why}")

    def _each[T](self, topic: str, ask: Callable[[Connection, int], T], seconds: float = 30) -> dict[int, T]:
        """Calls `ask(connection, partition)` for every partition, and tries again while leaders move."""
        until = time.monotonic() + seconds
        while True:
            open_ones: dict[Address, Connection] = {}
            found: dict[int, T] = {}
            try:
                leaders = self.leaders(topic)
                for partition, address in sorted(leaders.items()):
                    if address not in open_ones:
                        open_ones[address] = Connection(*address, self.login)
                    found[partition] = ask(open_ones[address], partition)
                if found:
                    return found
            except (OSError, Refused) as error:
                if time.monotonic() > until:
                    raise Refused(str(error)) from error
            finally:
                for connection in open_ones.values():
                    connection.close()
            if time.monotonic() > until:
                raise Refused(f"{topic} has no leaders")
            time.sleep(0.1)

    def offsets(self, topic: str, timestamp: int) -> dict[int, int]:
        """ListOffsets of each partition for `EARLIEST`, `LATEST` or milliseconds since 1970 (-1: there is no such record)."""
        def ask(connection: Connection, partition: int) -> int:
            body = struct.pack(">ii", -1, 1) + text(topic) + struct.pack(">iiq", 1, partition, timestamp)
            answer = connection.call(2, 1, body)
            answer.take("i"), answer.text(), answer.take("i")
            _partition, error, _timestamp, offset = answer.take("ihqq")
            if error:
                raise Refused(f"ListOffsets: error {error}")
            return offset
        return self._each(topic, ask)

    def coordinator(self, group: str) -> Address:
        """The address of the group's coordinator."""
        connection = Connection(*self.bootstrap[0], self.login)
        answer = connection.call(10, 1, text(group) + struct.pack(">b", 0))
        connection.close()
        _throttle, error, _message, _node = answer.take("i"), answer.take("h"), answer.text(), answer.take("i")
        if error:
            raise Refused(f"FindCoordinator: error {error}")
        return answer.text(), answer.take("i")

    def committed(self, group: str, topic: str, partition: int) -> int:
        """The group's offset; -1 if it has none."""
        connection = Connection(*self.coordinator(group), self.login)
        answer = connection.call(9, 1, text(group) + struct.pack(">i", 1) + text(topic) + struct.pack(">ii", 1, partition))
        connection.close()
        answer.take("i"), answer.text(), answer.take("ii")
        offset, _metadata, error = answer.take("q"), answer.text(), answer.take("h")
        if error:
            raise Refused(f"OffsetFetch: error {error}")
        return offset

    def create_topics(self, names: Sequence[str], partitions: int = 1, replicas: int = -1) -> None:
        """Creates topics, unless they exist. -1 is the default number of replicas."""
        connection = Connection(*self.bootstrap[0], self.login, timeout=60)
        for at in range(0, len(names), 100):
            some = names[at:at + 100]
            topics = b"".join(text(name) + struct.pack(">ihii", partitions, replicas, 0, 0) for name in some)
            answer = connection.call(19, 4, struct.pack(">i", len(some)) + topics + struct.pack(">ib", 30_000, 0))
            answer.take("i")
            for _ in range(answer.take("i")):
                name, error, _message = answer.text(), answer.take("h"), answer.text()
                if error not in (0, TOPIC_ALREADY_EXISTS):
                    raise Refused(f"CreateTopics {name}: error {error}")
        connection.close()

    def delete_records(self, topic: str, before: int) -> None:
        """Deletes the records of every partition before this offset."""
        def ask(connection: Connection, partition: int) -> None:
            body = struct.pack(">i", 1) + text(topic) + struct.pack(">iiqi", 1, partition, before, 10_000)
            answer = connection.call(21, 0, body)
            answer.take("ii"), answer.text(), answer.take("i")
            _partition, _start, error = answer.take("iqh")
            if error:
                raise Refused(f"DeleteRecords: error {error}")
        self._each(topic, ask)

    def batches(self, topic: str, begin: Mapping[int, int] | None = None) -> list[Batch]:
        """Every batch in the topic, or those from the offsets `begin` on, partition by partition, in offset order."""
        ends = self.offsets(topic, LATEST)

        def ask(connection: Connection, partition: int) -> list[Batch]:
            found: list[Batch] = []
            offset = (begin or {}).get(partition, 0)
            while offset < ends.get(partition, 0):
                here = connection.fetch(topic, partition, offset, 8 << 20)
                if not here:
                    raise Refused("a fetch below the high watermark returned nothing")
                found += [batch for batch in here if batch.base_offset >= offset]
                offset = here[-1].last_offset + 1
            return found
        return [batch for batches in self._each(topic, ask).values() for batch in batches]


def headers(partition: int, data: bytes) -> Iterator[Batch]:
    """The complete batches in `data`."""
    at = 0
    while at + HEADER.size <= len(data):
        base, length, _epoch, magic, _crc, attributes, last, _, _, producer, _, _, records = HEADER.unpack_from(data, at)
        if at + 12 + length > len(data):
            return
        assert magic == 2, f"format {magic}"
        yield Batch(partition, base, base + last, CODECS[attributes & 7], producer, records, attributes,
                    data[at + HEADER.size:at + 12 + length])
        at += 12 + length
