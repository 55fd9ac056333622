"""Liveness: after the faults of a round have ended, every party must get new records through every partition."""
from collections import defaultdict

from .history import OK, Operation


class Progress:
    """Follows operations in the order of their ends. `missing` has the pairs of party and partition without progress since the last `heal`.

    Only records that were sent after the heal count. A producer must have one acknowledged, and committed if it has transactions.
    A consumer must read one, and commit its offset if it has a group.
    """

    def __init__(self) -> None:
        self.missing: set[tuple[str, str]] = set()
        self.since = 0.0
        self.opened: dict[str, Operation] = {}
        # The lowest offset of a record that was sent after the heal, by partition.
        self.fresh: dict[str, int] = {}
        # The partitions of the open transaction, by session.
        self.written: dict[str, set[str]] = defaultdict(set)

    def add(self, operation: Operation) -> None:
        request, session = operation.request, operation.session
        if operation.call == "heal":
            self.missing = {(party, partition) for party, partitions in request["expected"].items() for partition in partitions}
            self.since, self.fresh = operation.start, {}
            self.written.clear()
        elif operation.call == "open":
            self.opened[session] = operation
        elif operation.call == "begin":
            self.written.pop(session, None)
        elif session in self.opened and operation.outcome == OK and operation.start >= self.since:
            settings = self.opened[session].request
            self.missing -= {(settings["party"], partition) for partition in self._advanced(operation, "id" in settings, "group" in settings)}

    def _advanced(self, operation: Operation, has_transactions: bool, has_group: bool) -> set[str]:
        if operation.call == "send":
            acknowledged = [sent for sent in operation.sends() if sent["outcome"] == OK and sent.get("offset") is not None]
            for sent in acknowledged:
                self.fresh[sent["partition"]] = min(sent["offset"], self.fresh.get(sent["partition"], sent["offset"]))
            self.written[operation.session] |= {sent["partition"] for sent in acknowledged}
            return set() if has_transactions else self.written.pop(operation.session)
        if operation.call == "poll" and not has_group:
            return self._fresh({record["partition"]: record["offset"] + 1 for record in operation.records()})
        if operation.call == "commit" or (operation.call == "end" and operation.request["commit"]):
            return self._fresh(operation.request["offsets"]) if has_group else self.written.pop(operation.session, set())
        return set()

    def _fresh(self, positions: dict[str, int]) -> set[str]:
        return {partition for partition, position in positions.items() if position > self.fresh.get(partition, position)}

    def describe(self) -> str:
        parties = defaultdict(list)
        for party, partition in sorted(self.missing):
            parties[party].append(partition)
        return "; ".join(f"{party} in {', '.join(partitions)}" for party, partitions in parties.items())
