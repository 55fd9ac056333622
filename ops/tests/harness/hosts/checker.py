"""Finds the anomalies of a history. `ops/tests/host-faults.md` explains each kind.

The kinds follow Jepsen's Kafka workload (https://jepsen-io.github.io/jepsen/jepsen.tests.kafka.html).
"""
import re
from collections import defaultdict
from collections.abc import Iterator
from itertools import chain

from ..clients import SDK
from .groups import Groups
from .history import FAIL, OK, UNKNOWN, Operation
from .log import Log, Write
from .progress import Progress

# A kind and the evidence.
Anomalies = Iterator[tuple[str, str]]


def check(history: list[Operation]) -> dict[str, list[str]]:
    """The evidence for each kind of anomaly that the history has."""
    log = Log(history)
    groups = Groups(log)
    found = defaultdict(list)
    for kind, evidence in chain(places(log), forbidden_reads(log), missing_writes(log), send_order(log), groups.anomalies(),
                                stalls(history), sdk_failures(history), *(poll_order(log, groups, session) for session in log.sessions)):
        found[kind].append(evidence)
    return dict(found)


def places(log: Log) -> Anomalies:
    """Acknowledgements and polls must agree on one place for each value, and on one value for each place."""
    acknowledged = {(write.partition, write.offset, write.value) for write in log.writes.values() if write.offset is not None}
    by_place, by_value = defaultdict(list), defaultdict(list)
    for partition, offset, value in sorted(acknowledged | log.reads.keys()):
        by_place[partition, offset].append(value)
        by_value[value].append(f"{partition} at {offset}")
    for (partition, offset), values in by_place.items():
        if len(values) > 1:
            yield "inconsistent-offset", f"{partition} at {offset} has {' and '.join(values)}"
    for value, its_places in by_value.items():
        if len(its_places) > 1:
            yield "duplicate", f"{value} is in {' and '.join(its_places)}"


def forbidden_reads(log: Log) -> Anomalies:
    for (partition, offset, value), poll in log.reads.items():
        write, read = log.writes.get(value), f"{value} was read in {partition} at {offset} ({poll})"
        if not write or write.partition != partition or poll.end < write.operation.start:
            yield "unwritten-read", read
        elif write.must_not_appear:
            yield "aborted-read", f"{read}; sent by {write.operation}"
        elif write.transaction and write.transaction.end and poll.end < write.transaction.end.start:
            yield "uncommitted-read", f"{read}, before its commit ({write.transaction.end})"


def missing_writes(log: Log) -> Anomalies:
    """The final reads must have all that was acknowledged or read before, and all of a transaction or nothing."""
    if log.writes and not any(log.settings(session).get("final") for session in log.sessions):
        yield "no-final-reads", "the run has ended early, so nothing is known about missing records"
        return
    ends: dict[str, int] = defaultdict(int)
    for partition, offset, value in log.reads:
        if value in log.final:
            ends[partition] = max(ends[partition], offset + 1)
    for write in log.writes.values():
        if write.must_appear and write.value not in log.final:
            is_passed = write.offset is not None and write.offset < ends[write.partition]
            yield "lost-write" if is_passed or write.value in log.seen else "unseen-write", str(write)
    for (partition, offset, value), poll in log.reads.items():
        # A send with an unknown outcome may also arrive after the final reads.
        if value not in log.final and offset < ends[partition] and value in log.writes and log.writes[value].is_uncertain:
            yield "lost-write", f"{value} was read in {partition} at {offset} ({poll})"
    for transaction in log.transactions:
        missing = [value for value in transaction.values if value not in log.seen]
        if 0 < len(missing) < len(transaction.values):
            yield "torn-transaction", f"{', '.join(missing[:5])} of {len(transaction.values)} records are missing ({transaction.begin})"


def send_order(log: Log) -> Anomalies:
    """An acknowledged record must be before those that its producer sent later, and before all that were sent after its acknowledgement.

    A record with an unknown outcome may arrive late, but not early.
    """
    polled = {value: offset for _, offset, value in log.reads}
    partitions: dict[str, list[tuple[int, int, Write]]] = defaultdict(list)
    for number, write in enumerate(log.writes.values()):
        offset = polled.get(write.value) if write.offset is None else write.offset
        if write.outcome != FAIL and offset is not None:
            partitions[write.partition].append((offset, number, write))
    for writes in partitions.values():
        writes.sort(key=lambda each: each[:2])
        # Of the records at lower offsets, the one that was sent last: by anybody, and by each session.
        latest = writes[0][2]
        latest_own: dict[str, tuple[int, Write]] = {}
        for _, number, write in writes:
            session = write.operation.session
            if write.outcome == OK and write.operation.end < latest.operation.start and session != latest.operation.session:
                yield "nonmonotonic-send", f"{write} was acknowledged before {latest} was sent"
            latest = max(latest, write, key=lambda each: each.operation.start)
            if session not in latest_own or number > latest_own[session][0]:
                latest_own[session] = number, write
            elif write.outcome == OK:
                yield "nonmonotonic-send", f"{write} was sent before {latest_own[session][1]}"


def poll_order(log: Log, groups: Groups, session: str) -> Anomalies:
    """A consumer must get each partition's records in order and without gaps. After an assignment or a rewind it starts at the group's offset."""
    settings = log.settings(session)
    # By partition, the next offset and the operation that has set it. A partition without an entry starts at the group's offset.
    positions = {partition: (offset, log.sessions[session][0]) for partition, offset in settings.get("assign", {}).items()}
    # By partition, a time before the client has asked for that offset. Clients may do so in the background, and report it a poll later.
    asked: dict[str, float] = {}
    opened = last_poll = log.sessions[session][0].start
    for operation in log.sessions[session]:
        if operation.call == "rewind":
            asked |= dict.fromkeys(positions, last_poll)
            positions.clear()
        for event in operation.response.get("events", []):
            for partition in event.get("assigned", []):
                positions.pop(partition, None)
                asked[partition] = last_poll
            if "offset" not in event:
                continue
            partition, offset = event["partition"], event["offset"]
            if partition not in positions:
                yield from groups.judge(settings.get("group", ""), partition, offset, asked.get(partition, opened), operation)
            else:
                position, before = positions[partition]
                scope, evidence = "internal" if before is operation else "external", f"{partition} at {offset}, from position {position} ({operation})"
                if offset < position:
                    yield f"nonmonotonic-poll-{scope}", evidence
                elif log.rank(partition, offset) > log.rank(partition, position):
                    yield f"poll-skip-{scope}", evidence
            positions[partition] = offset + 1, operation
        if operation.call == "poll":
            last_poll = operation.start


def stalls(history: list[Operation]) -> Anomalies:
    """The script notes `recovered` when it has seen progress after a heal, or has waited long enough."""
    progress = Progress()
    for operation in sorted(history, key=lambda each: (each.end, each.number)):
        progress.add(operation)
        if operation.call == "recovered" and progress.missing:
            yield "stall", f"no progress from {progress.since:.1f} s to {operation.start:.1f} s: {progress.describe()}"
        elif operation.call == "gave-up":
            yield "stall", f"{operation.request['why']} ({operation})"


def sdk_failures(history: list[Operation]) -> Anomalies:
    """The SDK is under test too. The other clients have known hangs, so their sessions are just replaced."""
    for operation in history:
        why = operation.response.get("why", "")
        if operation.session.startswith(SDK.name) and re.search(r"no answer in \d+ s$|the client ended with (?!-9$)", why):
            yield "sdk-hang-or-crash", f"{why} ({operation})"


def counts(history: list[Operation]) -> dict[str, int]:
    """The amount of work in a history."""
    log = Log(history)
    writes, calls = log.writes.values(), [operation for operation in history if operation.outcome == OK]
    return {
        "records sent": len(writes),
        "records acknowledged and committed": sum(write.must_appear for write in writes),
        "records failed or aborted": sum(write.must_not_appear for write in writes),
        "records with an unknown outcome": sum(write.is_uncertain for write in writes),
        "records polled": sum(len(operation.records()) for operation in history),
        "records in the final reads": len(log.final),
        "transactions committed": sum(each.outcome == OK for each in log.transactions),
        "transactions aborted": sum(each.outcome not in (OK, UNKNOWN) for each in log.transactions),
        "transactions with an unknown outcome": sum(each.outcome == UNKNOWN for each in log.transactions),
        "commits of offsets": sum(operation.call == "commit" for operation in calls),
        "assignments": sum("assigned" in event for operation in calls for event in operation.response.get("events", [])),
        "sessions": len(log.sessions),
    }
