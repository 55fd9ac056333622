"""The use of processor, memory and disk by the processes of a measurement."""
import mmap
import os
import signal
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Self

TICKS = os.sysconf("SC_CLK_TCK")


@dataclass
class Usage:
    """Processor time, and bytes read from and written to disks. Writes into memory count when they are made, as they must reach
    the disk later."""
    cpu_seconds: float = 0
    read: int = 0
    written: int = 0

    @classmethod
    def of(cls, pids: Sequence[int]) -> Self:
        total = cls()
        for pid in pids:
            process = Path(f"/proc/{pid}")
            # The name of the program, in parentheses, may hold spaces.
            fields = (process / "stat").read_text().rsplit(")", 1)[1].split()
            total.cpu_seconds += (int(fields[11]) + int(fields[12])) / TICKS
            io = dict(line.split(": ") for line in (process / "io").read_text().splitlines())
            total.read += int(io["read_bytes"])
            total.written += int(io["write_bytes"])
        return total

    def since(self, before: Usage) -> Usage:
        return Usage(self.cpu_seconds - before.cpu_seconds, self.read - before.read, self.written - before.written)


def thread_seconds(pid: int) -> float:
    """The processor time of the threads that exist at present. `Usage` is too coarse for a node that is nearly idle."""
    return sum(int(thread.read_text().split()[0]) for thread in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


def resident_mib(pid: int, peak: bool = False) -> float:
    """The resident memory of a process, or with `peak` its highest value since `reset_peak`."""
    return status_mib(pid, "VmHWM" if peak else "VmRSS")


def anonymous_mib(pid: int) -> float:
    """The resident memory without the pages of the program, which the nodes share."""
    return status_mib(pid, "RssAnon")


def status_mib(pid: int, field: str) -> float:
    status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return int(status[field].split()[0]) / 1024


def reset_peak(pid: int) -> None:
    Path(f"/proc/{pid}/clear_refs").write_text("5")


@contextmanager
def frozen(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def compiler_seconds(pids: Sequence[int]) -> float:
    """The processor time of the threads in which JVMs compile their code; 0 for other programs."""
    ticks = 0
    for file in (file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/stat")):
        with suppress(FileNotFoundError, ProcessLookupError):
            name, fields = file.read_text().rsplit(")", 1)
            if "CompilerThre" in name:
                ticks += sum(map(int, fields.split()[11:13]))
    return ticks / TICKS


def withheld_seconds() -> float:
    """The time for which the host of a virtual machine has kept each of its processors waiting, on average (`steal`)."""
    return int(Path("/proc/stat").read_text().split()[8]) / TICKS / (os.cpu_count() or 1)


def write_back(directory: Path, forget: bool = False) -> None:
    """Waits until the files below `directory` are on disk. With `forget`, removes them from the page cache, so that the next reader
    takes them from the disk."""
    for folder, _, names in os.walk(directory):
        for name in names:
            try:
                file = os.open(os.path.join(folder, name), os.O_RDONLY | os.O_NONBLOCK)
            except FileNotFoundError:
                continue  # deleted meanwhile
            try:
                os.fsync(file)
                if forget:
                    os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
            finally:
                os.close(file)


def use_memory(size: int) -> None:
    """Uses so many bytes of memory once, and frees them. A virtual machine may give free memory back to its host after seconds, and
    the first use of each such page is slow. The next reader from disk then gets pages that are ready, whenever the last ones were freed."""
    mmap.mmap(-1, size, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | mmap.MAP_POPULATE).close()


def forget_unchanged(directory: Path, since: float) -> None:
    """Removes the files below `directory` from the page cache that were last written before the time `since`. Syncs nothing, so
    that it does not disturb a running producer."""
    for path, state in files(directory):
        if state.st_mtime < since:
            with suppress(FileNotFoundError), open(path, "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def disk_use(directory: Path) -> int:
    """Bytes that the files below `directory` take on the disk."""
    return sum(state.st_blocks * 512 for _, state in files(directory))


def files(directory: Path) -> Iterator[tuple[str, os.stat_result]]:
    """The regular files below `directory`, without those that are deleted meanwhile."""
    for folder, _, names in os.walk(directory):
        for path in (os.path.join(folder, name) for name in names):
            try:
                state = os.lstat(path)
            except FileNotFoundError:
                continue
            if stat.S_ISREG(state.st_mode):
                yield path, state
