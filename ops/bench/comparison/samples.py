"""Samples all processors with perf, and says what the nodes spent their time on."""
import os
import re
import select
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from comparison.load import Figures

# Samples a second on each processor. Not a multiple of any timer's rate, so that they do not always hit the same work.
FREQUENCY = 997
OWN_CODE, OTHER_KERNEL = "the nodes' own code", "other work in the kernel"
# The first pattern that matches a kernel function on a sample's stack decides.
KERNEL_WORK = {
    "new pages, page faults": re.compile(r"prep_new_page|post_alloc_hook|init_pages|clear_page|exc_page_fault"),
    "syncs, write-back, releasing pages": re.compile(r"sys_(fdatasync|fsync|syncfs|sync_file_range|fadvise|ftruncate|unlink)"),
    "sockets": re.compile(r"tcp_sendmsg|tcp_recvmsg"),
    "writing and reading files": re.compile(r"file_(write|read)_iter|buffered_write|iomap_dio_rw"),
    "waiting and waking": re.compile(r"sys_(futex|epoll|sched_yield|clock_nanosleep)|eventfd_"),
}
NODES, OTHERS, IDLE = "all of the nodes", "the client and the kernel's threads", "idle, or withheld by the host"
KINDS = [NODES, OWN_CODE, *KERNEL_WORK, OTHER_KERNEL, OTHERS, IDLE]


def kind(stack: Sequence[tuple[int, str]]) -> str:
    """`stack` has addresses and functions, the innermost first. Addresses of the kernel have the highest bit set."""
    if not stack or not stack[0][0] >> 63:
        return OWN_CODE
    functions = " ".join(function for address, function in stack if address >> 63)
    return next((name for name, pattern in KERNEL_WORK.items() if pattern.search(functions)), OTHER_KERNEL)


@contextmanager
def perf(*words: str) -> Iterator[None]:
    """Runs `perf record` or `perf stat`, whose events are enabled only within the context. Its output is complete afterwards."""
    (their_orders, orders), (answers, their_answers) = os.pipe(), os.pipe()
    command = ["setpriv", "--pdeathsig", "KILL", "perf", *words, "--delay", "-1", "--control", f"fd:{their_orders},{their_answers}"]
    with (subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, pass_fds=(their_orders, their_answers)) as process,
          open(orders, "wb", buffering=0) as ordering, open(answers, "rb", buffering=0) as answering):
        os.close(their_orders)
        os.close(their_answers)

        def order(word: bytes) -> None:
            with suppress(BrokenPipeError):
                ordering.write(word + b"\n")
            if not (select.select([answering], [], [], 30)[0] and answering.read(16)):
                process.kill()
                raise RuntimeError("perf does not record; it needs root, or kernel.perf_event_paranoid=-1 and kernel.kptr_restrict=0: "
                                   + process.communicate()[1].strip())

        try:
            order(b"enable")
            yield
            order(b"disable")
        finally:
            process.send_signal(signal.SIGINT)
            process.wait(60)


def sample(file: Path, nodes: Collection[int], work: Callable[[], Figures]) -> tuple[Figures, Figures]:
    """Returns the figures of `work`, and the processor seconds meanwhile for each of `KINDS`.
    `nodes` are process ids; `file` receives the samples."""
    with perf("record", "--quiet", "--all-cpus", "-g", "--event", "cpu-clock", "--freq", str(FREQUENCY), "--no-buildid", "--output", str(file)):
        began = time.monotonic()
        found = work()
        available = (time.monotonic() - began) * (os.cpu_count() or 1)
    seconds = {name: count / FREQUENCY for name, count in count_samples(file, nodes).items()}
    # An idle processor is not sampled reliably, and neither is one that the host withholds.
    return found, {**seconds, IDLE: max(0, available - seconds.get(NODES, 0) - seconds.get(OTHERS, 0))}


def count_samples(file: Path, nodes: Collection[int]) -> Counter[str]:
    script = subprocess.run(["perf", "script", "--input", str(file), "--no-inline", "--fields", "pid,ip,sym"],
                            stdout=subprocess.PIPE, text=True, errors="replace", check=True, timeout=300)
    counts: Counter[str] = Counter()
    for pid, *frames in (lines.strip().split("\n") for lines in script.stdout.split("\n\n") if lines.strip()):
        if int(pid) in nodes:
            stack = [(int(address, 16), function) for address, _, function in (frame.strip().partition(" ") for frame in frames)]
            counts.update([NODES, kind(stack)])
        elif int(pid):
            counts[OTHERS] += 1
    return counts
