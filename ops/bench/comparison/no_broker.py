"""The bytes of the steady load without a broker: one thread for each replica writes them to the disk and syncs them.

This shows the limit of the disk and the host. It leaves out the network, the protocol, checksums, the client's processor time and
the partitions: each replica has one log, and writes each byte once.
"""
import math
import os
import threading
import time
from array import array
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Protocol

from comparison import load
from comparison.process import disk_use, withheld_seconds
from comparison.steady import RECORD_BYTES, RECORDS_PER_REQUEST, REQUESTS_IN_FLIGHT, SteadyPlan
from harness.disk import await_quiet_disk, await_steady_syncs

REQUEST_BYTES = RECORD_BYTES * RECORDS_PER_REQUEST
# As in Strandline. Freeing a whole segment at once would stall the syncs, and flatter the brokers.
FREE_STEP_BYTES = 256 << 10


class Replica(Protocol):
    def store(self, data: memoryview) -> None:
        """Returns when the bytes are synced."""

    def close(self) -> None: ...


class Log:
    """Appends to segments. Another thread frees the oldest one after each roll, in about half the time until the next."""

    def __init__(self, path: Path, mb_per_s: int, plan: SteadyPlan) -> None:
        self.path, self.segment_bytes = path, plan.segment_bytes
        # A broker deletes once its partitions have three segments each. The open segment and the one being freed need room too.
        self.retained = max(0, min(3 * load.PARTITIONS, int(plan.disk_bytes_max / load.REPLICAS / plan.segment_bytes) - 2))
        self.pause = FREE_STEP_BYTES / (2 * mb_per_s * 10**6)
        self.number = 0
        self.file = self.segment(0).open("wb")
        self.cleaner = ThreadPoolExecutor(1)
        self.cleaning: Future[None] = self.cleaner.submit(lambda: None)

    def segment(self, number: int) -> Path:
        return self.path.with_suffix(f".{number}")

    def store(self, data: memoryview) -> None:
        if self.file.tell() + len(data) > self.segment_bytes:
            self.file.close()
            self.cleaning.result()
            self.cleaning = self.cleaner.submit(self.clean, self.number)
            self.number += 1
            self.file = self.segment(self.number).open("wb")
        self.file.write(data)
        self.file.flush()
        os.fdatasync(self.file)

    def clean(self, closed: int) -> None:
        with self.segment(closed).open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        if closed >= self.retained:
            oldest, began = self.segment(closed - self.retained), time.monotonic()
            for step, length in enumerate(reversed(range(0, oldest.stat().st_size, FREE_STEP_BYTES))):
                time.sleep(max(0, began + step * self.pause - time.monotonic()))
                os.truncate(oldest, length)
            oldest.unlink()

    def close(self) -> None:
        self.file.close()
        self.cleaner.shutdown()
        self.cleaning.result()


def write(replica: Replica, began: float, rate: int, requests: int, stop: threading.Event) -> Sequence[float]:
    """Returns when each request was synced, in seconds from `began`. Requests that are due together share a sync, as in a node."""
    data, synced = memoryview(os.urandom(REQUESTS_IN_FLIGHT * REQUEST_BYTES)), array("d")
    try:
        while (first := len(synced)) < requests and not stop.is_set():
            time.sleep(max(0, began + first / rate - time.monotonic()))
            due = max(1, int((time.monotonic() - began) * rate) + 1 - first)
            count = min(due, REQUESTS_IN_FLIGHT, requests - first)
            replica.store(data[:count * REQUEST_BYTES])
            synced.extend([time.monotonic() - began] * count)
    except OSError:
        stop.set()
        raise
    return synced


def percentile(values: list[float], share: float) -> float:
    return sorted(values)[math.ceil(share * len(values)) - 1]


def figures(synced: Sequence[float], rate: int, plan: SteadyPlan) -> dict[str, Any]:
    """Latency counts from when a request was due, and belongs to the second in which it was complete."""
    by_second: list[list[float]] = [[] for _ in range(math.ceil(plan.seconds))]
    for request in range(math.ceil(plan.warm * rate), len(synced)):
        by_second[min(int(synced[request] - plan.warm), len(by_second) - 1)].append(1000 * (synced[request] - request / rate))
    if not (latencies := sorted(ms for second in by_second for ms in second)):
        raise RuntimeError("no request was synced after the warm-up")
    seconds = max(plan.seconds, synced[-1] - plan.warm)
    return {"seconds": round(seconds, 1), "mb_per_s": len(latencies) * REQUEST_BYTES / seconds / 1e6,
            "p50_ms": percentile(latencies, 0.5), "p99_ms": percentile(latencies, 0.99), "p999_ms": percentile(latencies, 0.999),
            "p99_ms_by_second": [round(percentile(second, 0.99), 2) if second else None for second in by_second]}


def measure(parent: Path, mb_per_s: int, plan: SteadyPlan, replica: Callable[[Path], Replica] | None = None) -> dict[str, Any]:
    """Returns the measured fields of a `SteadyRun`. A request is complete when all replicas have synced it; they are logs by default."""
    rate, seconds, stop = mb_per_s * 10**6 // REQUEST_BYTES, plan.warm + plan.seconds, threading.Event()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(prefix="no-broker-", dir=parent)))
        paths = [directory / f"replica-{number}" for number in range(load.REPLICAS)]
        replicas = [stack.enter_context(closing(replica(path) if replica else Log(path, mb_per_s, plan))) for path in paths]
        await_quiet_disk(directory)
        await_steady_syncs(directory)
        pool = stack.enter_context(ThreadPoolExecutor(len(replicas)))
        stack.callback(stop.set)
        began, withheld = time.monotonic() + 0.1, withheld_seconds()
        writers = [pool.submit(write, each, began, rate, int(seconds * rate), stop) for each in replicas]
        stop.wait(began + seconds - time.monotonic())
        stop.set()
        withheld = (withheld_seconds() - withheld) / seconds
        # The replicas stop at different requests.
        synced = [max(times) for times in zip(*(writer.result() for writer in writers), strict=False)]
        # Taken only now, so that it delays no request. The peak was at most one segment of each replica higher.
        disk_bytes = disk_use(directory)
    return figures(synced, rate, plan) | {"filled_disk": False, "disk_bytes_max": disk_bytes, "failed_requests": 0, "withheld": round(withheld, 4)}
