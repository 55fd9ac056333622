"""Shared by all parts: the cluster, programs in the background, and a producer that feeds a topic."""
import contextlib
import itertools
import os
import random
import re
import signal
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from .. import check, wire
from ..clients import BY_NAME, home
from ..cluster import Cluster, paused
from ..driver import ClientFailed, Driver
from ..history import History, same
from ..server import Server
from ..speed import patience
from ..transactions import PARTITIONS, Producer, numbers

NODES = (1, 2, 3)
# Seconds without progress after which something counts as hanging.
PATIENCE = 120


def java(ecosystem: str, *words: str | Path) -> list[str | Path]:
    """The command of a JVM that is small and starts quickly: several share the processors with the nodes."""
    return ["java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.showDateTime=true",
            "-cp", f"{home(ecosystem)}/target/classes:{home(ecosystem)}/target/jars/*", *words]


class Program:
    """A program in the background. It also ends if this one is killed. `command` gives the words for each start."""

    def __init__(self, command: Callable[[], Sequence[str | Path]], log: Path) -> None:
        self.command, self.log = command, log
        self.start()

    def start(self) -> None:
        self.process = Server(self.command(), self.log).process

    def check(self) -> None:
        check.require(self.process.poll() is None, f"{self.log.stem} ended with {self.process.returncode}; see {self.log}")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def restart(self) -> None:
        self.check()
        self.kill()
        self.start()

    def errors(self) -> Counter[str]:
        """The errors that it has reported and survived."""
        return Counter(line[:100] for line in re.findall(r"^(?:aborts|continues|starts again): .*", self.log.read_text(), re.MULTILINE))


@dataclass
class Bed:
    """One part's cluster and directory. Everything that the part starts ends with `stack`."""
    cluster: Cluster
    directory: Path
    stack: contextlib.ExitStack
    say: Callable[[str], None]
    minutes: float
    # The records that franz-go's test writes.
    records: int
    librdkafka: Path | None
    faults: Counter[str] = field(default_factory=Counter)
    programs: list[Program] = field(default_factory=list)

    def topics(self, *names: str, partitions: int = PARTITIONS, replicas: int = -1) -> None:
        wire.Cluster(self.cluster.bootstrap).create_topics(names, partitions, replicas)

    def second_cluster(self) -> Cluster:
        return self.stack.enter_context(Cluster(self.cluster.binary, self.directory / "second", self.cluster.kafka_port + 10))

    def port(self, number: int) -> int:
        """A port for another server."""
        return self.cluster.kafka_port + 20 + number

    def driver(self, name: str) -> Driver:
        driver = BY_NAME[name].start(self.cluster.bootstrap, self.directory / f"{name}.txt")
        self.stack.callback(driver.close)
        return driver

    def program(self, name: str, command: Callable[[], Sequence[str | Path]]) -> Program:
        program = Program(command, self.directory / f"{name}.txt")
        self.stack.callback(program.kill)
        self.programs.append(program)
        return program

    def run(self, name: str, command: Sequence[str | Path], seconds: float, cwd: Path | None = None, **variables: str) -> str:
        """Runs a program to its end, with its children, and returns its output. It must exit with 0."""
        seconds = patience(seconds)
        log = self.directory / f"{name}.txt"
        with open(log, "w") as out:
            process = subprocess.Popen(command, cwd=cwd or self.directory, env={**os.environ, **variables}, stdin=subprocess.DEVNULL,
                                       stdout=out, stderr=subprocess.STDOUT, process_group=0)
        try:
            code = process.wait(seconds)
        except subprocess.TimeoutExpired:
            raise ClientFailed(f"{name} did not end in {seconds} s; see {log}") from None
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        check.require(code == 0, f"{name} ended with {code}; see {log}")
        return log.read_text(errors="replace")

    def fault(self, kind: str, which: object) -> None:
        self.faults[kind] += 1
        with open(self.directory / "faults.txt", "a") as out:
            print(time.strftime("%T"), kind, which, file=out)

    def restart_nodes(self, nodes: Iterable[int], cluster: Cluster | None = None) -> None:
        """Kills nodes at the same moment, and waits until the cluster is whole again."""
        cluster = cluster or self.cluster
        for node in nodes:
            self.fault("nodes killed", node)
            cluster.kill(node)
        cluster.heal(PATIENCE)

    def restart_program(self, program: Program) -> None:
        self.fault("clients killed", program.log.stem)
        program.restart()

    def freeze_program(self, program: Program, seconds: float) -> None:
        self.fault("clients frozen", program.log.stem)
        with paused(program.process):
            time.sleep(seconds)

    def reach(self, history: History, count: int, watch: Callable[[], None] = lambda: None) -> None:
        """Waits until the topic has `count` committed records, for as long as their number grows. `watch` may raise."""
        seen, since = -1, time.monotonic()
        while (found := len(history.update().committed)) < count:
            for program in self.programs:
                program.check()
            watch()
            if found > seen:
                seen, since = found, time.monotonic()
            stalled = time.monotonic() - since
            check.require(stalled < patience(PATIENCE), f"{history.topic} has had {found} of {count} records for {stalled:.0f} s")
            time.sleep(0.5)

    def advance(self, history: History, watch: Callable[[], None] = lambda: None) -> None:
        """Waits until more records are committed."""
        self.reach(history, len(history.update().committed) + 200, watch)

    def summary(self, *facts: str) -> str:
        for program in self.programs:
            for error, times in program.errors().most_common():
                self.say(f"  {program.log.stem}: {times} × {error}")
        return ", ".join([*facts, *(f"{times} {kind}" for kind, times in self.faults.items())])


class Repeater:
    """Calls `work` with 0, 1, 2 and so on in a thread, ten times a second, until it is stopped or `work` raises."""

    def __init__(self, bed: Bed, work: Callable[[int], None]) -> None:
        self.stopping = threading.Event()
        self.failure: Exception | None = None
        self.thread = threading.Thread(target=self._run, args=[work], daemon=True)
        self.thread.start()
        bed.stack.callback(self.stopping.set)

    def _run(self, work: Callable[[int], None]) -> None:
        try:
            for number in itertools.count():
                work(number)
                if self.stopping.wait(0.1):
                    return
        except Exception as error:
            self.failure = error

    def check(self) -> None:
        if self.failure:
            raise self.failure

    def stop(self) -> None:
        self.stopping.set()
        self.thread.join(3 * PATIENCE)
        self.check()
        check.require(not self.thread.is_alive(), "the source of records does not stop")


class Feed:
    """Writes transactions of 20 records through confluent-kafka, aborts some, and remembers the outcomes that it was told."""
    SIZE = 20

    def __init__(self, bed: Bed, topic: str) -> None:
        self.topic, self.driver = topic, bed.driver("confluent-kafka-python")
        self.history = History(bed.cluster, topic)
        self.producer: Producer | None = None
        self.told: dict[int, str] = {}
        self.repeater = Repeater(bed, self._write)

    def _numbers(self, transaction: int) -> range:
        return range(transaction * self.SIZE, (transaction + 1) * self.SIZE)

    def _write(self, transaction: int) -> None:
        end = "commit" if random.randrange(7) else "abort"
        self.told[transaction] = "unknown"
        try:
            self.producer = self.producer or Producer(self.driver, self.topic)
            self.producer.write(self.topic, self._numbers(transaction), end)
            self.told[transaction] = end
        except ClientFailed as error:
            if "no answer" in str(error) or self.driver.process.poll() is not None:
                raise
            print("starts again:", error, file=self.driver.log, flush=True)
            self.producer = None

    def stop(self) -> list[check.Row]:
        """Returns the committed records, after a check that each transaction is there wholly or not at all, as its producer was
        told."""
        self.repeater.stop()
        rows = self.history.settle(PATIENCE)
        found = numbers(rows)
        seen = {number // self.SIZE for number in found}
        valid = [each for each, end in self.told.items() if end == "commit" or (end == "unknown" and each in seen)]
        same(found, (number for each in valid for number in self._numbers(each)), self.topic)
        return rows
