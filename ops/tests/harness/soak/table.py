"""Checks that a read of the compacted topic ends with the last value of each key, and shows no deleted key."""
from collections import defaultdict
from dataclasses import dataclass

from ..hosts.history import OK, UNKNOWN, Operation
from .findings import Findings
from .ledger import HORIZON_SECONDS


@dataclass
class Update:
    operation: Operation
    # None for a tombstone.
    value: str | None
    outcome: str = UNKNOWN


class Table:
    """Each key has one writer, which has at most one update of it in flight."""

    def __init__(self, findings: Findings) -> None:
        self.findings = findings
        # By key: the last acknowledged update, and those with an unknown outcome.
        self.updates: dict[str, list[Update]] = defaultdict(list)
        self.compared = 0

    def on_invoked(self, operation: Operation) -> None:
        for sent in operation.sends():
            if "key" in sent:
                self.updates[sent["key"]].append(Update(operation, sent["value"]))

    def on_completed(self, operation: Operation) -> None:
        for sent in operation.sends():
            if "key" in sent:
                *earlier, update = self.updates[sent["key"]]
                update.outcome = sent["outcome"]
                if update.outcome == OK:
                    late = [each for each in earlier if each.outcome == UNKNOWN and each.operation.end > operation.end - HORIZON_SECONDS]
                    self.updates[sent["key"]] = [*late, update]

    def scan(self, operation: Operation) -> None:
        if operation.outcome != OK:
            return
        values = [record["value"] for record in operation.records() if record["value"]]
        if len(set(values)) < len(values):
            self.findings.add("duplicate", f"{operation} got a value of the compacted topic twice")
        found = {record["key"]: record["value"] for record in operation.records()}
        for key in found.keys() - self.updates.keys():
            self.findings.add("unwritten-read", f"{operation} got the key {key}")
        for key, updates in self.updates.items():
            # An update behind the end of the read may have replaced the value.
            if updates[-1].operation.end >= operation.start:
                continue
            possible = [update.value for update in updates if update.outcome in (OK, UNKNOWN)]
            if all(update.outcome != OK for update in updates):
                possible.append(None)
            self.compared += 1
            if found.get(key) not in possible:
                self.findings.add("stale-key", f"{operation} ended with {key} = {found.get(key)}, not with one of {possible}")
