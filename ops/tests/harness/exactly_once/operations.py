"""Single transactions in a cluster that lacks nodes, and under an operator's hand."""
import re
import signal
import time
from collections.abc import Callable
from functools import partial

from .. import check, wire
from ..clients import CLIENTS, GO, JAVA, JAVASCRIPT, PYTHON
from ..driver import ClientFailed
from ..history import History, same
from ..transactions import PARTITIONS, Producer, numbers, refused
from .bed import NODES, PATIENCE, Bed, java

# Settings with which a client gives a record up after 3 s.
IMPATIENT = {
    "kafka-clients": {"delivery.timeout.ms": 3000, "request.timeout.ms": 2000},
    "confluent-kafka-python": {"message.timeout.ms": 3000},
}
ROLLING_ECOSYSTEMS = [PYTHON, JAVASCRIPT, JAVA, GO]


def rolling(bed: Bed) -> str:
    """Each client has a transaction open while a node stops, and another one while it returns. No call may fail."""
    # kafka-python hangs: see "Known faults of clients" in the README.
    names = [client.name for client in CLIENTS if client.name != "kafka-python"
             and not client.no_transactions and any(each in ROLLING_ECOSYSTEMS for each in client.ecosystems)]
    bed.topics(*names)
    producers = {name: Producer(bed.driver(name), name, timeout_ms=600_000) for name in names}
    failures: list[str] = []
    written = 0

    def go_on(when: str, is_last: bool = False) -> None:
        """Commits the open transactions, and opens the next ones."""
        nonlocal written
        for name, producer in list(producers.items()):
            try:
                if written:
                    producer.call("commit")
                if not is_last:
                    producer.call("begin")
                    # One partition at a time: see "Known faults of clients" in the README.
                    for number in range(written, written + PARTITIONS):
                        producer.send(name, [number])
            except ClientFailed as error:
                failures.append(f"{name} {when}: {error}")
                del producers[name]
        written += 0 if is_last else PARTITIONS

    go_on("at the start")
    # In the second round, clients return to connections on which they have used their ids before.
    for node in NODES * 2:
        bed.fault("nodes restarted", node)
        with bed.cluster.without(node, signal.SIGTERM):
            # The node closes its connections a moment after it is fenced.
            time.sleep(3)
            go_on(f"without node {node}")
        bed.cluster.heal(PATIENCE)
        go_on(f"after the return of node {node}")
    go_on("at the end", is_last=True)
    for name in producers:
        same(numbers(History(bed.cluster, name).settle()), range(written), name)
    check.require(not failures, "; ".join(failures))
    return bed.summary(f"{written // PARTITIONS} transactions of each of {len(names)} clients")


def outage(bed: Bed) -> str:
    """The cases of Kafka's TransactionsTest in which brokers die."""
    for client in IMPATIENT:
        lost_record(bed, client)
    lost_cluster(bed)
    return bed.summary("a producer goes on after a record or an end has timed out")


def lost_record(bed: Bed, client: str) -> None:
    """A record times out, because its partition's only replica is down. The producer aborts, and goes on with a new epoch."""
    topic, single = f"outage-{client}", f"outage-{client}-single"
    bed.topics(topic)
    bed.topics(single, partitions=1, replicas=1)
    producer = Producer(bed.driver(client), topic, settings=IMPATIENT[client])
    producer.call("begin")
    producer.send(single, [0], 1)
    producer.call("commit")
    producer.write(topic, range(60))
    producer.send(single, [1], 1)
    node = bed.cluster.leader(single)
    bed.fault("nodes killed", node)
    with bed.cluster.down(node):
        refused("a record for a dead partition", lambda: producer.send(single, [2], 1))
    bed.cluster.heal(PATIENCE)

    def go_on() -> None:
        producer.call("abort")
        producer.write(topic, range(60, 120))
        producer.send(single, [3], 1)
        producer.call("commit")
    try:
        go_on()
    except ClientFailed:
        # librdkafka may keep its epoch until the leader has refused the gap in the sequence numbers, with Kafka too.
        if client == "kafka-clients":
            raise
        go_on()
    same(numbers(History(bed.cluster, topic).settle()), range(60, 120), topic)
    same(numbers(History(bed.cluster, single).settle()), [0, 3], single)


def lost_cluster(bed: Bed) -> None:
    """Without any node, each call times out. When they are back, the transactions are still open and the same calls succeed."""
    topic, driver = "outage-all", bed.driver("kafka-clients")
    bed.topics(topic)
    # On a busy machine, a new JVM may need longer to load its classes than the producers below wait.
    Producer(driver, f"{topic}-warm-up")
    begin = partial(Producer, driver, timeout_ms=300_000, settings={"max.block.ms": 5000})
    calls: list[Callable[[], object]] = []
    for number, call in enumerate(["commit", "abort", "offsets"]):
        producer = begin(f"{topic}-{call}")
        producer.write(topic, range(60 * number, 60 * number + 60))
        calls.append(partial(producer.call, call, group=topic, topic=topic, offset=7))
    bed.fault("outages of all nodes", NODES)
    with bed.cluster.down(*NODES):
        for attempt in [*calls, lambda: begin(topic)]:
            error = refused("a call without nodes", attempt)
            check.require("TimeoutException" in error, f"without nodes: {error}")
    bed.cluster.heal(PATIENCE)
    for attempt in calls:
        attempt()
    producer.call("commit")
    same(numbers(History(bed.cluster, topic).settle()), [*range(60), *range(120, 180)], topic)
    offset = wire.Cluster(bed.cluster.bootstrap).committed(topic, topic, 0)
    check.require(offset == 7, f"the group's offset is {offset}, expected 7")


def tools(bed: Bed) -> str:
    """Each command of kafka-transactions.sh, on transactions that are open."""
    topic, driver = "tools", bed.driver("kafka-clients")
    bed.topics(topic, partitions=1)
    place = ["--topic", topic, "--partition", "0"]

    def tool(*words: str) -> str:
        return bed.run(words[0], java("java", "org.apache.kafka.tools.TransactionsCommand", "--bootstrap-server", bed.cluster.bootstrap,
                                      *words), PATIENCE)

    def shows(pattern: str, *words: str) -> None:
        output = tool(*words)
        check.require(re.search(pattern, output, re.MULTILINE), f"{words[0]} does not show {pattern}: {output}")

    def leave_open(name: str, number: int) -> None:
        producer = Producer(driver, name, timeout_ms=600_000)
        producer.call("begin")
        producer.send(topic, [number], 1)

    history = History(bed.cluster, topic)
    leave_open("tools-first", 0)
    shows(r"^tools-first\s.*Ongoing", "list")
    shows(r"tools-first\s.*Ongoing\s+600000\s.*tools-0", "describe", "--transactional-id", "tools-first")
    shows(r"^\d+\s.*\s0\s*$", "describe-producers", *place)
    hanging = tool("find-hanging", *place, "--max-transaction-timeout", "0")
    check.require(not re.search(r"^tools\s", hanging, re.MULTILINE), f"a live transaction counts as hanging: {hanging}")
    tool("forceTerminateTransaction", "--transactionalId", "tools-first")
    same(history.settle(), [], "after forceTerminateTransaction")
    leave_open("tools-second", 1)
    tool("abort", *place, "--start-offset", "2")
    same(history.settle(), [], "after abort")
    return "list, describe, describe-producers, find-hanging, forceTerminateTransaction, abort"
