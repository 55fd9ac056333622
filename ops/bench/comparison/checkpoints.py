"""The measure `checkpoints`: the longest write while Strandline's checkpoints sync thousands of logs with a few new bytes each."""
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor

from comparison import bulk
from comparison.load import Figures
from comparison.process import resident_mib
from comparison.systems import Strandline
from comparison.thin.producers import PacedProducer

LOGS = 6000
COUNT = 3
# A full journal file starts a checkpoint. This load fills one in well under a minute, but not before it has written to every log.
WRITES_PER_SECOND = 500
RECORD_BYTES = 4096
SECONDS_MAX = 240
POLL_SECONDS = 0.2
# A checkpoint still cleans up after it has written its file.
CLEANUP_SECONDS = 1


def measure(system: Strandline, topic: str, logs: int, count: int) -> Figures:
    """Writes to an empty topic with `logs` partitions until each node has finished `count` checkpoints.

    The first write to a log may create its files, so those writes have their own figure.
    """
    pids = system.pids()
    producer = PacedProducer(system.addresses, topic, RECORD_BYTES, WRITES_PER_SECOND)
    first_latencies_ms = producer.run(logs / WRITES_PER_SECOND)
    done = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        writes = pool.submit(producer.run, SECONDS_MAX, done.is_set)
        try:
            await_checkpoints(system, count, writes)
            time.sleep(CLEANUP_SECONDS)
        finally:
            done.set()
    latencies_ms = writes.result()
    bulk.require_records(system, topic, len(first_latencies_ms) + len(latencies_ms))
    return bulk.percentiles(latencies_ms) | {
        "longest_first_ms": max(first_latencies_ms),
        "peak_mib": sum(resident_mib(pid, peak=True) for pid in pids),
        "seconds": len(latencies_ms) / WRITES_PER_SECOND,
    }


def await_checkpoints(system: Strandline, count: int, writes: Future[list[float]]) -> None:
    """Counts the changes of each node's checkpoint file, which works with every release. Fails if `writes` end first."""
    files = [system.cluster.data(node) / "checkpoint" for node in system.cluster.nodes]
    modification_times = {file: {file.stat().st_mtime_ns} for file in files}
    finished = 0
    while finished < count:
        if writes.done():
            records = len(writes.result())
            raise RuntimeError(f"a node finished only {finished} of {count} checkpoints during {records} writes")
        time.sleep(POLL_SECONDS)
        for file, times in modification_times.items():
            times.add(file.stat().st_mtime_ns)
        finished = min(map(len, modification_times.values())) - 1
