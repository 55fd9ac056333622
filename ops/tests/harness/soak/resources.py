"""Checks that the nodes' resources are flat after the first quarter of the run."""
import statistics
from array import array
from bisect import bisect_left
from collections import defaultdict
from typing import Any, NamedTuple

from .findings import Findings
from .topics import RETENTION_SECONDS

MIB = 1 << 20
# The disks fill until retention begins to delete. So do the cache and the open files of each new process.
WARM_SECONDS = RETENTION_SECONDS + 60
# The shortest time over which growth is judged.
JUDGED_SECONDS_MIN = 450
GROWTH_MAX = 0.10
# Processes of this age have filled their caches, so their mean memory shows a leak that is far below the noise of a restart.
SETTLED_SECONDS = 3600
SETTLED_GROWTH_MAX_MIB = 0.5


class Resource(NamedTuple):
    title: str
    unit: int
    # Growth up to this many units is noise, even if it is above GROWTH_MAX.
    noise: float
    # Whether a restart frees it, and would hide a leak.
    ends_with_process: bool = False


RESOURCES = {
    "memory": Resource("Resident memory, MiB", MIB, 16),
    "heap": Resource("Anonymous memory, MiB", MIB, 5, True),
    "files": Resource("Open files and sockets", 1, 30, True),
    "threads": Resource("Threads", 1, 3, True),
    "disk": Resource("Disk without the journal and the metadata, MiB", MIB, 2),
    "journal": Resource("Journal, MiB", MIB, 16),
    "metadata": Resource("Snapshot of the metadata, KiB", 1024, 1),
    # The log is freed in files of 4 MiB.
    "metadata_files": Resource("All files of the metadata, MiB", MIB, 4),
    "bucket": Resource("Bucket, MiB", MIB, 0.5),
}


class Series:
    """Values over time, in eight bytes each."""

    def __init__(self) -> None:
        self.times = array("f")
        self.values = array("f")

    def add(self, time: float, value: float) -> None:
        self.times.append(time)
        self.values.append(value)

    def thirds(self, since: float) -> list[float]:
        """The medians of the three thirds from this time on. It is empty if they are too short."""
        if not self.times or self.times[-1] - max(since, self.times[0]) < JUDGED_SECONDS_MIN:
            return []
        values = self.values[bisect_left(self.times, since):]
        return [round(statistics.median(values[len(values) * part // 3:len(values) * (part + 1) // 3]), 1) for part in range(3)]


class Resources:
    def __init__(self) -> None:
        # By resource: the mean of the running nodes, and each process by its name.
        self.means: dict[str, Series] = defaultdict(Series)
        self.processes: dict[str, dict[str, Series]] = defaultdict(lambda: defaultdict(Series))

    def add(self, time: float, processes: dict[str, dict[str, float]]) -> None:
        for name, resource in RESOURCES.items():
            values = {process: sample[name] / resource.unit for process, sample in processes.items() if name in sample}
            for process, value in values.items():
                self.processes[name][process].add(time, value)
            if values:
                self.means[name].add(time, statistics.fmean(values.values()))

    def judge(self, seconds: float, findings: Findings) -> dict[str, Any]:
        """Returns the figures of each resource. `flat` is None if the run was too short."""
        since = max(seconds / 4, WARM_SECONDS)
        figures = {}
        for name, mean in self.means.items():
            resource = RESOURCES[name]
            thirds = mean.thirds(since)
            growing = {"the mean": thirds} if thirds and has_grown(resource, thirds) else {}
            if name == "heap" and self._is_settled(name) and thirds[2] - thirds[1] > SETTLED_GROWTH_MAX_MIB:
                growing["the mean"] = thirds
            lives = self._lives(name, since) if resource.ends_with_process else {}
            growing |= {process: life for process, life in lives.items() if has_grown(resource, life) and is_steady(life)}
            for subject, medians in growing.items():
                findings.add_timed("growth", f"{resource.title}: the medians of {subject} are {medians}")
            figures[name] = {"title": resource.title, "flat": not growing if thirds else None, "medians": thirds, "processes": lives,
                             "peak": round(max(max(series.values) for series in self.processes[name].values()), 1)}
        return figures

    def _is_settled(self, name: str) -> bool:
        return all(series.times[-1] - series.times[0] >= SETTLED_SECONDS for series in self.processes[name].values())

    def _lives(self, name: str, since: float) -> dict[str, list[float]]:
        lives = {process: series.thirds(max(since, series.times[0] + WARM_SECONDS)) for process, series in self.processes[name].items()}
        return {process: thirds for process, thirds in lives.items() if thirds}


def has_grown(resource: Resource, thirds: list[float]) -> bool:
    return thirds[2] - thirds[0] > max(GROWTH_MAX * thirds[0], resource.noise)


def is_steady(thirds: list[float]) -> bool:
    """A node that takes over work grows in one step, and a leak in both."""
    return min(thirds[1] - thirds[0], thirds[2] - thirds[1]) >= (thirds[2] - thirds[0]) / 4
