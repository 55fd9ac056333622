"""The applications without a driver: `strandline produce`, `strandline consume`, and the workers of the queue."""
import contextlib
import re
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from ..clients import SDK
from ..hosts.history import OK, UNKNOWN
from ..hosts.workload import EVENTS, Worker, Workload
from ..queues.jobs import worker_command
from ..script import environment
from .topics import DEAD_LETTERS, STATE
from .workload import CLIENTS, draw_updates, pad, unpad

# Beyond the delivery timeout of `strandline produce`.
COMMAND_SECONDS = 150
# The time for which one `strandline produce` is fed.
PRODUCE_SECONDS = 15
SCANNED = ("events", "archive", "state", DEAD_LETTERS)


class CommandWorker(Worker):
    """Runs one process at a time."""
    process: subprocess.Popen | None = None

    def run(self) -> None:
        while not self.stopping.wait(self.workload.pause):
            self.step()

    def running_process(self) -> subprocess.Popen | None:
        return self.process

    @contextlib.contextmanager
    def spawn(self, command: Sequence[str | Path]) -> Iterator[subprocess.Popen]:
        with open(self.workload.logs / f"{self.name}.txt", "a") as log:
            self.process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                            stderr=log, env=environment(), text=True, errors="replace")
        with contextlib.suppress(BrokenPipeError), self.process as process:
            try:
                yield process
            finally:
                process.kill()

    def strandline(self, *words: str, lines: Sequence[str] = (), gap: float = 0) -> tuple[str, str]:
        """Returns the command's outcome and its output. `gap` is the time between two lines of its input."""
        output = ""
        with self.spawn([*self.workload.cluster.command, *words]) as process:
            for line in lines:
                print(line, file=process.stdin, flush=True)
                self.stopping.wait(gap)
            try:
                output, _ = process.communicate(timeout=COMMAND_SECONDS)
            except subprocess.TimeoutExpired:
                self.workload.recorder.note("finding", kind="sdk-hang-or-crash", evidence=f"strandline {' '.join(words)} did not end")
        return OK if process.returncode == 0 else UNKNOWN, output


class Producer(CommandWorker):
    """Feeds `strandline produce` slowly, so that each event hits a running command. Each command is a new producer."""
    role = "produce"

    def step(self) -> None:
        partition = self.random.choice(EVENTS)
        sends = self.new_records([partition] * 30)
        self.produce(partition, sends, gap=PRODUCE_SECONDS / len(sends))
        partition = self.random.choice(STATE)
        self.produce(partition, [update for update in draw_updates(self, 60) if update["partition"] == partition], gap=0)

    def produce(self, partition: str, sends: list[dict[str, Any]], gap: float) -> None:
        topic, number = partition.rsplit("-", 1)
        lines = [f"{sent.get('key', self.name)}={pad(partition, sent['value']) or ''}" for sent in sends]
        operation = self.workload.recorder.invoke(self.name, "send", {"sends": sends})
        outcome, _ = self.strandline("produce", topic, f"--partition={number}", "--key-separator==", "--tombstones", lines=lines, gap=gap)
        self.workload.recorder.complete(operation, outcome, {})


class Scanner(CommandWorker):
    """Reads whole topics with `strandline consume --exit-at-end`. The tiered topic's older records come from the bucket."""
    role = "consume"

    def step(self) -> None:
        for topic in SCANNED:
            succeeded = self.scan(topic)
            # Retention can overtake a read. The time until the topic's next turn would count as a wait for the cluster.
            if not succeeded and not self.stopping.is_set():
                self.scan(topic)
            self.stopping.wait(2 * self.workload.pause)

    def scan(self, topic: str) -> bool:
        operation = self.workload.recorder.invoke(self.name, "scan", {"topic": topic})
        outcome, output = self.strandline("consume", topic, "--exit-at-end", r"--format=%t-%p\t%o\t%T\t%k\t%V\t%v\t%h")
        # The last line of a killed command may be incomplete.
        records = [parse_record(topic, line) for line in output.split("\n")[:-1]]
        self.workload.recorder.complete(operation, outcome, {"events": records})
        return outcome == OK


def parse_record(topic: str, line: str) -> dict[str, Any]:
    partition, offset, time_ms, key, length, value, headers = line.split("\t", 6)
    record: dict[str, Any] = {"partition": partition, "offset": int(offset)}
    if topic == DEAD_LETTERS:
        origin = {name: int(number) for name, number in re.findall(r"__dlq\.errors\.(partition|offset|delivery\.count)=(\d+)", headers)}
        return record | {"value": value, "time_ms": int(time_ms), "origin": origin}
    if partition in STATE:
        record["key"] = key
    return record | {"value": None if length == "-1" else unpad(partition, value)}


class QueueWorker(CommandWorker):
    """Puts the notes of a worker of the queue into the history."""
    role = "worker"

    def __init__(self, workload: Workload, client: str) -> None:
        super().__init__(workload, CLIENTS[client])
        self.client_name = client

    def step(self) -> None:
        recorder = self.workload.recorder
        with self.spawn([*worker_command(self.client_name, self.workload.cluster), "jobs", "jobs", "5"]) as process:
            assert process.stdout
            for line in process.stdout:
                recorder.note("worked", party=self.party, line=line.rstrip())
        if not self.stopping.is_set():
            recorder.note("finding", kind="worker-ended", evidence=f"{self.name} ended with {process.returncode}")


def command_workers(workload: Workload) -> list[Worker]:
    return [Producer(workload, SDK), Scanner(workload, SDK), *(QueueWorker(workload, client) for client in CLIENTS)]
