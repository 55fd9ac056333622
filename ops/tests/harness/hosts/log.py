"""The partitions as the clients have seen them, and the fate of each value and transaction."""
from bisect import bisect_left
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any

from .history import FAIL, OK, UNKNOWN, Operation


@dataclass
class Transaction:
    """`outcome` is FAIL unless the client has asked to commit."""
    begin: Operation
    end: Operation | None = None
    outcome: str = FAIL
    values: list[str] = field(default_factory=list)


@dataclass
class Write:
    """One record of a `send`."""
    operation: Operation
    partition: str
    value: str
    outcome: str
    offset: int | None
    transaction: Transaction | None

    @property
    def must_appear(self) -> bool:
        return self.outcome == OK and (not self.transaction or self.transaction.outcome == OK)

    @property
    def must_not_appear(self) -> bool:
        return self.outcome == FAIL or bool(self.transaction and self.transaction.outcome == FAIL)

    @property
    def is_uncertain(self) -> bool:
        return not self.must_appear and not self.must_not_appear

    def __str__(self) -> str:
        return f"{self.value} ({self.partition} at {self.offset}; {self.operation})"


class Log:
    """Indexes a history. Every value is sent only once, so it names its write."""

    def __init__(self, history: list[Operation]) -> None:
        self.sessions: dict[str, list[Operation]] = defaultdict(list)
        for operation in history:
            if operation.session != "script":
                self.sessions[operation.session].append(operation)
        self.writes: dict[str, Write] = {}
        self.transactions: list[Transaction] = []
        # The poll that ended first, by partition, offset and value.
        self.reads: dict[tuple[str, int, str], Operation] = {}
        # The values that the reads after the faults have returned.
        self.final: set[str] = set()
        for session, operations in self.sessions.items():
            self._index(operations, self.settings(session).get("final", False))
        self.seen = {value for _, _, value in self.reads}
        visible = defaultdict(set)
        for partition, offset, value in self.reads:
            if value not in self.writes or not self.writes[value].must_not_appear:
                visible[partition].add(offset)
        # The offsets of records, in order. Markers and aborted records leave gaps.
        self.offsets: dict[str, list[int]] = defaultdict(list, {partition: sorted(offsets) for partition, offsets in visible.items()})

    def _index(self, operations: list[Operation], is_final: bool) -> None:
        transaction = None
        for operation in operations:
            if operation.call == "begin":
                transaction = Transaction(operation)
                self.transactions.append(transaction)
            elif operation.call == "end" and transaction:
                transaction.end, transaction.outcome = operation, operation.outcome if operation.request["commit"] else FAIL
                transaction = None
            for sent in operation.sends():
                self.writes[sent["value"]] = Write(operation, sent["partition"], sent["value"], sent["outcome"], sent.get("offset"), transaction)
                if transaction:
                    transaction.values.append(sent["value"])
            for record in operation.records():
                place = record["partition"], record["offset"], record["value"]
                if place not in self.reads or operation.end < self.reads[place].end:
                    self.reads[place] = operation
                if is_final:
                    self.final.add(record["value"])

    def settings(self, session: str) -> dict[str, Any]:
        """The fields with which a session was opened."""
        return self.sessions[session][0].request

    def rank(self, partition: str, offset: int) -> int:
        """The number of records before an offset. Two positions with only a gap between them have the same rank."""
        return bisect_left(self.offsets[partition], offset)

    def is_committed(self, transaction: Transaction) -> bool:
        """Decides an unknown outcome by the transaction's records."""
        return transaction.outcome == OK or (transaction.outcome == UNKNOWN and not self.seen.isdisjoint(transaction.values))
