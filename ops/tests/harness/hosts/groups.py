"""The checks of committed offsets, and of the records that a group has processed."""
import math
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import accumulate
from typing import NamedTuple

from .history import FAIL, OK, Operation
from .log import Log

# A commit that took this long may have been sent twice, and its first request may reach the coordinator at any later time.
RETRY_SECONDS = 2


def may_come_late(commit: Operation) -> bool:
    """Whether a `commit`, or the `end` of a transaction, can still take effect after its call has ended."""
    return commit.outcome != OK or (commit.call == "commit" and commit.end - commit.start > RETRY_SECONDS)


class Commit(NamedTuple):
    rank: int
    start: float
    end: float
    is_acknowledged: bool
    may_come_late: bool


class CommittedOffset:
    """A group's offset in one partition, as a register: a read returns a commit that no other has certainly replaced before."""

    def __init__(self, commits: list[Commit]) -> None:
        acknowledged = sorted((commit.start, commit.end) for commit in commits if commit.is_acknowledged)
        starts = [start for start, _ in acknowledged]
        first_ends = [*accumulate((end for _, end in reversed(acknowledged)), min, initial=math.inf)][::-1]
        # The times in which each rank may be the group's. Without a commit, a group starts at the first record.
        self.valid: dict[int, list[tuple[float, float]]] = defaultdict(list, {0: [(-math.inf, first_ends[0])]})
        for commit in commits:
            replaced = math.inf if commit.may_come_late else first_ends[bisect_right(starts, commit.end)]
            self.valid[commit.rank].append((commit.start, replaced))

    def judge(self, rank: int, start: float, end: float) -> str | None:
        """The anomaly of a read that was made between two times, if it has one."""
        earlier = [replaced for committed, replaced in self.valid[rank] if committed <= end]
        if not earlier:
            return "offset-never-committed"
        return None if max(earlier) >= start else "offset-went-back"


class Groups:
    def __init__(self, log: Log) -> None:
        self.log = log
        # All three are by group and partition.
        commits: dict[tuple[str, str], list[Commit]] = defaultdict(list)
        self.highest: dict[tuple[str, str], int] = defaultdict(int)
        # By offset, the polls of a plain group or the committed transactions of a transactional one.
        self.processed: dict[tuple[str, str], dict[int, list[Operation]]] = defaultdict(lambda: defaultdict(list))
        ends = {each.end.number for each in log.transactions if each.end and log.is_committed(each)}
        for group, operation in self._operations():
            if operation.number in ends or (operation.call == "commit" and operation.outcome != FAIL):
                is_acknowledged = operation.outcome == OK
                for partition, offset in operation.request["offsets"].items():
                    commit = Commit(log.rank(partition, offset), operation.start, operation.end, is_acknowledged, may_come_late(operation))
                    commits[group, partition].append(commit)
                    if is_acknowledged or operation.number in ends:
                        self.highest[group, partition] = max(self.highest[group, partition], commit.rank)
                for partition, offset in operation.request.get("consumed", []):
                    self.processed[group, partition][offset].append(operation)
            elif "id" not in log.settings(operation.session):
                for record in operation.records():
                    self.processed[group, record["partition"]][record["offset"]].append(operation)
        self.offsets = defaultdict(lambda: CommittedOffset([]), {key: CommittedOffset(each) for key, each in commits.items()})

    def _operations(self) -> Iterator[tuple[str, Operation]]:
        for session, operations in self.log.sessions.items():
            if group := self.log.settings(session).get("group"):
                yield from ((group, operation) for operation in operations)

    def judge(self, group: str, partition: str, offset: int, start: float, operation: Operation) -> Iterator[tuple[str, str]]:
        """Checks an offset that `operation` has got from the group's coordinator, at `start` or later."""
        if kind := self.offsets[group, partition].judge(self.log.rank(partition, offset), start, operation.end):
            yield kind, f"{group} is at {offset} in {partition} ({operation})"

    def anomalies(self) -> Iterator[tuple[str, str]]:
        for group, operation in self._operations():
            if operation.call == "committed" and operation.outcome == OK:
                for partition in operation.request["of"]:
                    yield from self.judge(group, partition, operation.response["offsets"].get(partition, 0), operation.start, operation)
        for (group, partition), rank in self.highest.items():
            processed = self.processed[group, partition]
            for offset in self.log.offsets[partition][:rank]:
                if offset not in processed:
                    yield "offset-skipped-record", f"{group} has committed past {offset} in {partition}, and has not processed it"
            for offset, operations in processed.items():
                if len(operations) > 1 and operations[0].call == "end":
                    yield "processed-twice", f"{partition} at {offset}: {' and '.join(map(str, operations))}"
