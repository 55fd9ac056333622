"""Topics that all clients read, made once for a cluster: a compacted one, and very many."""
import base64
import random
import threading

from . import check, wire
from .cluster import Cluster, wait

KEYS, RECORDS, VALUE = 5, 6_000, 2_000
# Bytes of the names of the many topics together.
MANY_BYTES = 72_000


class Topics:
    def __init__(self, cluster: Cluster, count: int = 1_500) -> None:
        """`count` is the number of the many topics, at least 300: a name has at most 249 characters."""
        self.cluster, self.count = cluster, count
        self.making = threading.Lock()
        self.compacted_rows: list[check.Row] | None = None
        self.many_names: list[str] | None = None

    def compacted(self) -> tuple[str, list[check.Row]]:
        """A table with few keys, of which compaction has emptied whole segments, and its remaining records."""
        topic = "compat-compacted"
        with self.making:
            if self.compacted_rows is None:
                self.compacted_rows = self._compact(topic)
        return topic, self.compacted_rows

    def _compact(self, topic: str) -> list[check.Row]:
        cli, seeded = self.cluster.cli, random.Random(1)
        cli("topic", "create", topic, "--partitions", "1", "--replication", "3", "--config", "segment.bytes=1048576",
            "--config", "min.cleanable.dirty.ratio=0.01")
        # Random text, so that no codec makes fewer segments of it.
        values = (base64.b64encode(seeded.randbytes(VALUE * 3 // 4)).decode() for _ in range(RECORDS))
        lines = "".join(f"k{number % KEYS}:{value}-{number}\n" for number, value in enumerate(values))
        cli("produce", topic, "--key-separator", ":", stdin=lines)
        cli("topic", "alter", topic, "--config", "cleanup.policy=compact")
        # The last segment stays as it is; all before it keep at most one record for each key.
        last_segment = 1_048_576 // VALUE + KEYS
        return wait("the cleaner to compact the table", lambda: few(check.on_disk(self.cluster, topic), last_segment), 120, every=1)

    def many(self) -> list[str]:
        """The names of many empty topics, long enough that a request with all of them has more than 64 KiB."""
        with self.making:
            if self.many_names is None:
                names = [f"compat-many.{number:04}.".ljust(MANY_BYTES // self.count, "x") for number in range(self.count)]
                wire.Cluster(self.cluster.bootstrap, self.cluster.login()).create_topics(names)
                self.many_names = names
        return self.many_names


def few(rows: list[check.Row], most: int) -> list[check.Row] | None:
    return rows if len(rows) <= most else None
