"""Checks that each reader and group gets every record in order, and that each copier processes it exactly once."""
from collections import defaultdict

from ..hosts.groups import may_come_late
from ..hosts.history import OK, Operation
from ..hosts.log import Transaction
from .findings import Findings
from .ledger import HORIZON_SECONDS, Entry, Ledger

# For how long a commit that may come late can still arrive.
LATE_COMMIT_SECONDS = 120


class Readers:
    def __init__(self, findings: Findings, ledger: Ledger, parties: dict[str, list[str]]) -> None:
        """`parties` has the partitions that each reader or group must read."""
        self.findings = findings
        self.ledger = ledger
        self.parties = parties
        # The next offset, by worker and partition. It is unknown after a rebalance or a rewind.
        self.positions: dict[str, dict[str, int]] = defaultdict(dict)
        # By party and partition: the offset after the furthest record that it has read.
        self.reached: dict[tuple[str, str], int] = defaultdict(int)
        # The recent ones, by party.
        self.commits: dict[str, list[Operation]] = defaultdict(list)
        # When the partition was assigned, by worker and partition.
        self.assigned: dict[tuple[str, str], float] = {}

    def on_invoked(self, operation: Operation) -> None:
        party = operation.party
        if operation.call == "commit":
            self.commits[party] = [commit for commit in self.commits[party] if commit.end > operation.start - HORIZON_SECONDS]
            self.commits[party].append(operation)
        elif operation.call == "end":
            for entry in self._consumed(operation):
                entry.copies.setdefault(party, []).append(self.ledger.transactions[operation.session])

    def on_completed(self, operation: Operation) -> None:
        worker = operation.session.partition("#")[0]
        if operation.call in ("open", "rewind"):
            self.positions[worker] = dict(operation.request.get("assign", {}))
        elif operation.call == "end":
            for entry in self._consumed(operation):
                self._check_copies(entry)
        elif operation.call == "poll":
            for event in operation.response.get("events", []):
                if "offset" in event:
                    self._advance(worker, event["partition"], event["offset"], operation)
                    self.ledger.read(event, operation)
                for partition in event.get("assigned", []):
                    self.positions[worker].pop(partition, None)
                    self.assigned[worker, partition] = operation.start

    def check_scan(self, operation: Operation) -> None:
        last: dict[str, int] = {}
        for record in operation.records():
            if record["offset"] <= last.get(record["partition"], -1):
                self.findings.add("read-twice", f"{operation} got {record} after offset {last[record['partition']]}")
            last[record["partition"]] = record["offset"]

    def lacking(self, entry: Entry) -> list[str]:
        """The parties that have yet to read or copy a record."""
        if not entry.is_visible:
            return []
        return [party for party, partitions in self.parties.items() if entry.partition in partitions and not self._has_finished(party, entry)]

    def settle(self, entry: Entry) -> None:
        """The last check of a record, before it is forgotten."""
        self._check_copies(entry)
        if parties := self.lacking(entry):
            self.findings.add("unseen-write", f"{entry} was never processed by {', '.join(parties)}")

    def _has_finished(self, party: str, entry: Entry) -> bool:
        if party.endswith(".copier"):
            return bool(committed(entry.copies.get(party, [])))
        return entry.offset is not None and entry.offset < self.reached[party, entry.partition]

    def _consumed(self, end: Operation) -> list[Entry]:
        return [entry for partition, offset in end.request["consumed"] if (entry := self.ledger.stored[partition].get(offset))]

    def _check_copies(self, entry: Entry) -> None:
        for transactions in entry.copies.values():
            if len(transactions) > 1 and len(copies := committed(transactions)) > 1:
                self.findings.add("processed-twice", f"{entry} was consumed by {copies[0].end} and {copies[1].end}")
                transactions[:] = copies[:1]

    def _advance(self, worker: str, partition: str, offset: int, poll: Operation) -> None:
        party = poll.party
        position = self.positions[worker].get(partition)
        if position is None:
            position = self.reached[party, partition]
            floor = self._committed_before(party, partition, self.assigned.get((worker, partition), 0))
            if offset < floor:
                self.findings.add("offset-went-back", f"{poll} began {partition} at {offset}, but the group had committed {floor}")
        elif offset < position:
            self.findings.add("read-twice", f"{poll} got {partition} at {offset} after {position - 1}")
        self.ledger.skip(partition, range(position, offset), poll)
        self.positions[worker][partition] = offset + 1
        self.reached[party, partition] = max(offset + 1, self.reached[party, partition])

    def _committed_before(self, party: str, partition: str, time: float) -> int:
        """The lowest offset that the group can have had from this time on."""
        commits = [commit for commit in self.commits[party] if partition in commit.request["offsets"]]
        confirmed = [commit for commit in commits if commit.outcome == OK and commit.end < time]
        if not confirmed:
            return 0
        doubtful = [commit for commit in commits if may_come_late(commit)]
        possible = [confirmed[-1], *(commit for commit in doubtful if commit.end > time - LATE_COMMIT_SECONDS)]
        return min(commit.request["offsets"][partition] for commit in possible)


def committed(transactions: list[Transaction]) -> list[Transaction]:
    return [transaction for transaction in transactions if transaction.outcome == OK]
