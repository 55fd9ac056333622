"""The steps of the matrix, the same for every client: requests to its driver, and checks of the result.

A step is a method of `Run`. It returns a note for its cell, or None, and raises ClientFailed or NotAvailable. Steps share only
the topic; the project's command line creates it if the client cannot.
"""
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from . import check, transactions, wire
from .clients import Client
from .cluster import wait
from .driver import ClientFailed, Driver, NotAvailable
from .killer import Killer
from .topics import Topics

CODECS = wire.CODECS
PARTITIONS, REPLICAS = 6, 3


class Run:
    """One client's run through the matrix, with `count` records for each codec."""

    def __init__(self, client: Client, topics: Topics, directory: Path, count: int, quick: bool) -> None:
        self.client, self.topics, self.count, self.quick = client, topics, count, quick
        self.cluster = cluster = topics.cluster
        self.directory = directory
        self.directory.mkdir(parents=True)
        self.name = f"compat-{client.name}"
        self.topic = f"{self.name}-rows"
        self.spawned: list[Driver] = []
        self.login = cluster.login()
        self.wire = wire.Cluster(cluster.bootstrap, self.login)
        self.driver = self.spawn()
        self.found: list[check.Row] | None = None

    # -- building blocks of the steps

    def spawn(self) -> Driver:
        driver = self.client.connect(self.cluster, self.directory / "log.txt", self.login)
        self.spawned.append(driver)
        return driver

    def close(self) -> None:
        for driver in self.spawned:
            driver.close()

    def contents(self) -> list[check.Row]:
        """All records of the topic that the produce steps fill; read once for all later steps."""
        if self.found is None:
            self.found = check.on_disk(self.cluster, self.topic)
        check.require(self.found, "the topic is empty: no produce step succeeded")
        return self.found

    def topic_for(self, name: str) -> str:
        """Creates a topic for one step."""
        topic = f"{self.name}-{name}"
        self.cluster.cli("topic", "create", topic, "--partitions", str(PARTITIONS), "--replication", str(REPLICAS))
        return topic

    def join(self, topic: str, group: str, protocol: str, **more: Any) -> Member:
        member = Member(self, topic, group)
        member.driver.ask("join", timeout=180, topic=topic, group=group, protocol=protocol, file=str(member.file), **more)
        return member

    # -- the steps

    def create(self) -> None:
        try:
            self.driver.ask("create", topic=self.topic, partitions=PARTITIONS, replicas=REPLICAS)
        except NotAvailable:
            self.topic_for("rows")
            raise
        check.created(self.cluster, self.topic, PARTITIONS, REPLICAS)

    def unmade(self) -> None:
        """Producing to a missing topic creates it, with the broker's default number of partitions."""
        topic = f"{self.name}-unmade"
        answer = self.driver.ask("produce", topic=topic, codec="none", tag="none", count=100, idempotent=None)
        check.require(not answer["failed"], f"{answer['failed']} records were refused: {answer.get('why')}")
        check.created(self.cluster, topic, 1, REPLICAS)
        check.produced(check.on_disk(self.cluster, topic), "none", 100)

    def produce(self, codec: str) -> None:
        begin = check.end_offsets(self.cluster, self.topic)
        answer = self.driver.ask("produce", timeout=180, topic=self.topic, codec=codec, tag=codec, count=self.count,
                                 idempotent=None)
        check.require(not answer["failed"], f"{answer['failed']} records were refused: {answer.get('why')}")
        end = check.end_offsets(self.cluster, self.topic)
        self.found = None
        check.produced(self.contents(), codec, self.count)
        check.compressed(self.wire.batches(self.topic), codec, begin, end)

    def group(self, protocol: str) -> str | None:
        """First one member, then three, then two, reading all the time; together they read and commit all records."""
        group = f"{self.name}-{protocol}"
        members: list[Member] = []
        found = self.contents()
        try:
            first = self.join(self.topic, group, protocol)
            members.append(first)
            shares(members, [6])
            members += [self.join(self.topic, group, protocol) for _ in range(2)]
            shares(members, [2, 2, 2])
            left = members.pop(1)
            left.leave()
            shares(members, [3, 3])

            def all_read() -> bool:
                return left.read + sum(member.state()["read"] for member in members) >= len(found)
            wait(f"{group} to have read {len(found)} records", all_read, 90)
            again = until_consumed(left, members, found)
            while members:
                members.pop().leave()
                if members and protocol == "cooperative":
                    # The last member commits when it leaves. Kafka, too, refuses that between join and assignment.
                    shares(members, [6])
            lag = check.left(self.cluster, self.topic, group)
            check.require(lag == 0, f"{lag} records were read but not committed")
            return f"{again} read again" if again else None
        except TimeoutError as error:
            raise ClientFailed(f"{error}; members: {[member.last for member in members]}") from error
        finally:
            for member in members:
                member.abandon()

    def resume(self) -> None:
        """One process reads and commits half of the records; a new one continues with the next record of each partition."""
        found, group = self.contents(), f"{self.name}-resume"
        first = self.join(self.topic, group, "classic", limit=len(found) // 2)
        wait("half to be read", lambda: first.state()["read"] >= len(found) // 2, 90)
        first.leave()
        lag = check.left(self.cluster, self.topic, group)
        check.require(lag == len(found) - first.read, f"{first.read} of {len(found)} were read, and {lag} are left")
        second = self.join(self.topic, group, "classic")
        wait("the rest to be read", lambda: second.state()["read"] >= lag, 90)
        second.leave()
        again = check.consumed([first.file, second.file], found)
        check.require(not again, f"{again} records were read by both")
        check.in_order(first.file)
        check.in_order(second.file)

    def compacted(self) -> str:
        """A group reads a table from its beginning, where compaction has emptied whole segments."""
        topic, found = self.topics.compacted()
        group = f"{self.name}-compacted"
        self.read_all(topic, group, found)
        return f"{len(found)} records"

    def repeated(self) -> None:
        """Records with known idempotency keys leave offsets without records at the log end. A member waits there, and then
        reads the next records, each once."""
        topic, group = f"{self.name}-repeated", f"{self.name}-repeated"
        self.cluster.cli("topic", "create", topic, "--partitions", "1", "--replication", str(REPLICAS), "--config", "dedup.key=key")
        self.write(topic, range(100))
        self.write(topic, range(100))
        check.require(check.end_offsets(self.cluster, topic) == {0: 200}, "the repeated records have no offsets")
        member = self.join(topic, group, "classic")
        try:
            wait(f"{group} to have read 100 records", lambda: member.state()["read"] >= 100, 60)
            # Long enough for several fetches that find no record.
            time.sleep(3)
            self.write(topic, range(100, 200))
            wait(f"{group} to have read 200 records", lambda: member.state()["read"] >= 200, 60)
            member.leave()
        finally:
            member.abandon()
        again = check.consumed([member.file], check.on_disk(self.cluster, topic))
        check.require(not again, f"{again} records were read again")

    def overtaken(self) -> None:
        """While a group is stopped, records are deleted that it has not read. It continues with the first one that is left."""
        topic, group = f"{self.name}-overtaken", f"{self.name}-overtaken"
        self.cluster.cli("topic", "create", topic, "--partitions", "1", "--replication", str(REPLICAS))
        self.write(topic, range(100))
        self.read_all(topic, group, check.on_disk(self.cluster, topic))
        self.write(topic, range(100, 1000))
        self.wire.delete_records(topic, 500)
        rest = check.on_disk(self.cluster, topic)
        check.require(len(rest) == 500, f"{len(rest)} records are left after the deletion of 500")
        self.read_all(topic, group, rest)

    def many(self) -> str:
        """A group subscribes to many topics. Its coordinator is not the node that the client asks first."""
        topic, others = self.topic_for("many"), self.topics.many()
        groups = (f"{self.name}-many-{number}" for number in range(1_000))
        group = next(group for group in groups if self.wire.coordinator(group) != self.wire.bootstrap[0])
        self.write(topic, range(100))
        self.read_all(topic, group, check.on_disk(self.cluster, topic), others=others)
        return f"{len(others) + 1} topics"

    def write(self, topic: str, numbers: range) -> None:
        """Writes records without the client."""
        lines = "".join(f"{check.expected_key(number)}:rows-{number}\n" for number in numbers)
        self.cluster.cli("produce", topic, "--key-separator", ":", stdin=lines)

    def read_all(self, topic: str, group: str, found: list[check.Row], **more: Any) -> None:
        """A single member reads exactly these records, commits them and leaves."""
        member = self.join(topic, group, "classic", **more)
        try:
            wait(f"{group} to have read {len(found)} records", lambda: member.state()["read"] >= len(found), 180)
            member.leave()
        except TimeoutError as error:
            member.abandon()
            raise ClientFailed(f"{error}; it has read {member.read}") from error
        check.consumed([member.file], found)
        lag = check.left(self.cluster, topic, group)
        check.require(lag == 0, f"{lag} records were read but not committed")

    def absent(self) -> str | None:
        """While a node is down, topics get all their replicas: one that its first use creates, and one by request."""
        topic, made = f"{self.name}-absent", f"{self.name}-absent-unmade"
        answer = self.driver.ask("produce", topic=made, codec="none", tag="none", count=100, idempotent=None)
        check.require(not answer["failed"], f"{answer['failed']} records were refused: {answer.get('why')}")
        check.created(self.cluster, made, 1, REPLICAS)
        try:
            self.driver.ask("create", topic=topic, partitions=PARTITIONS, replicas=REPLICAS)
        except NotAvailable:
            return "by first use only"
        check.created(self.cluster, topic, PARTITIONS, REPLICAS)
        return None

    def lookup(self) -> None:
        """The offsets for a time in the middle of the produced records, and for one in the future."""
        middle = self.wire.offsets(self.topic, 0)
        check.require(all(offset == 0 for offset in middle.values()), f"the broker's own answer: {middle}")
        times = sorted({int(line) for line in self.cluster.cli(
            "consume", self.topic, "--exit-at-end", "--format", "%T").splitlines()})
        for timestamp in [times[len(times) // 2], times[-1] + 3_600_000]:
            truth = check.first_at(self.cluster, self.topic, timestamp)
            answer = self.driver.ask("lookup", topic=self.topic, timestamp=timestamp)["offsets"]
            found = {int(partition): offset for partition, offset in answer.items()}
            ends = check.end_offsets(self.cluster, self.topic)
            # If there is no such record, some clients return nothing and others the end offset.
            same = all(found.get(p) == o or (o < 0 and found.get(p) in (None, -1, ends[p])) for p, o in truth.items())
            check.require(same, f"at {timestamp}: {found}, expected {truth}")

    def configs(self) -> None:
        value = str(86_400_000 + sum(map(ord, self.client.name)))

        def over_kafka() -> bool:
            return self.driver.ask("configs", topic=self.topic, key="retention.ms", value=value)["value"] == value

        def over_grpc() -> bool:
            return {c["name"]: c["value"] for c in self.cluster.describe(self.topic)["configs"]}["retention.ms"] == value
        # As in Kafka, a change reaches the brokers one after the other, and the one that answers may not have it yet.
        wait(f"the client to read {value}", over_kafka, 10)
        wait(f"retention.ms to be {value} over gRPC", over_grpc, 10)

    def groups(self) -> None:
        group = f"{self.name}-resume"
        answer = self.driver.ask("groups", group=group, topic=self.topic)
        check.require(answer["listed"], "the group is not in the list")
        check.require(answer["state"].lower() == "empty", f"the group without members is {answer['state']}")
        committed = check.committed(self.cluster, self.topic, group)
        found = {int(partition): offset for partition, offset in answer["committed"].items()}
        check.require(found == committed, f"the client reads {found}, committed are {committed}")

    def programs(self) -> str:
        """The client's own load generators write records and read all of them."""
        topic = self.topic_for("programs")
        answer = self.driver.ask("programs", timeout=240, topic=topic, count=self.count)
        ends = sum(check.end_offsets(self.cluster, topic).values())
        check.require(answer["read"] == answer["produced"] == ends, f"{answer}, and the topic has {ends} records")
        return f"{ends} records"

    def librdkafka(self, scenario: str) -> None:
        """Runs a function of `clients/python/confluent_scenarios.py`, for calls that the drivers' protocol lacks."""
        if self.client.name != "confluent-kafka-python":
            raise NotAvailable("for confluent-kafka-python")
        self.driver.ask("scenario", timeout=600, name=scenario, topic=self.topic_for(scenario))

    def kill(self, killer: Killer) -> str | None:
        """A node dies under a producer and a reader. No acknowledged record is lost, and the reader reads all of them."""
        topic, group = self.topic_for("kill"), f"{self.name}-kill"
        count, rate = killer.load(self.quick)
        reader = self.join(topic, group, "classic")
        shares([reader], [6])
        answer = killer.under(self, topic, count, rate, idempotent=False)
        found = check.on_disk(self.cluster, topic)
        again = check.kept(found, "kill", count)
        wait(f"the reader to reach {len(found)}", lambda: reader.state()["read"] >= len(found), 60)
        reader.leave()
        check.consumed([reader.file], found)
        return stall_note(answer, again)

    def idempotent(self, killer: Killer) -> str | None:
        """The same with an idempotent producer: there are no duplicates, and each key's records are in order."""
        topic = self.topic_for("idempotent")
        count, rate = killer.load(self.quick)
        answer = killer.under(self, topic, count, rate, idempotent=True)
        check.produced(check.on_disk(self.cluster, topic), "kill", count)
        check.idempotent(self.wire.batches(topic))
        return stall_note(answer, 0)

    def delete(self) -> str | None:
        """A client that cannot delete groups says so in `kept`, with a note."""
        group = f"{self.name}-resume"
        answer = self.driver.ask("delete", topic=self.topic, group=group)
        listed = self.cluster.cli("topic", "list", "--json")
        check.require(f'"{self.topic}"' not in listed, "the topic is still there")
        if answer.get("kept") != "group":
            check.require(f'"{group}"' not in self.cluster.cli("group", "list", "--json"), "the group is still there")
        return answer.get("note")


class Member:
    """A member of a group: a driver that writes the records it reads to a file."""

    def __init__(self, run: Run, topic: str, group: str) -> None:
        self.read = 0
        self.last: dict[str, Any] = {}
        self.driver = run.spawn()
        self.file = run.directory / f"{group}-{topic}-{len(run.spawned)}.txt"
        self.file.touch()

    def state(self) -> dict[str, Any]:
        self.last = self.driver.ask("state", timeout=180)
        if self.last.get("failed"):
            raise ClientFailed(f"a member: {self.last['failed']}")
        self.read = self.last["read"]
        return self.last

    def leave(self) -> None:
        self.read = self.driver.ask("leave", timeout=180)["read"]
        self.driver.close()

    def abandon(self) -> None:
        self.driver.process.kill()
        self.driver.close()


def shares(members: list[Member], wanted: list[int]) -> None:
    """Waits until the members own these numbers of partitions, and no partition has two owners."""
    def shared() -> bool:
        owned = [member.state()["assigned"] for member in members]
        return sorted(map(len, owned)) == wanted and len({p for each in owned for p in each}) == sum(wanted)
    wait(f"members to own {wanted} partitions", shared, 60)


def until_consumed(left: Member, members: list[Member], found: Iterable[check.Row]) -> int:
    """Waits until the members' files hold all records; their counters also count records read again after a rebalance.
    Returns the number of records read again."""
    again, missing = 0, ClientFailed("")

    def whole() -> bool:
        nonlocal again, missing
        try:
            again = check.consumed([left.file] + [member.file for member in members], found)
            return True
        except ClientFailed as error:
            missing = error
            if "were not read" not in str(error):
                raise
            for member in members:
                member.state()
            return False
    try:
        wait("all records to be read", whole, 30, every=0.5)
    except TimeoutError:
        raise missing from None
    return again


def stall_note(answer: dict[str, Any], again: int) -> str | None:
    """The longest wait for an acknowledgement, and the number of duplicates from retries without idempotence."""
    notes = [f"stall {answer['stall_ms'] / 1000:.1f} s"] if answer.get("stall_ms") is not None else []
    notes += [f"{again} written again"] if again else []
    notes += [answer["note"]] if answer.get("note") else []
    return ", ".join(notes) or None


Step = tuple[str, str, Callable[[Run], str | None]]


def produce_step(codec: str) -> Step:
    return codec, f"produce, {codec}", lambda run: run.produce(codec)


FIRST: list[Step] = [("create", "create a topic, 6 partitions × 3 replicas", Run.create)]
FIRST += [("unmade", "produce to a topic that does not exist", Run.unmade)]
FIRST += [produce_step(codec) for codec in CODECS]
FIRST += [
    ("classic", "group, members come and go: classic", lambda run: run.group("classic")),
    ("cooperative", "… cooperative", lambda run: run.group("cooperative")),
    ("consumer", "… KIP-848", lambda run: run.group("consumer")),
    ("resume", "commit, restart, resume", Run.resume),
    ("lookup", "offsets by timestamp", Run.lookup),
    ("configs", "describe and alter a configuration", Run.configs),
    ("groups", "list and describe a group, its offsets", Run.groups),
    ("details", "refusals, headers, seeks, more partitions", lambda run: run.librdkafka("details")),
]
# These have topics of their own and mostly wait, so they run at the same time as FIRST.
APART: list[Step] = [
    ("compacted", "read a compacted topic from its beginning", Run.compacted),
    ("repeated", "wait behind repeated idempotency keys", Run.repeated),
    ("overtaken", "resume after unread records were deleted", Run.overtaken),
    ("programs", "the client's own test programs", Run.programs),
    ("transactions", "transactions: commit, abort, read committed", transactions.isolated),
    ("offsets", "… with a group's offsets", transactions.offsets),
    ("fenced", "… a successor fences the producer", transactions.fenced),
    ("expired", "… a timeout aborts", transactions.expired),
    ("scenarios", "… Kafka's TransactionsTest, restated", transactions.scenarios),
    ("membership", "KIP-848: static members, patterns, a growing topic", lambda run: run.librdkafka("membership")),
]
KILLS: list[tuple[str, str, Callable[[Run, Killer], str | None]]] = [
    ("kill", "kill -9 of a leader: produce and consume", Run.kill),
    ("idempotent", "… idempotent producer, no duplicate", Run.idempotent),
]
ABSENT: list[Step] = [("absent", "create topics while a node is down", Run.absent)]
LAST: list[Step] = [("many", "a group on many topics", Run.many), ("delete", "delete the topic and the group", Run.delete)]
STEPS = [(name, title) for name, title, _ in [*FIRST, *APART, *KILLS, *ABSENT, *LAST]]
