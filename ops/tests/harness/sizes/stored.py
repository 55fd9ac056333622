"""Compressed batches that hold far more than their size: their write, and each request that decompresses them."""
import contextlib
import gzip
import json
import struct
import time
from collections.abc import Callable, Iterator
from functools import partial

from .. import wire
from ..batches import crc32c, varint
from . import kafka, web
from .node import Node
from .shapes import Case

MIB = 1 << 20


def zeros(value_mib: int, header_mib: int) -> bytes:
    """A batch of one record, in gzip. Two zeros are an empty header."""
    head, count = b"\0\0\0" + varint(-1) + varint(value_mib * MIB), varint(header_mib * MIB // 2)
    length, one = varint(len(head) + len(count) + (value_mib + header_mib) * MIB), gzip.compress(bytes(MIB))
    records = gzip.compress(length + head) + one * value_mib + gzip.compress(count) + one * header_mib
    now = int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", 1, 0, now, now, -1, -1, -1, 1) + records
    return struct.pack(">qiibI", 0, 9 + len(checked), -1, 2, crc32c(checked)) + checked


def cases(node: Node, topic: str, value_mib: int, header_mib: int, count: int) -> Iterator[Case]:
    batch = zeros(value_mib, header_mib)

    def produce(batches: int) -> Callable[[], str]:
        node.http("admin", "POST", "/v1/topics", json.dumps({"name": topic, "partitions": 4}).encode())
        wire.Cluster(node.cluster.bootstrap, node.cluster.login()).offsets(topic, wire.LATEST)  # waits for the leaders
        body = struct.pack(">hhii", -1, -1, 30_000, 1) + wire.text(topic) + batches.to_bytes(4)
        return kafka.sender(node, 0, 7, False, "admin", body + b"".join(struct.pack(">ii", at % 4, len(batch)) + batch for at in range(batches)))

    def reading(prepare: Callable[[], Callable[[], str]]) -> Callable[[], str]:
        if node.http("admin", "GET", f"/v1/topics/{topic}")[0] == 404:
            produce(count)()
        return prepare()

    def poll() -> Callable[[], str]:
        joined = json.loads(node.change(f"/v1/groups/{topic}/consumers", {"topics": [topic], "autoOffsetReset": "earliest"}))
        return web.sender(node, "GET", joined["path"] + "/records?wait_ms=20000", {})

    def fetch() -> str:
        with contextlib.closing(node.kafka("admin")) as connection:
            found = connection.fetch(topic, 0, 0, MIB)
        if not header_mib and (not found or found[0].body != batch[wire.HEADER.size:]):
            raise RuntimeError("the batch was not read as it was written")
        return f"{len(found)} batches"

    def receive_behind() -> str:
        node.change(f"/v1/topics/{topic}/records", {"partition": 0, "value": "behind"})
        path = f"/v1/queues/{topic}/{topic}-workers/receive?wait_ms=20000"
        if node.http("admin", "POST", path)[0] != 413:
            raise RuntimeError("the large job was passed over without a word")
        if not any(b'"behind"' in node.http("admin", "POST", path)[1] for _ in range(3)):
            raise RuntimeError("the large job holds up the one behind it")
        return "delivered"

    by_time = struct.pack(">ii", -1, 1) + wire.text(topic) + struct.pack(">iiq", 1, 0, 1)
    reads: dict[str, Callable[[], Callable[[], str]]] = {
        "fetch": lambda: fetch,
        "offset by time": partial(kafka.sender, node, 2, 1, False, "admin", by_time),
        "consume": partial(web.sender, node, "GET", f"/v1/topics/{topic}/records?max=10000", {}),
        "search": partial(web.sender, node, "POST", f"/v1/topics/{topic}/search", {}),
        "receive": partial(web.sender, node, "POST", f"/v1/queues/{topic}/{topic}-queue/receive?max=100&wait_ms=20000", {}),
        "poll": poll,
    }
    if count == 1 and not header_mib:
        reads["job behind"] = lambda: receive_behind
    yield from (Case(label, partial(reading, prepare)) for label, prepare in reads.items())
    yield Case("write as many as fit", partial(produce, (99 * MIB) // (len(batch) + 8)))


def requests(node: Node) -> Iterator[tuple[str, Iterator[Case]]]:
    for topic, sizes in {"1MiB": (1, 0, 200), "31MiB": (31, 0, 4), "80MiB": (80, 0, 1), "255MiB": (255, 0, 4), "headers": (0, 30, 1)}.items():
        yield f"stored {topic}", cases(node, topic, *sizes)
