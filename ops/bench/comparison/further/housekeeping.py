"""The measure `housekeeping`: the steady load at 5 MB/s while the nodes do other work."""
import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from comparison import load, steady
from comparison.bench import Bench, Reading
from comparison.further.lifecycle import is_in_sync
from comparison.load import Figures
from comparison.process import frozen
from comparison.systems import Strandline

WARM_SECONDS = 2
# The warm-up would hide most of an earlier catch-up.
RESUME_SECONDS = WARM_SECONDS + 2


def latencies(bench: Bench, name: str) -> Iterator[Reading]:
    seconds, compacted_mib, missed_records = (8, 4, 10_000) if bench.is_quick else (30, 256, 1_000_000)
    with bench.strandline(name, retention_check_ms=1000, flags=["--log-cleaner-backoff-ms=1000"]) as system, ThreadPoolExecutor(1) as pool:
        cluster = system.cluster
        # Segments are small, so that deletion begins soon.
        cluster.cli("topic", "create", "steady", "--partitions=12", f"--config=segment.bytes={2 << 20}", f"--config=retention.bytes={4 << 20}")
        yield "segments are deleted", steady_load(bench, system, seconds)

        # These records fill a little more than one segment. One in 50 is replaced, so compaction writes nearly the whole segment again.
        cluster.cli("topic", "create", "old", "--partitions=1", f"--config=segment.bytes={compacted_mib << 20}")
        lines = (f"{number - (number % 50 == 0)}:{number:01000}\n" for number in range(compacted_mib * 280_000 // 256))
        cluster.cli("produce", "old", "--key-separator", ":", stdin="".join(lines))
        os.sync()
        cluster.cli("topic", "alter", "old", "--config=cleanup.policy=compact")
        yield f"and {compacted_mib} MiB are compacted", steady_load(bench, system, seconds)

        cluster.cli("topic", "create", "missed", "--partitions=12")
        producer = pool.submit(cluster.cli, "bench", "produce", "--topic=missed", f"--records={missed_records}", "--duration=2m")
        # The producer first asks any node to create the topic, and gives up if that one is frozen.
        time.sleep(0.3)
        with frozen(cluster.pid(3)):
            producer.result()
            os.sync()
            measurement = pool.submit(steady_load, bench, system, seconds)
            time.sleep(RESUME_SECONDS)
        yield f"and a node catches up with {missed_records} records", measurement.result()
        if not is_in_sync(cluster):
            raise RuntimeError("the node has not caught up")


def steady_load(bench: Bench, system: Strandline, seconds: float) -> Figures:
    # Only the first node is given, since the third one may be frozen.
    client = [bench.binary, "--json", "bench", "load", "--via", "kafka", "--brokers", system.cluster.address("kafka", 1), "--topic", "steady"]
    options = ["--data-dir", system.data, "--warmup", f"{WARM_SECONDS}s", "--duration", f"{seconds}s"]
    return load.request_figures(load.run([*client, *steady.requests(5), *options], seconds))
