"""The measure `commits`: the most offset commits that a cluster takes in a second, and what one costs its nodes.

Each group has a client of its own (`clients/crowd`), which sends its next commit when it has the response.
"""
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Any

from comparison import jvm, load
from comparison.crowd import SET_UP_SECONDS_MAX, GoClient, is_compiling
from comparison.process import Usage, compiler_seconds
from comparison.systems import NODES, System

CLIENTS = 200
# Of the clusters. Only builds of Strandline run with more than three nodes.
SIZES = (len(NODES), 9)
# The modes of the client.
OFFSETS, TRANSACTIONS = "commits", "transactions"
# Transactions spread evenly over 3, 9 and 30 nodes.
PARTITIONS = 90
# Each client's pause between the commits of a light load, which leaves processor time to the compilers of JVMs.
LIGHT_PAUSE_MS = 100
# The client's heap is small. Beyond this limit it would only pay for touching new memory.
CLIENT_MEMORY = "512MiB"


@dataclass(frozen=True)
class CommitsPlan:
    """Durations in seconds."""
    seconds: float = 10
    # Of the light load, and then of the full one. Both are repeated while JVMs compile, for at most `compile` together.
    warm: float = 3
    compile: float = jvm.WARM_UP_SECONDS_MAX

    @property
    def seconds_max(self) -> float:
        """For one cluster, with the start of its nodes."""
        return 600 + SET_UP_SECONDS_MAX + self.compile + 3 * self.warm + self.seconds


QUICK = CommitsPlan(seconds=2, warm=0.5, compile=0)


@dataclass
class CommitsRun:
    """One cluster of one system. It names its own version and machine, since it may be measured apart from all other figures."""
    system: str
    version: str
    taken_at: str
    machine: str
    nodes: int
    seconds: float
    per_s: float
    p50_ms: float
    p99_ms: float
    failed_requests: int
    # Of all nodes together.
    cores: float
    compiling_cores: float
    # The processor time for one commit.
    nodes_us: float
    busiest_node_us: float
    median_node_us: float
    # As in `Results`.
    build: str | None = None

    def remarks(self) -> Iterator[str]:
        """The reasons to distrust the figures."""
        if self.failed_requests:
            yield f"{self.failed_requests} requests failed"
        if is_compiling(self.cores, self.compiling_cores):
            yield f"the JVMs still compiled with {self.compiling_cores:.3f} cores"


def measure(system: System, plan: CommitsPlan, say: Callable[[str], None], mode: str = OFFSETS) -> dict[str, Any]:
    """Loads running nodes, and returns the measured fields of a `CommitsRun`."""
    load.await_ready(system)
    with load.topic(system, mode, PARTITIONS) as topic, closing(GoClient([mode, system.addresses, topic], CLIENT_MEMORY, say)) as client:
        began = time.monotonic()
        client.run(CLIENTS, LIGHT_PAUSE_MS)
        jvm.warm_up(system.pids(), partial(time.sleep, plan.warm), plan.compile * 3 / 4, say)
        # The full load takes other branches, so JVMs compile again.
        client.run(CLIENTS, 0)
        jvm.warm_up(system.pids(), partial(time.sleep, plan.warm), max(plan.warm, began + plan.compile - time.monotonic()), say)
        return observe(system, client, plan.seconds)


def observe(system: System, client: GoClient, seconds: float) -> dict[str, Any]:
    pids = system.pids()
    compiled = compiler_seconds(pids)
    client.run(CLIENTS, 0)
    before = {pid: Usage.of([pid]) for pid in pids}
    began = time.monotonic()
    time.sleep(seconds)
    used = [Usage.of([pid]).since(before[pid]).cpu_seconds for pid in pids]
    seconds = time.monotonic() - began
    report = client.run(CLIENTS, 0)
    committed = report["delivery"]
    if not committed["count"]:
        raise RuntimeError(f"no commit succeeded in {seconds:.0f} s")
    us_by_node = [1e6 * cpu_seconds / committed["count"] for cpu_seconds in used]
    return {
        "nodes": len(pids),
        "seconds": round(seconds, 1),
        "per_s": committed["count"] / seconds,
        "p50_ms": committed["p50_ms"],
        "p99_ms": committed["p99_ms"],
        "failed_requests": report["failures"],
        "cores": sum(used) / seconds,
        "compiling_cores": (compiler_seconds(pids) - compiled) / seconds,
        "nodes_us": sum(us_by_node),
        "busiest_node_us": max(us_by_node),
        "median_node_us": statistics.median(us_by_node),
    }
