"""A topic's transactions as its markers tell them, without the broker's stable end and list of aborted transactions."""
from collections import defaultdict
from collections.abc import Iterable, Iterator

from . import check, wire
from .check import Row
from .cluster import Cluster, wait

# Bits of a batch's attributes.
TRANSACTIONAL, CONTROL = 0x10, 0x20


class History:
    """Follows an uncompressed topic from its beginning; `update` reads the batches that have come since."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self.cluster, self.topic = cluster, topic
        self.wire = wire.Cluster(cluster.bootstrap, cluster.login())
        self.next: check.Offsets = {}
        # Records of committed transactions, and those outside of any, in the order in which they became valid.
        self.committed: list[Row] = []
        self.aborted: list[Row] = []
        # By partition and producer id.
        self.open: dict[tuple[int, int], list[Row]] = defaultdict(list)
        self.markers = 0

    def update(self) -> History:
        for batch in self.wire.batches(self.topic, self.next):
            self.next[batch.partition] = batch.last_offset + 1
            producer = batch.partition, batch.producer_id
            if batch.attributes & CONTROL:
                (_, key, _), = records(batch)
                # A marker's key is a version and a type of 16 bits each; type 1 commits.
                (self.committed if key[2:] == b"\0\1" else self.aborted).extend(self.open.pop(producer, []))
                self.markers += 1
            else:
                rows = [(batch.partition, offset, key.decode(), value.decode()) for offset, key, value in records(batch)]
                (self.open[producer] if batch.attributes & TRANSACTIONAL else self.committed).extend(rows)
        return self

    def settle(self, seconds: float = 60) -> list[Row]:
        """Waits until every transaction has its markers. Returns the committed records by partition and offset, after a check
        that the command line reads the same."""
        try:
            wait("markers", lambda: not self.update().open, seconds, every=0.1)
        except TimeoutError:
            hanging = {producer: rows[0][1] for producer, rows in self.open.items()}
            check.require(False, f"{self.topic}: open after {seconds} s, by (partition, producer id) from offset: {hanging}")
        rows = sorted(self.committed)
        same(sorted(check.on_disk(self.cluster, self.topic)), rows, f"{self.topic} over gRPC")
        return rows


def same(found: Iterable[object], expected: Iterable[object], what: str) -> None:
    """Requires equal sequences, and names the first difference."""
    these, those = list(found), list(expected)
    if these != those:
        at = next((n for n, (this, that) in enumerate(zip(these, those, strict=False)) if this != that), min(len(these), len(those)))
        check.require(False, f"{what}: {len(these)} records, expected {len(those)}; from number {at} on {these[at:at + 3]}, "
                             f"expected {those[at:at + 3]}")


def contents(rows: Iterable[Row]) -> list[tuple[int, str, str]]:
    """Records without their offsets, which a copy does not keep."""
    return [(partition, key, value) for partition, _, key, value in rows]


def records(batch: wire.Batch) -> Iterator[tuple[int, bytes, bytes]]:
    """Offset, key and value of each record."""
    check.require(batch.codec == "none", f"a batch with {batch.codec}")
    data, at = batch.body, 0

    def varint() -> int:
        nonlocal at
        number = shift = 0
        while data[at] & 128:
            number, shift, at = number | (data[at] & 127) << shift, shift + 7, at + 1
        number, at = number | data[at] << shift, at + 1
        return number >> 1 ^ -(number & 1)

    def field() -> bytes:
        nonlocal at
        length = max(varint(), 0)
        at += length
        return data[at - length:at]

    for _ in range(batch.records):
        length = varint()
        end, at = at + length, at + 1
        _timestamp, delta = varint(), varint()
        yield batch.base_offset + delta, field(), field()
        at = end
