"""The measure `stalls`: whether the slow seconds of the steady load at 5 MB/s come from the broker or from the disk.

After the nodes have stopped, three writers put the same bytes on the same disk and sync them: `append` to growing files, and
`overwrite` in files that were written in advance, like the journal.
"""
import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from comparison import no_broker, steady
from comparison.bench import BUILDS, Bench, Reading, order_of_turns, say

CASES = ("broker", "append", "overwrite")
MB_PER_S = 5
OVERWRITTEN_BYTES = 64 << 20
# A second with a higher p99 counts as a stall.
STALL_MS = 50


class OverwrittenFile:
    def __init__(self, path: Path) -> None:
        self.file, self.position = os.open(path, os.O_WRONLY | os.O_CREAT), 0
        # Large writes would give the page cache large folios, which each sync then writes whole.
        for _ in range(0, OVERWRITTEN_BYTES, 4096):
            os.write(self.file, b"\1" * 4096)
        os.fsync(self.file)

    def store(self, data: memoryview) -> None:
        if self.position + len(data) > OVERWRITTEN_BYTES:
            self.position = 0
        self.position += os.pwrite(self.file, data, self.position)
        os.fdatasync(self.file)

    def close(self) -> None:
        os.close(self.file)


def measure(bench: Bench) -> None:
    cases = bench.chosen_cases(CASES)
    builds = [name for name in bench.systems if name in BUILDS and "broker" in cases]
    writers = [*builds, *(case for case in cases if case != "broker")]
    for number in range(bench.round_count(1)):
        for name in order_of_turns(writers, number):
            bench.take(name, "stalls", turn(bench, name))


def turn(bench: Bench, name: str) -> Iterator[Reading]:
    """`name` is a build, or a case without a broker."""
    plan = steady.SteadyPlan(bench.seconds or (2 if bench.is_quick else 60), disk_bytes_max=8e9)
    if name in BUILDS:
        with bench.new_system(name, steady.RETENTION_CHECK_MS) as system:
            found = steady.measure(system, bench.binary, MB_PER_S, plan, say)
    else:
        found = no_broker.measure(bench.directory, MB_PER_S, replace(plan, warm=0), OverwrittenFile if name == "overwrite" else None)
    series = found["p99_ms_by_second"]
    bench.notes.append(f"{name}, p99 of each second, ms: {' '.join('-' if ms is None else f'{ms:.1f}' for ms in series)}")
    yield f"{MB_PER_S} MB/s", {figure: found[figure] for figure in ("p50_ms", "p99_ms", "p999_ms")} | {
        f"seconds_above_{STALL_MS}_ms": sum(ms is None or ms > STALL_MS for ms in series),
        "steal_percent": 100 * found["withheld"],
    }
