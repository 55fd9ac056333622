"""A consumer without a group, which checks that the fetched batches cover every offset once."""
import struct
import time
from concurrent.futures import ThreadPoolExecutor

from comparison.operations import FETCH, one_topic, require_success
from comparison.thin.connection import TIMEOUT_SECONDS, Connection
from harness import wire

FETCH_VERSION = 4
# The defaults of the Java client and librdkafka.
WAIT_MS = 500
MIN_BYTES = 1
FETCH_BYTES = 50 << 20
PARTITION_FETCH_BYTES = 1 << 20
NO_REPLICA = -1
READ_UNCOMMITTED = 0
ABORTED_TRANSACTION_BYTES = 16
# A batch's length leaves out the base offset and the length itself.
BATCH_PREFIX_BYTES = 12


class Consumer:
    """Reads a topic that no longer changes, with a connection and a thread for each leader."""

    def __init__(self, bootstrap: str, topic: str) -> None:
        cluster = wire.Cluster(bootstrap)
        self._topic = topic
        self._leaders = cluster.leaders(topic)
        self._end_offsets = cluster.offsets(topic, wire.LATEST)

    def run(self, seconds: float) -> int:
        """Reads from start to end, and begins again until the time is over. Returns the number of records."""
        until = time.monotonic() + seconds
        addresses = set(self._leaders.values())
        with ThreadPoolExecutor(len(addresses)) as pool:
            readers = [pool.submit(self._read_repeatedly, address, until) for address in addresses]
        return sum(reader.result() for reader in readers)

    def _read_repeatedly(self, address: wire.Address, until: float) -> int:
        end_offsets = {partition: end for partition, end in self._end_offsets.items() if self._leaders[partition] == address}
        records = 0
        with Connection(address) as connection:
            while time.monotonic() < until:
                self._read_once(connection, end_offsets)
                records += sum(end_offsets.values())
        return records

    def _read_once(self, connection: Connection, end_offsets: dict[int, int]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        offsets = dict.fromkeys(end_offsets, 0)
        while offsets != end_offsets:
            if time.monotonic() > deadline:
                raise wire.Refused(f"after {TIMEOUT_SECONDS} s, the consumer is at the offsets {offsets} instead of {end_offsets}")
            self._fetch(connection, offsets)

    def _fetch(self, connection: Connection, offsets: dict[int, int]) -> None:
        """Sends one request, and advances `offsets`."""
        options = struct.pack(">iiiib", NO_REPLICA, WAIT_MS, MIN_BYTES, FETCH_BYTES, READ_UNCOMMITTED)
        partitions = [struct.pack(">iqi", partition, offset, PARTITION_FETCH_BYTES) for partition, offset in offsets.items()]
        connection.send(FETCH, FETCH_VERSION, options + one_topic(self._topic, partitions))
        response = connection.receive()
        _throttle_ms = response.number("i")
        for _ in range(response.enter_topic()):
            partition, error, _high_watermark, _last_stable_offset, aborted = response.numbers("ihqqi")
            require_success(f"Fetch of partition {partition}", error)
            response.take(aborted * ABORTED_TRANSACTION_BYTES)
            length = response.number("i")
            offsets[partition] = offset_after(response.take(length), offsets[partition])


def offset_after(data: memoryview, offset: int) -> int:
    """The offset that follows the batches in `data`, which must begin at `offset`. A broker may cut off the last batch."""
    while len(data) >= wire.HEADER.size:
        base_offset, length, *_, records = wire.HEADER.unpack_from(data)
        batch_bytes = BATCH_PREFIX_BYTES + length
        if base_offset != offset or batch_bytes < wire.HEADER.size:
            raise wire.Refused(f"expected a batch at offset {offset}, but received {batch_bytes} bytes for offset {base_offset}")
        if batch_bytes > len(data):
            break
        offset += records
        data = data[batch_bytes:]
    return offset
