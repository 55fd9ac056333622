"""Processes of a measurement: servers that end with their context, and what `/proc` says about them."""
import os
import subprocess
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Self

TICKS = os.sysconf("SC_CLK_TCK")


class Server:
    """A server in the background. It also ends if this program is killed."""

    def __init__(self, command: Sequence[str | Path], log: Path) -> None:
        self.log = log
        with open(log, "w") as out:
            self.process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *map(str, command)], cwd=log.parent,
                                            stdin=subprocess.DEVNULL, stdout=out, stderr=subprocess.STDOUT)

    @property
    def pid(self) -> int:
        return self.process.pid

    def check(self) -> None:
        """Raises an error with the end of the log if the server has ended."""
        if self.process.poll() is not None:
            raise RuntimeError(f"{self.log.name}: ended with {self.process.returncode}: {self.log.read_text()[-1000:]}")

    def stop(self) -> None:
        """Kills it: its data is deleted anyway, and nodes that lose their majority would wait for it first."""
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()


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

    def since(self, before: "Usage") -> "Usage":
        return Usage(self.cpu_seconds - before.cpu_seconds, self.read - before.read, self.written - before.written)


def await_quiet_disk(directory: Path, seconds: float = 10) -> None:
    """Waits until the disk of `directory` has had nothing to do for a moment, at most for so many seconds. Deleted topics keep it
    busy for a while where the file system tells the disk which blocks are free."""
    device = os.stat(directory).st_dev
    state = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    until, before = time.monotonic() + seconds, ""
    while state.exists() and time.monotonic() < until:
        now = state.read_text()
        if now == before:
            return
        before = now
        time.sleep(0.2)


def await_steady_syncs(directory: Path, seconds: float = 20) -> None:
    """Waits until small writes to the disk of `directory` have been synced without a pause for a second, at most for so many
    seconds. A virtual disk that has taken gigabytes stalls now and then, though it has nothing left to do."""
    until = time.monotonic() + seconds
    steady = time.monotonic()
    with tempfile.TemporaryFile(dir=directory) as file:
        while (began := time.monotonic()) < min(until, steady + 1):
            os.pwrite(file.fileno(), os.urandom(4096), 0)
            os.fdatasync(file.fileno())
            if time.monotonic() - began > 0.01:
                steady = time.monotonic()
            time.sleep(0.005)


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
