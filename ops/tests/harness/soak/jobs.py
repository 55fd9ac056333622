"""Collects the deliveries and dead letters of each job, for the judge of `ops/tests/queues`."""
import math
from collections import Counter

from ..driver import ClientFailed
from ..hosts.history import Operation
from ..queues import judge
from .findings import Findings
from .ledger import Entry, Ledger
from .topics import JOBS


class Jobs:
    def __init__(self, findings: Findings, ledger: Ledger) -> None:
        self.findings = findings
        self.ledger = ledger
        # By value.
        self.jobs: dict[str, judge.Job] = {}
        # The last note "asks" of each worker.
        self.asked: dict[str, str] = {}
        # The last offset that was read, by partition of the dead-letter topic.
        self.last_letters: dict[str, int] = {}
        self.ends: Counter[str] = Counter()

    def note(self, worker: str, line: str) -> None:
        match line.split(" "):
            case ["asks", _]:
                self.asked[worker] = line
            case ["received", _, partition, offset, _, value]:
                if job := self._find(int(partition), int(offset), value):
                    judge.add_notes({(job.partition, job.offset): job}, worker, [self.asked.get(worker, ""), line])
            case ["acknowledges" | "confirmed" as event, time, _, _, _, value] if value in self.jobs:
                # The notes of the workers are interleaved here.
                if own := [delivery for delivery in self.jobs[value].deliveries if delivery.worker == worker]:
                    setattr(own[-1], event, int(time))

    def scan(self, operation: Operation) -> None:
        for letter in operation.records():
            if letter["offset"] > self.last_letters.get(letter["partition"], -1):
                self.last_letters[letter["partition"]] = letter["offset"]
                origin = letter["origin"]
                if job := self._find(origin["partition"], origin["offset"], letter["value"]):
                    job.letters.append((letter["time_ms"] * 1000, origin["delivery.count"]))

    def is_open(self, entry: Entry) -> bool:
        job = self.jobs.get(entry.value)
        return entry.partition in JOBS and entry.is_visible and (job is None or job.ended == math.inf)

    def settle(self, entry: Entry) -> None:
        """The last check of a record, before it is forgotten."""
        is_lost = self.is_open(entry)
        job = self.jobs.pop(entry.value, None)
        if is_lost:
            self.findings.add("lost-job", f"{entry} was neither accepted nor dead: {job}")
        elif job:
            try:
                self.ends += judge.judge({(job.partition, job.offset): job})
            except ClientFailed as error:
                self.findings.add("wrong-delivery", str(error))

    def _find(self, partition: int, offset: int, value: str) -> judge.Job | None:
        if value not in self.ledger.entries:
            self.findings.add("wrong-delivery", f"{value} (jobs-{partition} at {offset}) was never sent, or was finished long ago")
            return None
        job = self.jobs.setdefault(value, judge.Job(partition, offset, "", value))
        if (job.partition, job.offset) != (partition, offset):
            self.findings.add("duplicate", f"{job} is also in jobs-{partition} at {offset}")
            return None
        return job
