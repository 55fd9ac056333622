"""The measure `sick-node`: the latency of a light load while the node that leads the metadata is sick. Each case gets a new cluster."""
import json
import math
import os
import signal
import struct
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from comparison import load, steady
from comparison.install import home
from comparison.systems import Strandline, System
from harness import wire
from harness.clients import PYTHON3


class Case(NamedTuple):
    title: str
    # Of `strandline dev --faults`. Other systems do not run such a case.
    fault: str | None = None
    sync_ms: int = 0
    # In each second.
    pause_seconds: float = 0


CASES = {
    "healthy": Case("healthy"),
    "killed": Case("killed", fault="kill"),
    "hung-disk": Case("on a disk that hangs", sync_ms=600_000),
    "slow-disk": Case("on a disk with syncs of 200 ms", sync_ms=200),
    "slow-network": Case("200 ms slow on the network", fault="slow"),
    "stutter": Case("paused for 0.4 s of each second", pause_seconds=0.4),
    "isolated": Case("cut off from the other nodes", fault="isolate"),
}
# For each system, its names in the table with the settings of the topic.
VARIANTS = {
    "strandline": {"strandline": "min.insync.replicas=2"},
    "before": {"before": "min.insync.replicas=2"},
    "kafka": {"kafka": "min.insync.replicas=2", "kafka-sync": "min.insync.replicas=2,flush.messages=1"},
}
NAMES = steady.NAMES | {"kafka-sync": "Kafka, `flush.messages=1`"}
SECONDS, QUICK_SECONDS, SETTLED_SECONDS = 30, 12, 10
WARM_SECONDS, JVM_WARM_SECONDS = 3, 20
# For one case, with the start of its nodes.
SECONDS_MAX = 600
DESCRIBE_QUORUM = 55
TOPIC = "sick"


@dataclass
class SickRun:
    """One system in one case. A latency is None if those writes or commits never succeeded."""
    system: str
    version: str
    taken_at: str
    machine: str
    case: str
    longest_ms: float | None
    # From SETTLED_SECONDS on.
    p50_ms: float | None
    p99_ms: float | None
    commit_p50_ms: float | None
    # As in `Results`.
    boot_id: str | None = None
    build: str | None = None


@contextmanager
def slowable_disks(orders: Path) -> Iterator[None]:
    """Processes that start in this context delay their syncs as the files in `orders` say (`slow_disk.c`)."""
    before = dict(os.environ)
    os.environ.update(LD_PRELOAD=str(home("sick-node") / "slow_disk.so"), SLOW_DISK=str(orders))
    try:
        yield
    finally:
        os.environ.clear()
        os.environ.update(before)


def metadata_leader(system: System) -> int:
    if isinstance(system, Strandline):
        return system.cluster.metadata_leader()
    topic = b"__cluster_metadata"
    # One topic with partition 0, in the flexible encoding.
    request = bytes([0, 2, len(topic) + 1]) + topic + struct.pack(">bi3x", 2, 0)
    with closing(wire.Connection("127.0.0.1", system.port + 1)) as connection:
        error, partition_error, leader = connection.call(DESCRIBE_QUORUM, 0, request).take(f"xh{len(topic) + 7}xhi")
    if error or partition_error:
        raise RuntimeError(f"DescribeQuorum: error {error or partition_error}")
    return leader


def sicken(system: System, case: Case, orders: Path, seconds: float) -> float:
    """Keeps the metadata's leader sick for that long, and returns when that began."""
    node = metadata_leader(system)
    pid = system.pids()[node - 1]
    if case.sync_ms and "slow_disk.so" not in Path(f"/proc/{pid}/maps").read_text():
        raise RuntimeError("the node has not loaded slow_disk.so; is it linked statically?")
    order, began = orders / str(pid), time.monotonic()
    if case.fault and isinstance(system, Strandline):
        system.cluster.fault(case.fault, node)
    order.write_bytes(bytes(case.sync_ms))
    try:
        while time.monotonic() < began + seconds:
            if case.pause_seconds:
                os.kill(pid, signal.SIGSTOP)
                time.sleep(case.pause_seconds)
                os.kill(pid, signal.SIGCONT)
            time.sleep(1 - case.pause_seconds)
    finally:
        order.unlink()
        if case.pause_seconds:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
    if case.fault and isinstance(system, Strandline):
        system.cluster.fault("heal", node)
    return began


def measure(system: System, config: str, case: Case, orders: Path, seconds: float) -> dict[str, Any]:
    """The figures of a `SickRun`. The system must have started within `slowable_disks`."""
    load.await_ready(system)
    keys = [word for setting in config.split(",") for word in ("-c", setting)]
    load.run(load.librdkafka("create", system, TOPIC, "-p", load.PARTITIONS, "-R", load.REPLICAS, *keys))
    command = [PYTHON3, str(home("sick-node") / "writer.py"), system.addresses, TOPIC, str(load.PARTITIONS)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as writer:
        if not (writer.stdout and writer.stdout.readline()):
            raise RuntimeError(f"the writer ended with {writer.wait()}")
        time.sleep(WARM_SECONDS if isinstance(system, Strandline) else JVM_WARM_SECONDS)
        began = sicken(system, case, orders, seconds)
        samples = json.loads(writer.communicate()[0])

    def quantile(kind: str, since: float, share: float) -> float | None:
        ordered = sorted(took for at, took in samples[kind] if since <= at - began < seconds)
        took = ordered[int(share * (len(ordered) - 1))] if ordered else math.inf
        return 1000 * took if took < math.inf else None

    return {"longest_ms": quantile("writes", -0.5, 1), "p50_ms": quantile("writes", SETTLED_SECONDS, 0.5),
            "p99_ms": quantile("writes", SETTLED_SECONDS, 0.99), "commit_p50_ms": quantile("commits", SETTLED_SECONDS, 0.5)}
