"""The course of a run: rounds of faults, a planted fault if one is asked for, and the final reads."""
import contextlib
import shutil
import subprocess
import time
from collections.abc import Callable, Sequence

from ..clients import Client
from ..cluster import wait
from ..script import say
from ..speed import patience
from .faults import Fault, Faults
from .history import OK
from .progress import Progress
from .runner import Runner
from .workload import COPIES, EVENTS, PARTITIONS, FinalReader, Finisher, Member, Sender, Transactor, Worker, Workload, workers_of


class Run(Runner):
    """`patience` is the time for each recovery, in seconds."""

    def __init__(self, workload: Workload, clients: list[Client], patience: float) -> None:
        super().__init__(workload, [worker for client in clients for worker in workers_of(workload, client)])
        self.cluster, self.clients, self.patience = workload.cluster, clients, patience
        self.faults = Faults(self.cluster, self.workers, workload.seed)
        self.progress, self.followed = Progress(), 0

    def prepare(self) -> None:
        for topic in ("events", "copies"):
            self.cluster.cli("topic", "create", topic, f"--partitions={PARTITIONS}", "--replication=3", "--config=min.insync.replicas=2")

    def disturb(self, seconds: float) -> bool:
        """Runs rounds of faults. Returns false after the first one that the cluster or a client has not recovered from."""
        if not self.recover():
            return False
        sets, until = self.faults.sets(), time.monotonic() + seconds
        while time.monotonic() < until:
            # All but the first set hit a cluster that is still recovering.
            for gap in [0, self.faults.random.uniform(0, 8), self.faults.random.uniform(0, 8)][:self.faults.random.randint(1, 3)]:
                time.sleep(gap)
                self.inflict(next(sets))
            if not self.recover():
                return False
        return True

    def inflict(self, faults: list[tuple[str, Fault, float]]) -> None:
        with contextlib.ExitStack() as stack:
            for kind, fault, seconds in faults:
                description = stack.enter_context(fault)
                self.recorder.note("fault", kind=kind, description=description)
                say(f"{kind}: {description}")
                time.sleep(seconds)

    def recover(self) -> bool:
        """Waits until every party has made progress and all replicas are in sync."""
        heal = self.recorder.note("heal", expected={worker.party: worker.partitions for worker in self.workers})

        def has_progressed() -> bool:
            for operation in self.recorder.completed[self.followed:]:
                self.progress.add(operation)
                self.followed += 1
            return not self.progress.missing

        self.watch(patience(self.patience), has_progressed)
        seconds = self.recorder.now() - heal.start
        self.recorder.note("recovered", seconds=seconds)
        say(f"  no progress: {self.progress.describe()}" if self.progress.missing else f"  all clients have made progress after {seconds:.1f} s")
        is_in_sync = not self.progress.missing and self.succeeds(lambda: self.cluster.heal(self.patience))
        return is_in_sync and self.succeeds(lambda: self.faults.await_repair(self.patience))

    def succeeds(self, waiting: Callable[[], object]) -> bool:
        """Notes a timeout in the history."""
        try:
            waiting()
        except TimeoutError as error:
            self.recorder.note("gave-up", why=str(error))
            return False
        return True

    def plant_duplicate(self) -> str:
        """Writes an acknowledged record again, as a broker would that forgot its producer. Returns the value."""
        sent = self.last_acknowledged()
        topic, partition = sent["partition"].rsplit("-", 1)
        self.cluster.cli("produce", topic, f"--partition={partition}", stdin=sent["value"] + "\n")
        return sent["value"]

    def plant_loss(self) -> str:
        """Takes all nodes back to an earlier state, as disks would that only pretend to sync. Returns a value that is lost."""
        data, earlier = self.cluster.directory / "data", self.cluster.directory / "earlier"
        with self.faults.kill(list(self.cluster.nodes)):
            subprocess.run(["cp", "--archive", "--sparse=always", data, earlier], check=True)
        self.recover()
        value = self.last_acknowledged()["value"]
        with self.faults.kill(list(self.cluster.nodes)):
            shutil.rmtree(data)
            earlier.rename(data)
            # New sessions do not notice that their offsets and sequence numbers are gone.
            for worker in self.workers:
                if worker.driver:
                    worker.driver.process.kill()
        self.cluster.heal(self.patience)
        return value

    def last_acknowledged(self) -> dict[str, str]:
        senders = tuple(worker.name for worker in self.workers if isinstance(worker, Sender))
        sends = [operation for operation in self.recorder.completed if operation.session.startswith(senders)]
        return max(((operation.start, sent) for operation in sends for sent in operation.sends() if sent["outcome"] == OK), key=lambda each: each[0])[1]

    def finish(self) -> None:
        """Stops the producers, lets the groups catch up, stops all others, and reads everything with each client."""
        producers = [worker for worker in self.workers if isinstance(worker, Sender | Transactor)]
        self.stop(producers)
        self.await_end(producers)
        self.complete([Finisher(self.workload, self.clients[0], EVENTS)])
        self.succeeds(lambda: wait("the groups to commit the last records", self.have_groups_finished, self.patience, every=1))
        self.stop(self.workers)
        self.await_end(self.workers)
        self.complete([Finisher(self.workload, self.clients[0], COPIES)])
        self.complete([FinalReader(self.workload, client) for client in self.clients])

    def have_groups_finished(self) -> bool:
        last: dict[str, int] = {}
        behind = {(worker.party, partition) for worker in self.workers if isinstance(worker, Member) for partition in EVENTS}
        finisher = next(worker for worker in self.started if isinstance(worker, Finisher))
        operations = self.recorder.completed[self.followed:]
        for operation in operations:
            if operation.session.startswith(finisher.name):
                last |= {sent["partition"]: sent["offset"] for sent in operation.sends() if sent.get("offset") is not None}
        for operation in operations:
            if operation.call == "committed" and operation.outcome == OK:
                behind -= {(operation.party, partition) for partition, offset in operation.response["offsets"].items() if offset > last.get(partition, offset)}
        return not behind

    def complete(self, workers: Sequence[Worker]) -> None:
        self.start(workers)
        self.await_end(workers)

    def await_end(self, workers: Sequence[Worker]) -> None:
        for worker in self.join(workers, self.patience):
            self.recorder.note("gave-up", why=f"waited {self.patience} s for {worker.name} to finish")
