"""Waits for a quiet disk, before a measurement."""
import os
import tempfile
import time
from pathlib import Path


def await_quiet_disk(directory: Path, seconds: float = 20) -> None:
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
