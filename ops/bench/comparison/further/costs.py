"""The measure `costs`: the work of three nodes for one record, one empty fetch, one heartbeat and one commit.

A client repeats one operation at a low rate, so that no two are batched. The counts of the idle cluster, taken before and
afterwards, are subtracted. Debug builds work too, but wake-ups depend on timing: compare builds of one kind.

Messages are TCP segments with data on the peer connections; one segment may hold several frames. A wake-up is a thread that
went to sleep. Allocations are calls of mimalloc, which only a program with symbols shows.
"""
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from comparison.bench import Bench, Reading, say
from comparison.load import Figures
from comparison.operations import SETTLE_SECONDS, Service
from comparison.samples import perf
from harness.cluster import Cluster

OPERATIONS_PER_SECOND = 25
MESSAGES, ALLOCATIONS = "messages", "allocations"
# The options of `perf stat` for each event of a column.
Events = dict[str, list[list[str]]]
KERNEL_EVENTS: Events = {
    # 1 and 2 are the two states of sleep. A thread that is preempted stays runnable.
    "wake-ups": [["--event", "sched:sched_switch", "--filter", "prev_state & 3"]],
    "system calls": [["--event", "raw_syscalls:sys_enter"]],
    "of them futex": [["--event", "syscalls:sys_enter_futex"]],
    "of them syncs": [["--event", f"syscalls:sys_enter_{name}"] for name in ("fdatasync", "fsync")],
}
# The functions behind Rust's alloc, alloc_zeroed and realloc.
ALLOCATOR = ("mi_malloc_aligned", "mi_zalloc_aligned", "mi_realloc_aligned")


@contextmanager
def allocation_events(binary: Path) -> Iterator[Events]:
    """Places uprobes on the allocator. Without them there is no such column."""
    group = f"strandline_{os.getpid()}"
    probes = [word for name in ALLOCATOR for word in ("--add", f"{group}:{name}={name}")]
    try:
        placed = subprocess.run(["perf", "probe", "--no-demangle", "--exec", binary, *probes], capture_output=True, text=True, timeout=120)
        if placed.returncode:
            say(f"allocations are not counted: {placed.stderr.strip()}")
        yield {} if placed.returncode else {ALLOCATIONS: [["--event", f"{group}:{name}"] for name in ALLOCATOR]}
    finally:
        subprocess.run(["perf", "probe", "--quiet", "--del", f"{group}:*"], timeout=60)


def peer_segments(cluster: Cluster) -> int:
    """Sent so far, in both directions of the open connections between the nodes."""
    ports = " or ".join(f"{end} = {cluster.address('peer', node)}" for node in cluster.nodes for end in ("src", "dst"))
    sockets = subprocess.run(["ss", "--tcp", "--info", "--numeric", ports], stdout=subprocess.PIPE, text=True, check=True, timeout=30)
    return sum(map(int, re.findall(r"\bdata_segs_out:(\d+)", sockets.stdout)))


def count(cluster: Cluster, events: Events, operation: Callable[[], object], repeats: int) -> tuple[Figures, float]:
    """Returns the counts of all nodes while an operation is repeated, and the seconds that this took."""
    file = cluster.directory / "counts.csv"
    options = [word for column in events.values() for event in column for word in event]
    with perf("stat", "--field-separator", ",", "--output", str(file), "--pid", ",".join(str(cluster.pid(node)) for node in cluster.nodes), *options):
        began, segments = time.monotonic(), peer_segments(cluster)
        for _ in range(repeats):
            # A late operation delays the following ones. Catching up would let the nodes batch their work.
            due = time.monotonic() + 1 / OPERATIONS_PER_SECOND
            operation()
            time.sleep(max(0, due - time.monotonic()))
        segments, seconds = peer_segments(cluster) - segments, time.monotonic() - began
    counts = {event: int(value) for value, event in re.findall(r"^(\d+),,([^,]+),", file.read_text(), re.MULTILINE)}
    return {MESSAGES: segments} | {title: sum(counts[event[1]] for event in column) for title, column in events.items()}, seconds


def per_operation(bench: Bench, name: str) -> Iterator[Reading]:
    repeats = round(OPERATIONS_PER_SECOND * (bench.seconds or (1 if bench.is_quick else 5)))
    with allocation_events(bench.builds[name]) as allocations, bench.strandline(name, dev=False) as system, Service(system.addresses) as service:
        cluster = system.cluster
        events, operations = KERNEL_EVENTS | allocations, service.operations()
        for operation in operations.values():
            operation()
        time.sleep(1 if bench.is_quick else SETTLE_SECONDS)
        before, before_seconds = count(cluster, events, lambda: None, repeats)
        busy = {title: count(cluster, events, operation, repeats) for title, operation in operations.items()}
        time.sleep(2)
        after, after_seconds = count(cluster, events, lambda: None, repeats)
    idle = {column: (before[column] + after[column]) / (before_seconds + after_seconds) for column in before}
    for title, (counts, seconds) in busy.items():
        yield title, {column: (counts[column] - idle[column] * seconds) / repeats for column in idle}
    # The difference between the two idle counts shows how far the other rows may be off.
    noise = {column: abs(before[column] / before_seconds - after[column] / after_seconds) / OPERATIONS_PER_SECOND for column in idle}
    yield "uncertainty of these", noise
    yield "idle second", idle
