"""The course of a soak: the load starts, events follow each other, and the readers catch up."""
import contextlib
import json
import math
import subprocess
import time
from collections.abc import Iterator
from typing import Any

from ..clients import SDK
from ..driver import ClientFailed
from ..hosts.history import FAIL, OK
from ..hosts.runner import Runner
from ..hosts.workload import Worker, Workload
from ..script import say
from . import topics
from .cluster import RACKS, SoakCluster
from .commands import SCANNED, Producer, QueueWorker, Scanner, command_workers
from .events import PATIENCE_SECONDS, Events
from .health import ANY
from .judge import Judge
from .monitors import Sampler, StatusMonitor
from .probe import Probe
from .waits import limit_of
from .workload import CLIENTS, Copier, Member, Reader, Sender, Transactor, workers_of

RECOVERY_SECONDS = 420
# Without events, at the start.
CALM_SECONDS = 30


class Run(Runner):
    poll_seconds = 1

    def __init__(self, workload: Workload, cluster: SoakCluster, sampler: Sampler, judge: Judge) -> None:
        self.cluster = cluster
        self.judge = judge
        self.applications = [worker for client in CLIENTS.values() for worker in workers_of(workload, client)] + command_workers(workload)
        self.applications.append(Probe(workload))
        super().__init__(workload, [sampler, StatusMonitor(workload, SDK), *self.applications])

    def prepare(self) -> None:
        topics.create(self.cluster)
        self.recorder.note("readers", parties={each.party: each.partitions for each in self.applications if isinstance(each, Reader | Member | Copier)})

    def __exit__(self, *_: object) -> None:
        self.recorder.note("expect", parties={})
        super().__exit__()

    def on_node_ended(self, node: int) -> None:
        """Reports the node and restarts it, as systemd would."""
        with self._reporting("node-ended"):
            super().on_node_ended(node)
        self.cluster.start(node)

    def disturb(self, events: Events, kinds: Iterator[str], seconds: float, period: float) -> None:
        """An event begins `period` seconds after the start of the last one, but not before the cluster has recovered.

        If `seconds` is infinite, the last event ends the load.
        """
        until = time.monotonic() + seconds
        self.watch(CALM_SECONDS)
        self._await_applications()
        parties = {worker.party: expected_progress(worker) for worker in self.applications}
        limits = {worker.party: limit_of(worker) for worker in self.applications}
        self.recorder.note("expect", parties=parties, limits=limits)
        for kind in kinds:
            began = time.monotonic()
            if began >= until:
                break
            self._inflict(events, kind)
            self._recover(settles=period > 0)
            self.watch(min(began + period, until) - time.monotonic())
        if seconds < math.inf:
            self.watch(until - time.monotonic())

    def finish(self) -> None:
        """Stops the producers, lets the readers and workers catch up, and reads the topics once more."""
        say("final reads")
        self.recorder.note("expect", parties={})
        producers = [worker for worker in self.applications if isinstance(worker, Sender | Transactor | Producer | Probe)]
        self.stop(producers)
        self.join(producers, PATIENCE_SECONDS)
        # The judge names the records that are left.
        self.watch(PATIENCE_SECONDS, self._has_caught_up)
        with self._reporting("lost-job"):
            if not self.watch(PATIENCE_SECONDS, self._is_queue_empty):
                raise TimeoutError(f"the queue is not empty: {self.cluster.cli('queue', 'describe', 'jobs')}")
        self.stop(self.workers)
        self.join([worker for worker in self.workers if isinstance(worker, Scanner)], PATIENCE_SECONDS)
        self.kill_workers()
        for topic in SCANNED:
            if not Scanner(self.workload, SDK).scan(topic):
                self.recorder.note("finding", kind="incomplete", evidence=f"the final read of {topic} failed")
        self.recorder.note("finished")

    def _await_applications(self) -> None:
        """On a busy machine, a JVM may need a minute to start, and would miss the first events."""
        parties = {worker.party for worker in self.applications}
        started = self.judge.health.started
        if not self.watch(RECOVERY_SECONDS, lambda: parties <= started):
            raise RuntimeError(f"these applications have had no success, although nothing has failed: {sorted(parties - started)}")

    def _inflict(self, events: Events, kind: str) -> None:
        say(f"{kind}, at {self.recorder.now():.0f} s of the history")
        operation = self.recorder.invoke("script", "event", {"kind": kind})
        description = None
        with self._reporting(f"failed-{kind}"):
            description = events.inflict(kind)
            say(f"  {description}")
        self.recorder.complete(operation, OK if description else FAIL, {"description": description or "failed"})

    def _recover(self, settles: bool) -> None:
        """Waits until the cluster is healthy, and has spread its work again. It gets no help."""
        began = self.recorder.now()
        if not self.watch(RECOVERY_SECONDS, lambda: self.cluster.try_status().get("healthy", False)):
            raise RuntimeError(f"the cluster needs a person, and a further event could destroy data: {self.cluster.try_status().get('reasons')}")
        healthy = round(self.recorder.now() - began, 1)
        self.recorder.note("recovered", healthy_after=healthy)
        self._await_probe(since=began + healthy)
        if not settles:
            return
        if not self.watch(RECOVERY_SECONDS, lambda: not imbalances(self.cluster.try_status())):
            self.recorder.note("finding", kind="not-balanced", evidence="; ".join(imbalances(self.cluster.try_status())))
            return
        balanced = round(self.recorder.now() - began, 1)
        self.recorder.note("recovered", balanced_after=balanced)
        say(f"  healthy after {healthy} s, balanced after {balanced} s")

    def _await_probe(self, since: float) -> None:
        """Unlike the judge's comparison of the status with the probe, this holds on a machine of any speed."""
        health = self.judge.health
        if not self.watch(RECOVERY_SECONDS, lambda: health.last_served >= since):
            reasons = [attempt.response["why"] for attempt in health.failed_probes[-1:]]
            self.recorder.note("finding", kind="false-healthy", evidence=f"the status was healthy at {since:.0f} s, but the probe still fails: {reasons}")

    @contextlib.contextmanager
    def _reporting(self, kind: str) -> Iterator[None]:
        """Turns an error into a finding, so that the run goes on."""
        try:
            yield
        except (ClientFailed, RuntimeError, OSError, subprocess.TimeoutExpired) as error:
            self.recorder.note("finding", kind=kind, evidence=str(error))

    def _has_caught_up(self) -> bool:
        with self.recorder.lock:
            return not self.judge.has_open_work()

    def _is_queue_empty(self) -> bool:
        total = json.loads(self.cluster.cli("queue", "describe", "jobs", "--json"))["total"]
        return total is not None and not any(total.values())


def expected_progress(worker: Worker) -> list[str]:
    if isinstance(worker, Scanner):
        return list(SCANNED)
    if isinstance(worker, Transactor | Producer | QueueWorker | Probe):
        return [ANY]
    if isinstance(worker, Member | Copier):
        return [*worker.partitions, ANY]
    return worker.partitions


def imbalances(status: dict[str, Any]) -> list[str]:
    """The reasons for which an operator would still want to act."""
    if not status.get("healthy"):
        return ["the cluster is not healthy"]
    found = [f"the loss of a rack would stop the cluster: {rack}" for rack in status["racks"] if rack["loss_would_stop"]]
    if status["moves"]:
        found.append(f"{status['moves']} replicas are moving")
    if len(status["raft"]["voters"]) != len(RACKS):
        found.append(f"the voters are {status['raft']['voters']}")
    share = status["partitions"] / len(status["brokers"])
    for broker in status["brokers"]:
        if broker["slow"]:
            found.append(f"node {broker['id']} is marked as slow")
        if not share / 2 <= broker["leads"] <= share * 2:
            found.append(f"node {broker['id']} leads {broker['leads']} of {status['partitions']} partitions")
    return found
