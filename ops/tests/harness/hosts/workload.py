"""The applications that run during the faults. Each is a thread here, which calls a client in a process of its own."""
import contextlib
import itertools
import random
import subprocess
import threading
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ..clients import SDK, Client
from ..driver import ClientFailed, Driver
from .cluster import HostCluster
from .history import OK, UNKNOWN, Operation, Recorder

PARTITIONS = 5
EVENTS, COPIES = ([f"{topic}-{number}" for number in range(PARTITIONS)] for topic in ("events", "copies"))
# Of deliveries and transactions. Some faults last longer.
TIMEOUT_MS = 15_000
# Beyond the SDK's timeouts for one call.
CALL_SECONDS = 75


@dataclass
class Workload:
    """The parts that all workers share. `pause` is a worker's mean time between two steps, in seconds."""
    cluster: HostCluster
    recorder: Recorder
    logs: Path
    seed: int
    pause: float
    # The value of the last record, by partition, once it is acknowledged.
    last_values: dict[str, str] = field(default_factory=dict)


class Worker:
    """Repeats `step`. After an error that its client cannot continue from, it starts a new process with a new session."""
    role = ""
    # The partitions in which this kind of worker must make progress.
    partitions = EVENTS
    # The chance for each step to be the last of its session.
    turnover = 0.002

    def __init__(self, workload: Workload, client: Client, instance: int = 1) -> None:
        self.workload, self.client = workload, client
        # The members of a group are one party, and the party's name is the group's.
        self.party = f"{client.name}.{self.role}"
        self.name = self.session = f"{self.party}.{instance}"
        self.random, self.values = random.Random(f"{workload.seed} {self.name}"), itertools.count()
        self.driver: Driver | None = None
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, name=self.name, daemon=True)

    def settings(self) -> dict[str, Any]:
        """The fields of `open`. Also resets the state of the last session."""
        raise NotImplementedError

    def step(self) -> None:
        raise NotImplementedError

    def run(self) -> None:
        cluster = self.workload.cluster
        for number in itertools.count(1):
            self.session = f"{self.name}#{number}"
            self.driver = driver = self.client.connect(cluster, self.workload.logs / f"{self.name}.txt", cluster.login())
            try:
                with contextlib.suppress(ClientFailed):
                    self.run_session()
            finally:
                driver.process.kill()
                driver.close()
            if self.stopping.wait(0.5 + self.workload.pause):
                return

    def running_process(self) -> subprocess.Popen | None:
        driver = self.driver
        return driver.process if driver and driver.process.poll() is None else None

    def run_session(self) -> None:
        settings = self.settings()
        self.call("open", party=self.party, timeout_ms=TIMEOUT_MS, **settings)
        while not self.stopping.wait(self.random.uniform(0, 2 * self.workload.pause)) and self.random.random() >= self.turnover:
            self.step()
        if "group" in settings:
            self.call("leave")

    def call(self, call: str, **request: Any) -> Operation:
        """Records a call and makes it; raises ClientFailed if the session cannot continue."""
        recorder = self.workload.recorder
        operation = recorder.invoke(self.session, call, request)
        try:
            response = self.ask(call, request)
        except ClientFailed as error:
            recorder.complete(operation, UNKNOWN, {"why": str(error)})
            raise
        response.pop("ok", None)
        return recorder.complete(operation, response.pop("outcome", OK), response)

    def ask(self, call: str, request: dict[str, Any]) -> dict[str, Any]:
        assert self.driver
        return self.driver.ask_within(self.time_limit(call), "open" if call == "open" else "session", call=call, **request)

    def time_limit(self, call: str) -> float:
        return CALL_SECONDS

    def new_records(self, partitions: list[str]) -> list[dict[str, Any]]:
        return [{"partition": partition, "value": f"{self.name}:{next(self.values)}"} for partition in partitions]

    def send(self, partitions: list[str], gap_ms: int = 0) -> list[dict[str, Any]]:
        """Sends a new value to each of the partitions, and returns those that were acknowledged."""
        sends = self.new_records(partitions)
        return [sent for sent in self.call("send", sends=sends, gap_ms=gap_ms).sends() if sent["outcome"] == OK]

    def poll(self) -> Operation:
        return self.call("poll", max=self.random.choice([20, 500, 500, 500]), wait_ms=1000)

    def transact(self, partitions: list[str], offsets: dict[str, int], consumed: list[tuple[str, int]]) -> bool:
        """Returns whether the transaction is known to be committed. One in eight is aborted on purpose."""
        self.call("begin")
        commit = len(self.send(partitions)) == len(partitions) and self.random.randrange(8) > 0
        return self.call("end", commit=commit, offsets=offsets, consumed=consumed).outcome == OK and commit


class Sender(Worker):
    """An idempotent producer. The gaps between its records put several batches of a partition in flight."""
    role = "sender"

    def settings(self) -> dict[str, Any]:
        return {"produce": True}

    def step(self) -> None:
        self.send(self.random.choices(self.random.sample(EVENTS, 3), k=self.random.randint(1, 15)), gap_ms=self.random.choice([0, 20]))


class Transactor(Worker):
    """Writes to several partitions in each transaction."""
    role = "transactor"

    def settings(self) -> dict[str, Any]:
        return {"produce": True, "id": self.name}

    def step(self) -> None:
        self.transact(self.random.choices(EVENTS, k=self.random.randint(1, 12)), {}, [])


class Reader(Worker):
    """Reads all partitions without a group. A new session starts a little before the last one's end."""
    role, partitions, turnover = "reader", EVENTS + COPIES, 0.01

    def __init__(self, workload: Workload, client: Client) -> None:
        super().__init__(workload, client)
        self.next = dict.fromkeys(self.partitions, 0)

    def settings(self) -> dict[str, Any]:
        return {"assign": {partition: max(0, offset - self.random.randrange(50)) for partition, offset in self.next.items()}}

    def step(self) -> None:
        self.next |= {record["partition"]: record["offset"] + 1 for record in self.poll().records()}


class Member(Worker):
    """Reads in a group, and commits after each poll."""
    role, turnover = "member", 0.005

    def settings(self) -> dict[str, Any]:
        self.next: dict[str, int] = {}
        protocols = ["classic", "cooperative"] if self.client is SDK else ["classic", "cooperative", "consumer"]
        return {"group": self.party, "topic": "events", "protocol": random.Random(f"{self.workload.seed} {self.party}").choice(protocols)}

    def step(self) -> None:
        batch: list[tuple[str, int]] = []
        for event in self.poll().response["events"]:
            if "offset" in event:
                batch.append((event["partition"], event["offset"]))
                self.next[event["partition"]] = event["offset"] + 1
            else:
                moved = event.get("assigned", []) + event.get("revoked", [])
                batch = [place for place in batch if place[0] not in moved]
                self.next = {partition: offset for partition, offset in self.next.items() if partition not in moved}
        self.process(batch)
        if self.random.randrange(5) == 0:
            self.call("committed", of=EVENTS)

    def process(self, batch: list[tuple[str, int]]) -> None:
        if batch:
            self.call("commit", offsets=dict(self.next))


class Copier(Member):
    """Reads in a group, and writes records for each poll, in a transaction with the offsets."""
    role = "copier"

    def settings(self) -> dict[str, Any]:
        return super().settings() | {"produce": True, "id": self.name}

    def process(self, batch: list[tuple[str, int]]) -> None:
        offsets = {partition: offset + 1 for partition, offset in batch}
        if batch and not self.transact(self.random.choices(COPIES, k=min(len(batch), 20)), offsets, batch):
            self.call("rewind")


class Finisher(Sender):
    """Writes a last record to each partition. A consumer that reaches it has passed all transactions before it."""
    role, turnover = "finisher", 0

    def __init__(self, workload: Workload, client: Client, partitions: list[str]) -> None:
        super().__init__(workload, client, len(workload.last_values) // PARTITIONS + 1)
        self.partitions = partitions

    def step(self) -> None:
        last = self.workload.last_values
        last |= {sent["partition"]: sent["value"] for sent in self.send([each for each in self.partitions if each not in last])}
        if last.keys() >= set(self.partitions):
            self.stopping.set()


class FinalReader(Worker):
    """Reads everything from the beginning, after the faults."""
    role, turnover = "final", 0

    def settings(self) -> dict[str, Any]:
        return {"assign": dict.fromkeys(EVENTS + COPIES, 0), "final": True}

    def step(self) -> None:
        missing = set(self.workload.last_values.values())
        while missing and not self.stopping.is_set():
            missing -= {record["value"] for record in self.call("poll", max=5000, wait_ms=300).records()}
        self.stopping.set()


def workers_of(workload: Workload, client: Client) -> list[Worker]:
    """Groups have two members, so that partitions move."""
    return [Sender(workload, client), Transactor(workload, client), Reader(workload, client),
            *(kind(workload, client, instance) for kind in (Member, Copier) for instance in (1, 2))]
