"""The measure `profile`: three nodes on their costliest paths, which are small requests at a steady rate, bulk writes, and reads.

Processor time is in seconds for each GB of records. The clients are those of the rounds and of the steady load, with shorter loads.
"""
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from comparison import load, samples, steady
from comparison.bench import Bench, Reading
from comparison.load import Figures
from comparison.process import write_back
from comparison.systems import System
from harness.disk import await_quiet_disk, await_steady_syncs

STEADY_MB_PER_S = 5
READ_PASSES = 5


def paths(bench: Bench, name: str) -> Iterator[Reading]:
    bulk_seconds, read_records, steady_seconds = (1, 10_000, 2) if bench.is_quick else (5, 300_000, 20)
    with bench.new_system(name) as system:
        load.await_ready(system)
        # New nodes write their journal files in advance.
        with load.topic(system, "warm-up") as topic:
            load.produce(system, topic, 1024, 3)
        with load.topic(system, "bulk") as topic:
            produce = load.librdkafka("produce", system, topic, "-s", 1024, "-t", bulk_seconds, *load.BUFFER)
            yield "produce, 1 KiB records", profile(system, partial(transfer, produce))
            write_back(system.directory)
            consume = load.librdkafka("consume", system, topic, "-n", read_records, "-t", 30)
            # Brings back what has left the page cache.
            transfer(consume)
            yield "consume, just written", profile(system, partial(transfer, consume, READ_PASSES))
            # The bulk topic stays, since its deletion would keep the disk busy.
            with load.topic(system, "steady") as small:
                yield f"steady, {STEADY_MB_PER_S} MB/s", profile(system, partial(small_requests, system, bench.binary, small, steady_seconds))


def profile(system: System, work: Callable[[], Figures]) -> Figures:
    await_quiet_disk(system.directory)
    await_steady_syncs(system.directory)
    found, seconds = samples.sample(system.directory / "perf.data", system.pids(), work)
    gigabytes = found.pop("gigabytes")
    return found | {f"{kind}, s/GB": seconds.get(kind, 0) / gigabytes for kind in samples.KINDS}


def small_requests(system: System, client: Path, topic: str, seconds: float) -> Figures:
    report = load.run([*steady.client(system, client, topic), *steady.requests(STEADY_MB_PER_S), "--warmup", "1ms", "--duration", f"{seconds}s"], seconds)
    return load.request_figures(report) | {"gigabytes": report["records_acknowledged"] * steady.RECORD_BYTES / 1e9}


def transfer(command: list[object], passes: int = 1) -> Figures:
    reports = [load.run(command, 30) for _ in range(passes)]
    size, seconds = (sum(report[field] for report in reports) for field in ("bytes", "seconds"))
    return {"mb_per_s": size / seconds / 1e6, "gigabytes": size / 1e9}
