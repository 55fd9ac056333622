"""The measures that run only when they are named. Each prints one table, from which the pages are updated by hand."""
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import NamedTuple

from comparison.bench import BUILDS, Aim, Bench, Reading
from comparison.further import (
    bystander,
    costs,
    dashboard,
    housekeeping,
    http_load,
    lifecycle,
    nodes,
    profile,
    queues,
    schemas,
    sdk,
    stalls,
    transactions,
)

WITH_KAFKA = (*BUILDS, "kafka")


class Measure(NamedTuple):
    text: str
    run: Callable[[Bench], None]
    systems: Collection[str] = BUILDS
    cases: Collection[str] = ()
    # For `install`.
    clients: Collection[str] = ()
    # Programs that must be on the path.
    tools: Collection[str] = ()
    # By row and figure.
    aims: Mapping[tuple[str, str], Aim] = {}


def in_turns(turn: Callable[[Bench, str], Iterable[Reading]], rounds: int = 1) -> Callable[[Bench], None]:
    """Makes a measure of a `turn` that starts its own nodes of one build."""
    def run(bench: Bench) -> None:
        for number, name in bench.turns(BUILDS, bench.round_count(rounds)):
            bench.take(name, f"{turn.__name__}, round {number + 1}", turn(bench, name))
    return run


FURTHER = {
    "start": Measure("the start of one and of three nodes, and their idle memory and processor time", in_turns(lifecycle.start, 3)),
    "create": Measure("the creation of 1 000 partitions, and the idle nodes with them", in_turns(lifecycle.create)),
    "kills": Measure("two million keyed records while the nodes are killed in turn; none may be lost", in_turns(lifecycle.kills)),
    "bulk-memory": Measure("the nodes' peak memory while 10 GB pass through them", in_turns(lifecycle.bulk_memory)),
    "catch-up": Measure("a node that was down for 8 s under a producer at full speed", in_turns(lifecycle.catch_up)),
    "housekeeping": Measure("latency at 5 MB/s during deletion, compaction and a node's catch-up", in_turns(housekeeping.latencies)),
    "http": Measure("requests to the gateways, also above their limits", in_turns(http_load.requests)),
    "schemas": Measure("the cost of checking schema ids", in_turns(schemas.validation)),
    "dashboard": Measure("first records, searches and long lists of the dashboard", in_turns(dashboard.requests)),
    "sdk": Measure("the processor time of the SDK and of rust-rdkafka", sdk.measure, ["strandline"], clients=["rdkafka"]),
    "transactions": Measure("latency and rates of transactions, through franz-go", transactions.measure, WITH_KAFKA, transactions.CASES,
                            ["go", "librdkafka"], aims=transactions.AIMS),
    "queues": Measure("work queues, and Kafka's share groups", queues.measure, WITH_KAFKA, queues.CASES, ["go"], aims=queues.AIMS),
    "bystander": Measure("the p99 of a modest client beside one that floods, stalls or misbehaves", bystander.measure, WITH_KAFKA, bystander.NAMES,
                         ["librdkafka", "sick-node"]),
    "stalls": Measure("the p99 of each second at 5 MB/s, of the broker and of the disk alone", stalls.measure, cases=stalls.CASES, clients=["librdkafka"]),
    "nodes": Measure("the idle load and the cost of a commit and of a transaction, with up to 30 nodes", in_turns(nodes.sizes),
                     clients=["crowd", "librdkafka"]),
    "costs": Measure("messages, wake-ups, system calls and allocations of one request; needs root", in_turns(costs.per_operation), tools=["perf", "ss"]),
    "profile": Measure("the nodes' processor time by kind of work; needs root", in_turns(profile.paths, 3), clients=["librdkafka"], tools=["perf"]),
}
