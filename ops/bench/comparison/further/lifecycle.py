"""The measures of nodes that start, idle, fill, die and return: `start`, `create`, `kills`, `bulk-memory` and `catch-up`."""
import itertools
import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from comparison import load
from comparison.bench import Bench, Reading
from comparison.process import Usage, disk_use, resident_mib
from comparison.systems import Strandline
from harness.cluster import Cluster, wait
from harness.script import environment

KEYS = 5000
KILL_INTERVAL_SECONDS = 5
IN_SYNC_SECONDS_MAX = 300


def start(bench: Bench, name: str) -> Iterator[Reading]:
    with bench.strandline(name, size=1) as system:
        yield "one new node", {"ready_ms": ready_ms(system.cluster)}
    with bench.strandline(name) as system:
        yield "three new nodes", {"ready_ms": ready_ms(system.cluster)}
        yield from idle(bench, system, "an idle node")


def create(bench: Bench, name: str) -> Iterator[Reading]:
    partitions = 100 if bench.is_quick else 1000
    with bench.strandline(name) as system:
        began = time.monotonic()
        system.cluster.cli("topic", "create", "many", f"--partitions={partitions}", "--replication=3")
        created = time.monotonic()
        # `Cluster.heal` polls too seldom for this figure.
        wait("all replicas to be in sync", lambda: is_in_sync(system.cluster), IN_SYNC_SECONDS_MAX, every=0.05)
        yield f"{partitions} partitions with 3 replicas", {"created_ms": 1000 * (created - began), "in_sync_ms": 1000 * (time.monotonic() - began)}
        yield from idle(bench, system, "an idle node with these partitions")


def kills(bench: Bench, name: str) -> Iterator[Reading]:
    """The pauses of the input make the producer run for half a minute, so that the kills happen meanwhile."""
    count, lines_between_pauses = (70_000, 10_000) if bench.is_quick else (2_000_000, 60_000)
    lines = list(itertools.islice(keyed_lines(), count))
    if not lines:
        raise RuntimeError("Cargo's registry has no Rust sources, which are the records; run `cargo fetch`")
    done = threading.Event()
    with bench.strandline(name) as system, ThreadPoolExecutor(1) as pool:
        system.cluster.cli("topic", "create", "text", "--partitions=12", "--replication=3")
        killer = pool.submit(kill_in_turn, system.cluster, done)
        try:
            produce_slowly(system.cluster, "text", lines, lines_between_pauses)
        finally:
            done.set()
        kill_count = killer.result()
        output = system.cluster.cli("consume", "text", "--from=earliest", "--exit-at-end", "--format=%k:%v")
    require_same_lines(lines, output.removesuffix("\n").split("\n"))
    yield "none lost, duplicated or out of order", {"records": len(lines), "kills": kill_count}


def bulk_memory(bench: Bench, name: str) -> Iterator[Reading]:
    records = 50_000 if bench.is_quick else 10_500_000
    with bench.strandline(name) as system:
        report = load.run([*bulk_producer(system, 128 << 20), "--records", records, "--duration", "5m"], 300)
        yield "the producer", {"gigabytes": report["bytes"] / 1e9, "mb_per_s": report["bytes_per_second"] / 1e6}
        for pid in system.pids():
            yield "a node", {"peak_mib": resident_mib(pid, peak=True)}


def catch_up(bench: Bench, name: str) -> Iterator[Reading]:
    up_seconds, down_seconds, seconds = (2, 2, 8) if bench.is_quick else (5, 8, 40)
    with bench.strandline(name, dev=False) as system, ThreadPoolExecutor(1) as pool:
        cluster = system.cluster
        producer = pool.submit(load.run, [*bulk_producer(system, 384 << 20), "--duration", f"{seconds}s"], seconds)
        time.sleep(up_seconds)
        cluster.stop(3, signal.SIGKILL)
        time.sleep(down_seconds)
        behind_mib = (disk_use(cluster.data(1)) - disk_use(cluster.data(3))) / 2**20
        cluster.start(3)
        began = time.monotonic()
        cluster.heal(IN_SYNC_SECONDS_MAX)
        yield f"a node that was down for {down_seconds} s", {"behind_mib": behind_mib, "in_sync_ms": 1000 * (time.monotonic() - began)}
        if producer.done():
            bench.notes.append(f"{name}: the producer had ended before the node was in sync")
        yield "the producer", {"mb_per_s": producer.result()["bytes_per_second"] / 1e6}


def ready_ms(cluster: Cluster) -> float:
    """As `strandline dev` reports it."""
    assert cluster.dev
    return 1000 * float(re.findall(r"^ready after ([\d.]+) s", cluster.dev.log.read_text(), re.MULTILINE)[0])


def idle(bench: Bench, system: Strandline, row: str) -> Iterator[Reading]:
    """A reading for each node."""
    settle_seconds, seconds = (0, 1) if bench.is_quick else (5, 10)
    time.sleep(settle_seconds)
    memory = {pid: resident_mib(pid) for pid in system.pids()}
    before = {pid: Usage.of([pid]) for pid in memory}
    time.sleep(seconds)
    for pid, usage in before.items():
        yield row, {"resident_mib": memory[pid], "core_percent": 100 * Usage.of([pid]).since(usage).cpu_seconds / seconds}


def is_in_sync(cluster: Cluster) -> bool:
    return cluster.try_status().get("under_replicated") == 0


def bulk_producer(system: Strandline, retention_bytes: int) -> list[object]:
    """Retention deletes old segments, so that the disk need not hold three times the data."""
    return [*system.cluster.command, "--json", "bench", "produce", "--topic", "bulk", "--partitions", load.PARTITIONS, "--replication", load.REPLICAS,
            "--size", 1024, "--config", f"retention.bytes={retention_bytes}", "--config", f"segment.bytes={64 << 20}"]


def keyed_lines() -> Iterator[str]:
    """Lines of `KEY:NUMBER TEXT`, with the text of the Rust sources in Cargo's registry."""
    registry = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")) / "registry/src"
    number = 0
    for file in sorted(filter(Path.is_file, registry.rglob("*.rs"))):
        text = file.read_bytes().decode(errors="ignore").replace("\r", "").replace(":", ";")
        for line in text.removesuffix("\n").split("\n"):
            number += 1
            yield f"key-{number % KEYS}:{number} {line}"


def kill_in_turn(cluster: Cluster, done: threading.Event) -> int:
    """Returns the number of kills."""
    count = 0
    while not done.wait(KILL_INTERVAL_SECONDS):
        cluster.kill(cluster.nodes[count % len(cluster.nodes)])
        count += 1
    return count


def produce_slowly(cluster: Cluster, topic: str, lines: list[str], lines_between_pauses: int) -> None:
    command = [*cluster.command, "produce", topic, "--key-separator", ":"]
    with subprocess.Popen(command, env=environment(), stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, encoding="utf-8") as producer:
        assert producer.stdin
        for first in range(0, len(lines), lines_between_pauses):
            print(*lines[first:first + lines_between_pauses], sep="\n", file=producer.stdin, flush=True)
            time.sleep(1)
    if producer.returncode:
        raise RuntimeError(f"strandline produce ended with {producer.returncode}")


def require_same_lines(written: list[str], read: list[str]) -> None:
    """Each line must have been read once, and after the earlier lines of its key."""
    if sorted(written) != sorted(read):
        raise RuntimeError(f"the {len(read)} records that were read differ from the {len(written)} that were produced")
    last_numbers: dict[str, int] = {}
    for line in read:
        key, _, value = line.partition(":")
        number = int(value.partition(" ")[0])
        if number <= last_numbers.get(key, 0):
            raise RuntimeError(f"out of order: {line}")
        last_numbers[key] = number
