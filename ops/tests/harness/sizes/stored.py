"""Compressed batches that hold far more than their size: their write, and each request that decompresses them."""
import contextlib
import gzip
import json
import struct
import time
from collections.abc import Callable, Iterator
from functools import cache, partial

from .. import wire
from ..batches import crc32c, varint
from . import kafka
from .node import Node
from .shapes import Case, repeated

MIB = 1 << 20
# The byte that fills a record, MiB of its value and of its headers, records in a batch, and batches.
TOPICS = {"1MiB": (b"\0", 1, 0, 1, 200), "3MiB": (b"x", 3, 0, 12, 1), "31MiB": (b"\0", 31, 0, 1, 4), "80MiB": (b"\0", 80, 0, 1, 1),
          "255MiB": (b"\0", 255, 0, 1, 4), "text": (b"[", 200, 0, 1, 1), "many": (b"x", 1, 0, 250, 1), "headers": (b"\0", 0, 30, 1, 1)}


class Unread(RuntimeError):
    """A response lacks its record."""


@cache
def compressed(fill: bytes, value_mib: int, header_mib: int, count: int) -> bytes:
    """A batch of `count` records, in gzip. Two zeros are an empty header."""
    one, headers, records = gzip.compress(fill * MIB), varint(header_mib * MIB // 2), b""
    for at in range(count):
        head = b"\0\0" + varint(at) + varint(-1) + varint(value_mib * MIB)
        length = varint(len(head) + len(headers) + (value_mib + header_mib) * MIB)
        records += gzip.compress(length + head) + one * value_mib + gzip.compress(headers) + one * header_mib
    now = int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", 1, count - 1, now, now, -1, -1, -1, count) + records
    return struct.pack(">qiibI", 0, 9 + len(checked), -1, 2, crc32c(checked)) + checked


def cases(node: Node, topic: str, fill: bytes, value_mib: int, header_mib: int, records: int, batches: int) -> Iterator[Case]:
    batch = partial(compressed, fill, value_mib, header_mib, records)

    def produce(count: int) -> Callable[[], str]:
        node.http("admin", "POST", "/v1/topics", json.dumps({"name": topic, "partitions": 4}).encode())
        wire.Cluster(node.cluster.bootstrap, node.cluster.login()).offsets(topic, wire.LATEST)  # waits for the leaders
        head = struct.pack(">hhii", -1, -1, 30_000, 1) + wire.text(topic) + count.to_bytes(4)
        parts = [struct.pack(">ii", at, len(batch())) + batch() for at in range(4)]
        return kafka.sender(node, 0, 7, False, "admin", [head, *repeated(b"".join(parts), count // 4), *parts[:count % 4]])

    def reading(prepare: Callable[[], Callable[[], str]]) -> Callable[[], str]:
        if node.http("admin", "GET", f"/v1/topics/{topic}")[0] == 404:
            produce(batches)()
        return prepare()

    def read(method: str, path: str, offset: int) -> str:
        """The response must have the whole record at this offset. A record with too many headers was not stored."""
        letter, letters = (b"A", value_mib * MIB * 4 // 3) if fill == b"\0" and value_mib > 1 else (fill.replace(b"\0", b"u"), value_mib * MIB)
        with contextlib.closing(node.https()) as connection:
            connection.request(method, path, headers={"authorization": node.authorization("admin")})
            response = connection.getresponse()
            head, full = response.read(MIB // 4), letter * (MIB // 4)
            found = head.count(letter) + sum(len(full) if piece == full else piece.count(letter) for piece in iter(lambda: response.read(len(full)), b""))
        if response.status != 200 or (value_mib and (found < letters or b'"offset":%d,' % offset not in head)):
            raise Unread(f"the record at {offset} was not read: {response.status} {head[:400]!r}")
        return f"{response.getheader('content-length')} bytes"

    def once(method: str, path: str, offset: int = 0) -> Callable[[], str]:
        """Of requests at the same time, only one must get the record: they compete for it, or for memory."""
        failures = []

        def send() -> str:
            try:
                return read(method, path, offset)
            except Unread as error:
                failures.append(error)
                if len(failures) == node.at_once:
                    raise
                return str(error)
        return send

    def poll(earlier: int) -> Callable[[], str]:
        joined = json.loads(node.change(f"/v1/groups/{topic}-{earlier}/consumers", {"topics": [topic], "autoOffsetReset": "earliest"}))
        path = f"{joined['path']}/records?{waiting}"
        for offset in range(earlier):
            read("GET", path, offset)
        return once("GET", path, earlier)

    def fetch() -> str:
        with contextlib.closing(node.kafka("admin")) as connection:
            found = connection.fetch(topic, 0, 0, MIB)
        if not header_mib and (not found or found[0].body != batch()[wire.HEADER.size:]):
            raise RuntimeError("the batch was not read as it was written")
        return f"{len(found)} batches"

    by_time = struct.pack(">ii", -1, 1) + wire.text(topic) + struct.pack(">iiq", 1, 0, 1)
    waiting, last = f"wait_ms={20_000 if value_mib else 0}", records * max(batches // 4, 1) - 1
    reads: dict[str, Callable[[], Callable[[], str]]] = {
        "fetch": lambda: fetch,
        "offset by time": partial(kafka.sender, node, 2, 1, False, "admin", [by_time]),
        "consume": partial(once, "GET", f"/v1/topics/{topic}/records?max=10000"),
        "search": partial(once, "POST", f"/v1/topics/{topic}/search", last),
        "receive": partial(once, "POST", f"/v1/queues/{topic}/{topic}-queue/receive?max=100&{waiting}"),
        "poll": partial(poll, 0),
    }
    if records > 1:
        reads |= {"consume the last": partial(once, "GET", f"/v1/topics/{topic}/records?offset={last}", last), "poll on": partial(poll, 5)}
    yield from (Case(label, partial(reading, prepare)) for label, prepare in reads.items())
    yield Case("write as many as fit", lambda: produce((99 * MIB) // (len(batch()) + 8)))


def requests(node: Node) -> Iterator[tuple[str, Iterator[Case]]]:
    for topic, content in TOPICS.items():
        yield f"stored {topic}", cases(node, topic, *content)
