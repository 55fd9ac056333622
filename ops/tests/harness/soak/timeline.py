"""The course of a run, reduced to what the page and the figures need."""
import re
from collections import Counter, defaultdict
from typing import Any

from ..hosts.history import OK, Operation
from .health import verdict_of

STEP_SECONDS = 10
# Work that must have happened for a run to mean anything, by the nodes' counter.
COUNTERS = {"tier_served_bytes_total": "bytes read from the bucket", "compaction_removed_records_total": "records removed by compaction"}
DELETED = "offsets deleted by retention in"
SERVED_PROBES = "attempts of the probe that succeeded"


class Timeline:
    def __init__(self) -> None:
        self.events: list[dict[str, Any]] = []
        # The time of each change of the status, with the new verdict.
        self.verdicts: list[tuple[float, str]] = []
        # By step: acknowledged records, and the seconds of the senders' slowest call.
        self.acknowledged: Counter[int] = Counter()
        self.slowest: dict[int, float] = defaultdict(float)
        self.clients: dict[str, Counter[str]] = defaultdict(Counter)
        self.work: Counter[str] = Counter()
        # By application, call and reason.
        self.failures: Counter[str] = Counter()
        # The last sample of each process.
        self.samples: dict[str, dict[str, float]] = {}
        self.is_ending = False

    def on_completed(self, operation: Operation) -> None:
        request = operation.request
        if operation.outcome != OK and not self.is_ending:
            reason = re.sub(r"\d+", "N", operation.response.get("why", "see its log"))
            self.failures[f"{operation.party}, {operation.call}: {reason[:120]}"] += 1
        match operation.call:
            case "expect":
                self.is_ending = not request["parties"]
            case "event":
                self.events.append(request | operation.response | {"start": round(operation.start, 1), "end": round(operation.end, 1)})
            case "recovered" if self.events:
                self.events[-1] |= request
            case "status" if not self.verdicts or self.verdicts[-1][1] != verdict_of(operation):
                self.verdicts.append((operation.start, verdict_of(operation)))
            case "sample":
                self.samples |= request["processes"]
                for counter, title in COUNTERS.items():
                    self.work[title] = round(self.total(counter))
            case "alerts":
                self.work["nodes scraped by Prometheus"] = max(request["scraped"], self.work["nodes scraped by Prometheus"])
            case "worked" if request["line"].startswith("confirmed"):
                self._count(request["party"], "deliveries of jobs")
            case "probe":
                self.work[SERVED_PROBES if operation.outcome == OK else "attempts of the probe that failed"] += 1
            case "open":
                self._count(operation.session, "sessions")
            case "send":
                self._add_send(operation)
            case "poll":
                self._count(operation.session, "records read", len(operation.records()))
            case "end" if operation.outcome == OK:
                self._count(operation.session, "transactions committed" if request["commit"] else "transactions aborted")
            case "scan":
                self._add_scan(operation)

    def total(self, counter: str) -> float:
        return sum(sample.get(counter, 0) for sample in self.samples.values())

    def _count(self, session: str, what: str, count: int = 1) -> None:
        self.clients[session.partition(".")[0]][what] += count

    def _add_send(self, operation: Operation) -> None:
        step = int(operation.end // STEP_SECONDS)
        acknowledged = sum(sent["outcome"] == OK for sent in operation.sends())
        self.acknowledged[step] += acknowledged
        self._count(operation.session, "records acknowledged", acknowledged)
        self._count(operation.session, "records given up", len(operation.sends()) - acknowledged)
        if operation.party.endswith(".sender"):
            self.slowest[step] = max(self.slowest[step], operation.end - operation.start)

    def _add_scan(self, operation: Operation) -> None:
        self.work["reads of a whole topic" if operation.outcome == OK else "failed reads of a whole topic"] += 1
        if operation.outcome == OK and operation.request["topic"] in ("events", "archive"):
            starts = {record["partition"]: record["offset"] for record in reversed(operation.records())}
            self.work[f"{DELETED} {operation.request['topic']}"] = sum(starts.values())
