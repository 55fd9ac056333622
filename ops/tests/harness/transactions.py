"""The steps of the matrix that use transactions. `History` judges their results by the markers in the logs."""
import itertools
import time
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from . import check
from .cluster import wait
from .driver import ClientFailed, Driver, NotAvailable
from .history import History, same

if TYPE_CHECKING:
    from .steps import Run

PARTITIONS = 6
NAMES = itertools.count()


class Producer:
    """A transactional producer in a driver. `settings` are for kafka-clients and confluent-kafka only."""

    def __init__(self, driver: Driver, transactional_id: str, timeout_ms: int = 60_000, settings: dict[str, int] | None = None) -> None:
        self.driver, self.name = driver, str(next(NAMES))
        driver.ask("init", timeout=90, producer=self.name, id=transactional_id, timeout_ms=timeout_ms, settings=settings or {})

    def call(self, call: str, **request: Any) -> None:
        self.driver.ask("transact", timeout=90, producer=self.name, call=call, **request)

    def send(self, topic: str, numbers: Iterable[int], partitions: int = PARTITIONS) -> None:
        """Returns when the records are acknowledged."""
        self.call("send", topic=topic, records=[{"partition": number % 1000 % partitions, "key": check.expected_key(number),
                                                 "value": f"rows-{number}"} for number in numbers])

    def write(self, topic: str, numbers: Iterable[int], end: str | None = None) -> None:
        """Begins a transaction with these records. `end` is "commit" or "abort"; without it, the transaction stays open."""
        self.call("begin")
        self.send(topic, numbers)
        if end:
            self.call(end)


def numbers(rows: Iterable[check.Row]) -> list[int]:
    return sorted(int(value.rpartition("-")[2]) for _, _, _, value in rows)


def refused(what: str, attempt: Callable[[], object]) -> str:
    """Returns the client's error. A client that gives no answer has not been refused."""
    try:
        attempt()
    except ClientFailed as error:
        if "no answer" in str(error) or "ended" in str(error):
            raise
        return str(error)
    raise ClientFailed(f"{what} succeeded")


def topic_for(run: Run, name: str) -> str:
    """A topic for one step, whose name also serves as the transactional id and the group."""
    if run.client.no_transactions:
        raise NotAvailable(run.client.no_transactions)
    return run.topic_for(name)


def isolated(run: Run) -> None:
    """A member reads no aborted record, and none behind an open transaction until that one ends."""
    topic = topic_for(run, "transactions")
    one, other = Producer(run.driver, topic), Producer(run.driver, f"{topic}-other")
    one.write(topic, range(60), "abort")
    one.write(topic, range(60, 120), "commit")
    other.write(topic, range(120, 180))
    one.write(topic, range(180, 240), "commit")
    # @platformatic/kafka skips only the last aborted transaction of a producer in a fetch, with Kafka too.
    last = Producer(run.driver, f"{topic}-last") if run.client.name == "platformatic-kafka" else one
    last.write(topic, range(240, 300), "abort")
    member = run.join(topic, topic, "classic", committed=True)
    try:
        wait("the first committed records", lambda: member.state()["read"] >= 60, 50)
        # Long enough for another fetch.
        time.sleep(0.7)
        check.require(member.state()["read"] == 60, f"{member.read} records were read, and 60 are before the open transaction")
        other.call("commit")
        wait("the records behind the open transaction", lambda: member.state()["read"] >= 180, 30)
        member.leave()
    finally:
        member.abandon()
    history = History(run.cluster, topic)
    found = history.settle()
    same(numbers(found), range(60, 240), "committed")
    check.require(history.markers == 5 * PARTITIONS, f"{history.markers} markers for 5 transactions in {PARTITIONS} partitions")
    check.require(not check.consumed([member.file], found), "records were read twice")


def offsets(run: Run) -> None:
    """A group's offset is valid from the commit on, and never after an abort."""
    topic = topic_for(run, "offsets")
    producer = Producer(run.driver, topic)
    valid = -1
    for number, end in enumerate(["abort", "commit", "abort", "commit"]):
        producer.write(topic, [number])
        try:
            producer.call("offsets", group=topic, topic=topic, offset=10 + number)
        except NotAvailable:
            producer.call("abort")
            raise
        found = run.wire.committed(topic, topic, 0)
        check.require(found == valid, f"the offset is {found} before the {end}, expected {valid}")
        producer.call(end)
        if end == "commit":
            valid = 10 + number
            wait(f"the offset to be {valid}", lambda: run.wire.committed(topic, topic, 0) == valid, 10)  # noqa: B023
    same(numbers(History(run.cluster, topic).settle()), [1, 3], "committed")


def fenced(run: Run) -> None:
    """A second producer with the same id aborts the open transaction of the first, which can commit no more."""
    topic = topic_for(run, "fenced")
    old = Producer(run.driver, topic)
    old.write(topic, range(60))
    successor = Producer(run.driver, topic)
    successor.write(topic, range(60, 120))
    refused("the commit of a fenced producer", lambda: old.call("commit"))
    successor.call("commit")
    same(numbers(History(run.cluster, topic).settle()), range(60, 120), "committed")


def expired(run: Run) -> None:
    """The cluster aborts a transaction after its time-out of 3 s, and not before. The id can be used again."""
    topic = topic_for(run, "expired")
    slow = Producer(run.driver, topic, timeout_ms=3000)
    began = time.monotonic()
    slow.write(topic, range(60))
    history = History(run.cluster, topic)
    wait("the transaction to be aborted", lambda: not history.update().open, 33, every=0.1)
    seconds = time.monotonic() - began
    check.require(seconds >= 3, f"aborted after {seconds:.1f} s")
    refused("the commit after the time-out", lambda: slow.call("commit"))
    Producer(run.driver, topic).write(topic, range(60, 120), "commit")
    same(numbers(history.settle()), range(60, 120), "committed")


def scenarios(run: Run) -> str:
    """`Scenarios.java` has them."""
    if run.client.name != "kafka-clients":
        raise NotAvailable("for Java's client")
    answer = run.driver.ask("scenarios", timeout=600, topic=f"{run.name}-scenario")
    return f"{answer['passed']} scenarios"
