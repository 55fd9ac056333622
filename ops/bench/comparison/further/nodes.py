"""The measure `nodes`: the processor time and memory that each node needs as a cluster gets more nodes and more partitions.

A cluster of each size is measured while it is idle and while groups commit offsets: first one group, whose commits are too far
apart to be batched, then twenty at the same moments. Then the clients of the measure `commits` commit offsets at full speed, and
after that transactions of one record. With --partitions, the smallest cluster finally gets that many partitions.
Its last node gets none of them, so its memory shows the metadata alone.
"""
import statistics
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import NamedTuple

from comparison import commits
from comparison.bench import Bench, Reading, say
from comparison.load import Figures
from comparison.operations import NAME, SETTLE_SECONDS, Committer, Service
from comparison.process import anonymous_mib, thread_seconds
from comparison.systems import System
from harness import wire
from harness.cluster import Cluster

REPEATS_PER_SECOND = 50
GROUPS = 20
TOPIC_PARTITIONS = 500


class Load(NamedTuple):
    """The cores that the nodes used while an operation was repeated."""
    repeats_per_second: float
    metadata_leader: float
    # The median.
    other_node: float


def sizes(bench: Bench, name: str) -> Iterator[Reading]:
    settle_seconds = 1 if bench.is_quick else SETTLE_SECONDS
    seconds = bench.seconds or (1 if bench.is_quick else 8)
    cluster_sizes = bench.cluster_sizes or ([4] if bench.is_quick else [5, 15, 30])
    for size in cluster_sizes:
        with bench.many_nodes(name, size) as system:
            yield from paced_commits(system.cluster, settle_seconds, seconds)
            yield from commits_at_full_speed(system, seconds)
            if bench.partitions and size == min(cluster_sizes):
                yield partitions(system.cluster, bench.partitions, settle_seconds, seconds)


def paced_commits(cluster: Cluster, settle_seconds: float, seconds: float) -> Iterator[Reading]:
    with Service(cluster.bootstrap) as service, ExitStack() as stack, ThreadPoolExecutor(GROUPS) as threads:
        groups = []
        for group in (f"group-{number}" for number in range(GROUPS)):
            connection = stack.enter_context(closing(wire.Connection(*service.cluster.coordinator(group))))
            groups.append(Committer(connection, NAME, group))
        time.sleep(settle_seconds)
        idle = observe(cluster, seconds)
        single = observe(cluster, seconds, groups[0].commit)
        batched = observe(cluster, seconds, lambda: list(threads.map(Committer.commit, groups)))
    yield f"{len(cluster.nodes)} nodes, idle", core_percents(idle)
    yield f"{len(cluster.nodes)} nodes, a commit of one group", per_commit(single, idle, 1)
    yield f"{len(cluster.nodes)} nodes, a commit of {GROUPS} groups", per_commit(batched, idle, GROUPS)


def commits_at_full_speed(system: System, seconds: float) -> Iterator[Reading]:
    plan = commits.CommitsPlan(seconds, compile=0)
    for mode in (commits.OFFSETS, commits.TRANSACTIONS):
        found = commits.measure(system, plan, say, mode)
        figures = {name: found[name] for name in ("per_s", "p50_ms", "nodes_us", "busiest_node_us", "median_node_us", "failed_requests")}
        yield f"{found['nodes']} nodes, {mode} of {commits.CLIENTS} clients at full speed", figures


def partitions(cluster: Cluster, count: int, settle_seconds: float, seconds: float) -> Reading:
    *holders, last = cluster.nodes
    cluster.cli("cluster", "cordon", str(last))
    before = {node: anonymous_mib(cluster.pid(node)) for node in cluster.nodes}
    for first in range(0, count, TOPIC_PARTITIONS):
        cluster.cli("topic", "create", f"many-{first}", f"--partitions={min(TOPIC_PARTITIONS, count - first)}", "--replication=3")
    cluster.heal(120)
    time.sleep(settle_seconds)
    growth = {node: anonymous_mib(cluster.pid(node)) - before[node] for node in cluster.nodes}
    memory = {"growth_without_replicas_mib": growth[last], "growth_with_replicas_mib": statistics.median(growth[node] for node in holders)}
    return f"{count} idle partitions, {3 * count // len(holders)} replicas on a node", memory | core_percents(observe(cluster, seconds))


def observe(cluster: Cluster, seconds: float, operation: Callable[[], object] = lambda: None) -> Load:
    leader = cluster.metadata_leader()
    before = {node: thread_seconds(cluster.pid(node)) for node in cluster.nodes}
    began = time.monotonic()
    repeats = 0
    while (now := time.monotonic()) < began + seconds:
        operation()
        repeats += 1
        time.sleep(max(0, now + 1 / REPEATS_PER_SECOND - time.monotonic()))
    elapsed = time.monotonic() - began
    cores = {node: (thread_seconds(cluster.pid(node)) - before[node]) / elapsed for node in cluster.nodes}
    if cluster.metadata_leader() != leader:
        raise RuntimeError("the metadata leader changed during a measurement; choose smaller sizes or a quieter machine")
    return Load(repeats / elapsed, cores[leader], statistics.median(cores[node] for node in cluster.nodes if node != leader))


def core_percents(load: Load) -> Figures:
    return {"metadata_leader_core_percent": 100 * load.metadata_leader, "other_node_core_percent": 100 * load.other_node}


def per_commit(busy: Load, idle: Load, groups: int) -> Figures:
    rate = busy.repeats_per_second * groups
    return {"metadata_leader_us": 1e6 * (busy.metadata_leader - idle.metadata_leader) / rate,
            "other_node_us": 1e6 * (busy.other_node - idle.other_node) / rate, "commits_per_s": rate}
