"""The measures `bulk` and `beside-bulk`: what a gigabyte costs the nodes, and how long small writes wait for it."""
import multiprocessing
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from comparison import load
from comparison.load import Figures
from comparison.process import Usage, reset_peak, resident_mib
from comparison.systems import System
from comparison.thin.connection import TIMEOUT_SECONDS
from comparison.thin.consumer import Consumer
from comparison.thin.producers import BULK_RECORD_BYTES, BulkProducer, PacedProducer
from harness import wire

SMALL_RECORD_BYTES = 100
SMALL_WRITES_PER_SECOND = 200
# Small writes count once the bulk has filled the brokers' queues.
RAMP_SECONDS = 1


def produce(system: System, topic: str, seconds: float) -> Figures:
    """Fills an empty topic at full speed."""
    producer = BulkProducer(system.addresses, topic)
    figures = costs(system, lambda: producer.run(seconds))
    require_records(system, topic, figures["records"])
    return figures


def consume(system: System, topic: str, seconds: float) -> Figures:
    """Reads the records of `produce`. Repeats a measurement that needed the disk, as `load.consume_from_memory` does."""
    consumer = Consumer(system.addresses, topic)
    figures = costs(system, lambda: consumer.run(seconds))
    if figures["from_disk"] > load.FROM_DISK_MAX:
        figures = costs(system, lambda: consumer.run(seconds))
    return figures


def small_writes_beside(system: System, bulk_topic: str, small_topic: str, seconds: float) -> Figures:
    """The latency of the small writes and the rate of the bulk, which lasts until the last small write is acknowledged."""
    bulk_producer = BulkProducer(system.addresses, bulk_topic)
    small_producer = PacedProducer(system.addresses, small_topic, SMALL_RECORD_BYTES, SMALL_WRITES_PER_SECOND)
    total_seconds = RAMP_SECONDS + seconds
    # In their own process, the small writes do not share the interpreter's lock with the bulk.
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        # The start of that process must not be measured.
        pool.apply_async(os.getpid).get(TIMEOUT_SECONDS)
        small_writes = pool.apply_async(small_producer.run, [total_seconds])
        bulk = costs(system, lambda: bulk_producer.run(total_seconds + TIMEOUT_SECONDS, small_writes.ready))
        latencies_ms = small_writes.get(TIMEOUT_SECONDS)
    require_records(system, bulk_topic, bulk["records"])
    require_records(system, small_topic, len(latencies_ms))
    counted = latencies_ms[RAMP_SECONDS * SMALL_WRITES_PER_SECOND:]
    return percentiles(counted) | {"mb_per_s": bulk["mb_per_s"]}


def costs(system: System, client: Callable[[], int]) -> Figures:
    """Runs a thin client, which returns its number of records, and relates the processor time to the bytes of their values."""
    pids = system.pids()
    for pid in pids:
        reset_peak(pid)
    nodes_before = Usage.of(pids)
    client_before = time.process_time()
    began = time.monotonic()
    records = client()
    seconds = time.monotonic() - began
    client_seconds = time.process_time() - client_before
    nodes = Usage.of(pids).since(nodes_before)
    if not records:
        raise RuntimeError("the client transferred no records")
    value_bytes = records * BULK_RECORD_BYTES
    return {
        "mb_per_s": value_bytes / seconds / 1e6,
        "nodes_s_per_gb": nodes.cpu_seconds / (value_bytes / 1e9),
        "client_s_per_gb": client_seconds / (value_bytes / 1e9),
        "peak_mib": sum(resident_mib(pid, peak=True) for pid in pids),
        "from_disk": nodes.read / value_bytes,
        "records": records,
    }


def percentiles(latencies_ms: list[float]) -> Figures:
    ordered = sorted(latencies_ms)
    return {"p50_ms": ordered[len(ordered) // 2], "p99_ms": ordered[len(ordered) * 99 // 100], "longest_ms": ordered[-1]}


@contextmanager
def empty_topic(system: System, name: str, partitions: int = load.PARTITIONS) -> Iterator[str]:
    """Like `load.topic`, but also waits until every leader serves its partitions, since the thin client does not retry."""
    with load.topic(system, name, partitions):
        require_records(system, name, 0)
        yield name


def require_records(system: System, topic: str, acknowledged: float) -> None:
    end_offsets = wire.Cluster(system.addresses).offsets(topic, wire.LATEST)
    stored = sum(end_offsets.values())
    if stored != acknowledged:
        raise RuntimeError(f"topic {topic} has {stored} records, but {acknowledged} were acknowledged")
