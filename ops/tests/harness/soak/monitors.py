"""Threads that put the status, the alerts and the nodes' resources into the history."""
import contextlib
import http.client
import json
import os
import re
from collections import Counter
from pathlib import Path

from ..clients import SDK
from ..hosts.history import OK
from ..hosts.workload import Workload
from .cluster import SoakCluster
from .commands import CommandWorker
from .prometheus import Prometheus
from .timeline import COUNTERS

SAMPLE_SECONDS = 10


class StatusMonitor(CommandWorker):
    role = "status"

    def step(self) -> None:
        recorder = self.workload.recorder
        operation = recorder.invoke("script", "status", {})
        outcome, output = self.strandline("cluster", "status", "--json")
        if not self.stopping.is_set():
            recorder.complete(operation, outcome, json.loads(output) if outcome == OK else {"why": f"the command failed; see {self.name}.txt"})


class Sampler(CommandWorker):
    role = "sampler"

    def __init__(self, workload: Workload, cluster: SoakCluster, prometheus: Prometheus, bucket: Path) -> None:
        super().__init__(workload, SDK)
        self.cluster = cluster
        self.prometheus = prometheus
        self.bucket = bucket

    def run(self) -> None:
        while not self.stopping.wait(SAMPLE_SECONDS):
            self.step()

    def step(self) -> None:
        processes: dict[str, dict[str, float]] = {"MinIO": {"bucket": sizes(self.bucket).total()}}
        for node, server in list(self.cluster.servers.items()):
            # The node may be starting or ending.
            with contextlib.suppress(OSError, http.client.HTTPException):
                processes[f"node {node}, process {server.pid}"] = self.measure(node, server.pid)
        self.workload.recorder.note("sample", processes=processes, load=os.getloadavg()[0])
        self.workload.recorder.note("alerts", firing=self.prometheus.firing(), scraped=self.prometheus.scraped())

    def measure(self, node: int, pid: int) -> dict[str, float]:
        """Asks the kernel where it can, and not the node."""
        metrics = self.cluster.metrics(node)
        files = len(os.listdir(f"/proc/{pid}/fd"))
        status = {name: int(value) for name, value in re.findall(r"^(\w+):\s+(\d+)", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)}
        if "VmRSS" not in status:
            raise ProcessLookupError(pid)
        disk = sizes(self.cluster.data(node))
        snapshot = max(self.cluster.data(node).glob("raft/snapshots/*.snapshot"), default=None)
        return {
            "memory": status["VmRSS"] * 1024,
            "heap": status["RssAnon"] * 1024,
            "files": files,
            "threads": status["Threads"],
            "journal": disk.pop("journal", 0),
            **({"metadata": snapshot.stat().st_size} if snapshot else {}),
            "metadata_files": sum(disk.pop(f"raft/{part}", 0) for part in ("log", "state", "snapshots")),
            "disk": disk.total(),
            **{name: metrics[name] for name in [*COUNTERS, "process_cpu_seconds_total", "storage_tail_cache_bytes", "tier_cache_bytes"]},
        }


def sizes(root: Path) -> Counter[str]:
    """The bytes of the files in each directory below `root`."""
    found: Counter[str] = Counter()
    for directory, _, names in os.walk(root):
        relative = os.path.relpath(directory, root)
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                found[relative] += os.path.getsize(f"{directory}/{name}")
    return found
