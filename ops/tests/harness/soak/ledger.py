"""Checks that each record is stored once and in order. It forgets a record some time after retention has deleted it."""
import itertools
import math
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any

from ..hosts.history import FAIL, OK, UNKNOWN, Operation
from ..hosts.log import Transaction, Write
from .findings import Findings
from .topics import RETENTION_SECONDS, STATE, topic_of

HORIZON_SECONDS = 3 * RETENTION_SECONDS


@dataclass
class Entry(Write):
    """A record, with what the readers have seen of it."""
    # Rises with each record that is sent.
    number: int = 0
    first_read: float = math.inf
    # The transactions that have consumed it, by group.
    copies: dict[str, list[Transaction]] = field(default_factory=dict)

    @property
    def is_visible(self) -> bool:
        return self.must_appear or (self.first_read < math.inf and not self.must_not_appear)


class Ledger:
    """A read can be reported before the acknowledgement of its record, so each check runs when its last fact arrives."""

    def __init__(self, findings: Findings) -> None:
        self.findings = findings
        self.numbers = itertools.count()
        # By value, the oldest first.
        self.entries: dict[str, Entry] = {}
        # By partition and offset.
        self.stored: dict[str, dict[int, Entry]] = defaultdict(dict)
        # The read that passed an offset without a record, by partition and offset; the oldest first.
        self.skipped: dict[tuple[str, int], Operation] = {}
        # The highest offset that was forgotten, by partition.
        self.forgotten: dict[str, int] = {}
        # By session.
        self.transactions: dict[str, Transaction] = {}
        # The last record that was read, by producer and partition.
        self.latest: dict[tuple[str, str], Entry] = {}

    def on_invoked(self, operation: Operation) -> None:
        transaction = self.transactions.get(operation.session)
        if operation.call == "begin":
            self.transactions[operation.session] = Transaction(operation)
        elif operation.call == "end" and transaction:
            transaction.end = operation
            transaction.outcome = UNKNOWN if operation.request["commit"] else FAIL
        for sent in operation.sends():
            if sent["partition"] not in STATE:
                self.entries[sent["value"]] = Entry(operation, sent["partition"], sent["value"], UNKNOWN, None, transaction, next(self.numbers))
                if transaction:
                    transaction.values.append(sent["value"])

    def on_completed(self, operation: Operation) -> None:
        if operation.call == "end":
            transaction = self.transactions.pop(operation.session)
            if operation.request["commit"] and operation.outcome != UNKNOWN:
                self._decide(transaction, operation.outcome)
        for sent in operation.sends():
            if entry := self.entries.get(sent["value"]):
                entry.outcome = sent["outcome"]
                if sent.get("offset") is not None and sent["offset"] >= 0:
                    self._place(entry, sent["offset"], operation)
                self._check(entry)

    def read(self, record: dict[str, Any], operation: Operation) -> None:
        entry = self.entries.get(record["value"])
        if not entry or entry.partition != record["partition"]:
            is_old = record["offset"] <= self.forgotten.get(record["partition"], -1)
            self.findings.add("not-deleted" if is_old else "unwritten-read", f"{record} was read by {operation}")
            return
        self._place(entry, record["offset"], operation)
        if entry.first_read == math.inf:
            entry.first_read = operation.end
            self._check_order(entry)
            self._check(entry)
            if entry.transaction and entry.transaction.outcome == UNKNOWN:
                self._decide(entry.transaction, OK)

    def skip(self, partition: str, offsets: range, operation: Operation) -> None:
        """Notes that a reader got no records at these offsets, which is right for markers and aborted records."""
        for offset in offsets:
            self.skipped.setdefault((partition, offset), operation)
            if entry := self.stored[partition].get(offset):
                self._check(entry)

    def scan(self, operation: Operation) -> None:
        """Checks a read of a whole topic. It must have each record that was readable at its start, and not yet due for deletion."""
        for record in operation.records():
            self.read(record, operation)
        if operation.outcome != OK:
            return
        values = {record["value"] for record in operation.records()}
        for entry in reversed(self.entries.values()):
            if entry.operation.request["clock"] < operation.response["clock"] - RETENTION_SECONDS:
                break
            is_missing = entry.value not in values and topic_of(entry.partition) == operation.request["topic"]
            if is_missing and entry.first_read < operation.start and entry.is_visible:
                self.findings.add("lost-write", f"{entry} is missing from {operation}")

    def forget(self, before: float) -> list[Entry]:
        """Removes and returns the records that were sent before this time."""
        old = list(itertools.takewhile(lambda entry: entry.operation.start < before, self.entries.values()))
        for entry in old:
            del self.entries[entry.value]
            if entry.offset is not None:
                self.stored[entry.partition].pop(entry.offset, None)
                self.forgotten[entry.partition] = max(entry.offset, self.forgotten.get(entry.partition, 0))
        self.skipped = {place: operation for place, operation in self.skipped.items() if operation.end >= before}
        return old

    def _decide(self, transaction: Transaction, outcome: str) -> None:
        transaction.outcome = outcome
        for value in transaction.values:
            if entry := self.entries.get(value):
                self._check(entry)

    def _place(self, entry: Entry, offset: int, operation: Operation) -> None:
        if entry.offset is None:
            entry.offset = offset
            other = self.stored[entry.partition].setdefault(offset, entry)
            if other is not entry:
                self.findings.add("inconsistent-offset", f"{entry} has the offset of {other}")
        elif entry.offset != offset:
            self.findings.add("duplicate", f"{entry} is also at {offset}, according to {operation}")

    def _check(self, entry: Entry) -> None:
        if entry.must_not_appear and entry.first_read < math.inf:
            self.findings.add("aborted-read", f"{entry} was read at {entry.first_read:.1f} s, but was not committed")
        elif entry.is_visible and entry.offset is not None and (reader := self.skipped.pop((entry.partition, entry.offset), None)):
            self.findings.add("lost-write", f"{entry} was passed by {reader}")

    def _check_order(self, entry: Entry) -> None:
        """Readers skip nothing, so the first reads of a partition come in the order of its offsets."""
        # A record that its client has given up may arrive at any time.
        if entry.outcome == UNKNOWN and entry.operation.end < math.inf:
            return
        # That is a finding of its own.
        if entry.must_not_appear:
            return
        source = entry.operation.session.partition("#")[0], entry.partition
        previous = self.latest.get(source)
        if previous and previous.number > entry.number:
            self.findings.add("out-of-order", f"{entry} was sent before {previous}")
        self.latest[source] = entry
