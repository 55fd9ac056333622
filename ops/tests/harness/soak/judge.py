"""Passes a history through all checks, while it is written or afterwards. The checks know nothing but the history."""
import contextlib
import gzip
import math
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any, TextIO

from ..hosts.history import Operation, Recorder, read
from .findings import Findings
from .health import Health
from .jobs import Jobs
from .ledger import HORIZON_SECONDS, Ledger
from .readers import Readers
from .resources import RESOURCES, WARM_SECONDS, Resources
from .table import Table
from .timeline import COUNTERS, DELETED, SERVED_PROBES, Timeline
from .topics import DEAD_LETTERS

HISTORY = "history.jsonl.gz"


class Judge:
    def __init__(self, announce: Callable[[str], None]) -> None:
        self.findings = Findings(announce)
        self.ledger = Ledger(self.findings)
        self.readers = Readers(self.findings, self.ledger, {})
        self.table = Table(self.findings)
        self.jobs = Jobs(self.findings, self.ledger)
        self.health = Health(self.findings)
        self.resources = Resources()
        self.timeline = Timeline()
        self.about: dict[str, Any] = {}
        self.is_complete = False

    def on_invoked(self, operation: Operation) -> None:
        for check in (self.ledger, self.readers, self.table):
            check.on_invoked(operation)

    def on_completed(self, operation: Operation) -> None:
        self.findings.now = operation.end
        for check in (self.ledger, self.readers, self.table, self.health, self.timeline):
            check.on_completed(operation)
        request = operation.request
        match operation.call:
            case "about":
                self.about |= request
                self.findings.is_speed_judged = self.about.get("is_speed_judged", True)
            case "readers":
                self.readers.parties = request["parties"]
            case "finding":
                self.findings.add(request["kind"], request["evidence"])
            case "worked":
                self.jobs.note(request["party"], request["line"])
            case "scan":
                self._check_scan(operation)
            case "sample":
                self.resources.add(operation.end, request["processes"])
                self._settle(operation.end - HORIZON_SECONDS)
            case "finished":
                self._settle(math.inf)
                self.is_complete = True
        why = operation.response.get("why", "")
        if operation.session.startswith("strandline-client.") and ("no answer in" in why or "the client ended" in why) and self.health.progress:
            self.findings.add("sdk-hang-or-crash", f"{operation}: {why}")

    def has_open_work(self) -> bool:
        return any(self.readers.lacking(entry) or self.jobs.is_open(entry) for entry in reversed(self.ledger.entries.values()))

    def conclude(self) -> dict[str, Any]:
        """Makes the checks that need the whole run, and returns the figures."""
        seconds = self.findings.now
        resources = self.resources.judge(seconds, self.findings)
        work = self.timeline.work | self._jobs_and_keys()
        if self.is_complete:
            self._check_coverage(work, set(resources))
        else:
            self.findings.add("incomplete", "the run ended before its final reads")
        return self.about | {
            "seconds": round(seconds),
            "passed": not self.findings.counts,
            "findings": {kind: {"count": count, "evidence": self.findings.evidence[kind]} for kind, count in self.findings.counts.items()},
            "not_judged": self.findings.unjudged,
            "events": self.timeline.events,
            "clients": dict(sorted(self.timeline.clients.items())),
            "failed_calls": dict(self.timeline.failures.most_common()),
            "work": work,
            "longest_waits_seconds": dict(sorted(self.health.longest_waits.items())),
            "wait_limits_seconds": dict(sorted(self.health.limits.items())),
            "statuses": self.health.statuses,
            "alerts": self.health.alerts,
            "resources": resources,
            "cores_of_nodes": round(self.timeline.total("process_cpu_seconds_total") / max(seconds, 1), 2),
        }

    def _check_coverage(self, work: Counter[str], measured: set[str]) -> None:
        """A check that has seen nothing must not pass."""
        for title in [SERVED_PROBES, "nodes scraped by Prometheus", "jobs accepted", "keys compared"]:
            if not work[title]:
                self.findings.add("too-little-work", f"no {title}")
        if not self.health.statuses:
            self.findings.add("too-little-work", "no status")
        # The rest takes minutes to begin.
        if self.findings.now <= WARM_SECONDS + 60:
            return
        for title in [*COUNTERS.values(), f"{DELETED} events", f"{DELETED} archive"]:
            if not work[title]:
                self.findings.add_timed("too-little-work", f"no {title}")
        for name in sorted(RESOURCES.keys() - measured):
            self.findings.add_timed("too-little-work", f"no sample of {name}")

    def _jobs_and_keys(self) -> Counter[str]:
        return Counter({f"jobs {end}": count for end, count in self.jobs.ends.items()} | {"keys compared": self.table.compared})

    def _check_scan(self, operation: Operation) -> None:
        self.readers.check_scan(operation)
        if operation.request["topic"] == "state":
            self.table.scan(operation)
        elif operation.request["topic"] == DEAD_LETTERS:
            self.jobs.scan(operation)
        else:
            self.ledger.scan(operation)

    def _settle(self, before: float) -> None:
        for entry in self.ledger.forget(before):
            self.readers.settle(entry)
            self.jobs.settle(entry)


class JudgedRecorder(Recorder):
    """Compresses the history, and passes it to a judge instead of keeping it."""

    def __init__(self, path: Path, judge: Judge) -> None:
        super().__init__(path)
        self.judge = judge

    def invoke(self, session: str, call: str, request: dict[str, Any]) -> Operation:
        if call == "send":
            request = request | {"clock": self.clock()}
        return super().invoke(session, call, request)

    def complete(self, operation: Operation, outcome: str, response: dict[str, Any]) -> Operation:
        if operation.call == "scan":
            response = response | {"clock": self.clock()}
        return super().complete(operation, outcome, response)

    def clock(self) -> float:
        """The time of day, which retention follows. Unlike the history's time, it jumps after a virtual machine was paused."""
        return time.time()

    def _open(self, path: Path) -> TextIO:
        return gzip.open(path, "wt", compresslevel=3)

    def _on_invoked(self, operation: Operation) -> None:
        self.judge.on_invoked(operation)

    def _on_completed(self, operation: Operation) -> None:
        self.judge.on_completed(operation)
        if operation.call == "sample":
            self.file.flush()


def replay(path: Path, judge: Judge) -> None:
    """Also reads the history of a run that was killed, or is still going on."""
    with gzip.open(path, "rt") as lines, contextlib.suppress(EOFError):
        read(lines, judge.on_invoked, judge.on_completed)
