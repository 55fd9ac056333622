"""A load of numbered lines, for scripts that change a running cluster."""
import contextlib
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Sequence
from typing import Self

from .cluster import wait
from .script import environment

TAG = "line"


class Load:
    """Writes `line-0`, `line-1` … at a steady rate while the context is entered, and reads the whole topic back."""

    def __init__(self, command: Sequence[str], topic: str, rate: int, flags: Sequence[str] = ()) -> None:
        """`command` is `strandline` with the options that reach the cluster. `flags` are for `produce`."""
        def start(*words: str) -> subprocess.Popen[str]:
            return subprocess.Popen([*command, *words], env=environment(), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

        self.rate, self.writing = rate, True
        self.written: list[float] = []
        self.seen: Counter[str] = Counter()
        self.latency, self.pause = 0.0, 0.0
        self.consumer = start("consume", topic, "--from", "earliest", "--format", "%v")
        self.producer = start("produce", topic, *flags)
        self.threads = [threading.Thread(target=work) for work in (self._write, self._read)]

    def __enter__(self) -> Self:
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.writing = False
        for process in (self.producer, self.consumer):
            process.kill()
            process.wait()
        for thread in self.threads:
            thread.join()

    def _write(self) -> None:
        assert self.producer.stdin
        began = time.monotonic()
        # `finish` reports a producer that has ended.
        with contextlib.suppress(BrokenPipeError), self.producer.stdin as lines:
            while self.writing:
                numbers = range(len(self.written), int((time.monotonic() - began) * self.rate))
                self.written.extend(time.monotonic() for _ in numbers)
                lines.write("".join(f"{TAG}-{number}\n" for number in numbers))
                lines.flush()
                time.sleep(0.01)

    def _read(self) -> None:
        assert self.consumer.stdout
        last: dict[str, float] = {}
        for line in self.consumer.stdout:
            value, now = line.strip(), time.monotonic()
            self.seen[value] += 1
            tag, _, number = value.rpartition("-")
            if tag == TAG:
                self.latency = max(self.latency, now - self.written[int(number)])
            self.pause = max(self.pause, now - last.get(tag, now))
            last[tag] = now

    def run_for(self, seconds: float) -> None:
        """Waits until the line that is due in so many seconds has been read."""
        line = f"{TAG}-{len(self.written) + int(seconds * self.rate)}"
        wait(f"{line} to be read", lambda: line in self.seen, seconds + 120)

    def take_longest(self) -> tuple[float, float]:
        """The longest time from writing a line to reading it, and the longest pause between two records of one writer.
        Both are in seconds, and count from the last call."""
        # Lines under way belong to the time before this call.
        self.run_for(0.3)
        longest, self.latency, self.pause = (self.latency, self.pause), 0.0, 0.0
        return longest

    def finish(self, others: Sequence[str] = ()) -> None:
        """Ends the load. Raises an error unless each line, and each of the records of `others`, was read exactly once."""
        self.writing = False
        if code := self.producer.wait(180):
            raise RuntimeError(f"strandline produce ended with {code}")
        expected = Counter([*(f"{TAG}-{number}" for number in range(len(self.written))), *others])
        with contextlib.suppress(TimeoutError):
            wait("the last records", lambda: len(self.seen) >= len(expected), 60)
        self.__exit__()
        result = f"{expected.total()} records, {(expected - self.seen).total()} missing, {(self.seen - expected).total()} doubled"
        if self.seen != expected:
            raise RuntimeError(result)
        print(result, flush=True)
