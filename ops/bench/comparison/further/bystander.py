"""The measure `bystander`: the p99 of a modest client, first alone and then beside a neighbour.

Latency counts from when a request was due, and a failed request takes forever. After an error or a timeout of 30 s in `backfill` or
`flood`, all writes of that size count as failed. The p99 leaves out the first three seconds, which the longest request and the
failures include. Both clients are anonymous and have one address. Kafka's short warm-up may leave it cold, which makes its ratio
too low. The measure fails if Strandline fails a request of the bystander, but not for any ratio.

  backfill   100 MB go to a partition whose only follower is frozen. The bystander writes 100 B 200 times a second, and 100 KB
             25 times, to another topic with the same leader.
  flood      Requests of 56 KB with `acks=0` go to eight partitions with one replica, and each sync takes 100 ms, also for the bystander
             alone. The neighbour's load shows the journal's final backlog. Kafka syncs no records, so its flood fills the page cache.
  churn      The neighbour makes 51 000 producers, for at most 45 s or until it is refused, and then about 100 a second. The
             bystander makes 25 a second on the same partition, and its time includes InitProducerId.
  keyless    Two callers post records without a key to a compacted topic. The bystander's four callers post two valid records 200
             times a second.
  bulk       The opposite: the rate of a writer at full speed, alone, twice with the bystander, and alone again.
"""
import http.client
import math
import multiprocessing
import statistics
import struct
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial

from comparison import bulk, jvm, load, sick
from comparison.bench import BUILDS, Bench, Reading, say
from comparison.further import neighbours
from comparison.further.neighbours import Neighbour
from comparison.load import Figures
from comparison.operations import require_success
from comparison.process import frozen
from comparison.systems import NODES, Strandline, System
from comparison.thin.connection import TIMEOUT_SECONDS, Connection
from comparison.thin.producers import PacedProducer
from harness import wire
from harness.cluster import wait
from harness.disk import await_quiet_disk, await_steady_syncs

CREATE_TOPICS = 19
CLIENT_ID = "bystander"
SMALL_WRITES_PER_SECOND = 200
LARGE_WRITES_PER_SECOND = 25
NEW_PRODUCERS_PER_SECOND = 25
HTTP_CALLERS = 4
POSTS_PER_CALLER_AND_SECOND = 50
# Makes the disk slower than the flood on any machine. A journal takes at most 4 MiB with each sync.
SLOW_SYNC_MS = 100
COMPILE_SECONDS = 40
# A backfill's requests time out after 120 s.
SECONDS_MAX = 100


@dataclass(frozen=True)
class Plan:
    """Times are in seconds."""
    # Counted for the p99, both alone and beside the neighbour.
    seconds: float = 8
    # Before that, for the neighbour to fill queues and budgets. It counts only for the longest request and for failures.
    ramp: float = 3
    # Of each turn of the bulk.
    bulk: float = 3
    # The longest wait for a quiet disk.
    settle: float = 5
    # A partition of Strandline remembers 50 000.
    producers: int = 51_000
    churn_max: float = 45


QUICK = Plan(seconds=2, ramp=1, bulk=1, settle=1, producers=1000)


@dataclass
class Latency:
    """The figures of one kind of request. A request that has failed takes forever."""
    p99_ms: float
    longest_ms: float
    requests: int
    failed: int


@dataclass
class Row:
    request: str
    alone: Latency
    beside: Latency
    neighbours_load: str

    def figures(self) -> Figures:
        ratio = self.beside.p99_ms / self.alone.p99_ms if math.isfinite(self.alone.p99_ms) else math.inf
        return {"alone_p99_ms": self.alone.p99_ms, "beside_p99_ms": self.beside.p99_ms, "ratio": ratio,
                "longest_ms": self.beside.longest_ms, "failed_percent": 100 * self.beside.failed / self.beside.requests}


# Sends requests at a fixed rate for so many seconds, and returns their latencies in ms, in the order in which they were due.
Probe = Callable[[float], list[float]]


def backfill(system: System, plan: Plan) -> list[Row]:
    # The frozen node does not lead the metadata, so that no election disturbs the bystander.
    controller = sick.metadata_leader(system)
    leader, follower = (node for node in NODES if node != controller)
    with topic(system, "backfill", [[leader, follower]], {"min.insync.replicas": "2"}) as leaders, \
         topic(system, "beside-backfill", [[leader, controller]], {"min.insync.replicas": "2"}):
        neighbour = neighbours.Backfill(leaders[0], "backfill")
        rows = compare(system, plan, writes(system, "beside-backfill"), neighbour, frozen(system.pids()[follower - 1]))
        load.await_ready(system)
    return rows


def flood(system: System, plan: Plan) -> list[Row]:
    replicas = [[node] for node in NODES] * neighbours.Flood.PARTITIONS_PER_NODE
    with topic(system, "flood", replicas, {"min.insync.replicas": "1"}) as leaders, \
         topic(system, "beside-flood", [NODES], {"min.insync.replicas": "2"}), \
         slow_syncs(system):
        return compare(system, plan, writes(system, "beside-flood"), neighbours.Flood(leaders, "flood", gateway_of(system)))


def churn(system: System, plan: Plan) -> list[Row]:
    with topic(system, "churn", [NODES], {"min.insync.replicas": "2"}) as leaders:
        probes: dict[str, Probe] = {"first write of a new producer": partial(first_writes, leaders[0], "churn")}
        return compare(system, plan, probes, neighbours.ProducerChurn(leaders[0], "churn", plan.producers, plan.churn_max))


def keyless(system: System, plan: Plan) -> list[Row]:
    """Has no rows for Kafka, which has no HTTP API."""
    gateway = gateway_of(system)
    if not gateway:
        return []
    with topic(system, "keyless", [NODES], {"cleanup.policy": "compact"}):
        probes: dict[str, Probe] = {"POST of two records": partial(posts, gateway, "keyless")}
        return compare(system, plan, probes, neighbours.KeylessPosts(gateway, "keyless"))


CASES = {"keyless": keyless, "churn": churn, "backfill": backfill, "flood": flood}
NAMES = (*CASES, "bulk")


def measure(bench: Bench) -> None:
    for _, name in bench.turns((*BUILDS, "kafka"), bench.round_count(1)):
        bench.take(name, "bystander", turn(bench, name))


def turn(bench: Bench, name: str) -> Iterator[Reading]:
    plan = QUICK if bench.is_quick else Plan()
    plan = replace(plan, seconds=bench.seconds or plan.seconds)
    with sick.slowable_disks(bench.directory), bench.new_system(name) as system:
        load.await_ready(system)
        exercise(system)
        if name == "kafka" and not bench.is_quick:
            jvm.warm_up(system.pids(), partial(exercise, system), COMPILE_SECONDS if bench.compile_seconds is None else bench.compile_seconds, say)
        for case in bench.chosen_cases(NAMES):
            with bench.surviving(f"{name}: {case}"):
                if case == "bulk":
                    yield case, bulk_rates(system, plan)
                    continue
                rows = CASES[case](system, plan)
                for row in rows:
                    yield f"{case}: {row.request}", row.figures()
                if rows:
                    bench.notes.append(f"{name}, the neighbour's load in {case}: {rows[0].neighbours_load}")
                if name != "kafka" and any(row.alone.failed or row.beside.failed for row in rows):
                    raise RuntimeError("requests of the bystander have failed")


def exercise(system: System) -> None:
    """Runs the code of small, large and first writes. New nodes of Strandline also write their journal files in advance then."""
    with bulk.empty_topic(system, "warm-up") as name:
        bulk.produce(system, name, 1)
        paced_writes(system.addresses, name, 100, 1000, 2)
        first_writes(wire.Cluster(system.addresses).leaders(name)[0], name, 1)


def bulk_rates(system: System, plan: Plan) -> Figures:
    """The rate of the measure `bulk`, without and with small writes. The order of the turns cancels a steady drift of the machine."""
    alone: list[float] = []
    beside: list[float] = []
    for has_bystander in (False, True, True, False):
        number = len(alone) + len(beside)
        with bulk.empty_topic(system, f"bulk-{number}") as name, bulk.empty_topic(system, f"beside-bulk-{number}") as small:
            settle(system, plan)
            if has_bystander:
                beside.append(bulk.small_writes_beside(system, name, small, plan.bulk)["mb_per_s"])
            else:
                alone.append(bulk.produce(system, name, bulk.RAMP_SECONDS + plan.bulk)["mb_per_s"])
    return {"alone_mb_per_s": statistics.mean(alone), "beside_mb_per_s": statistics.mean(beside), "kept_percent": 100 * sum(beside) / sum(alone)}


def compare(system: System, plan: Plan, probes: Mapping[str, Probe], neighbour: Neighbour,
            fault: AbstractContextManager[None] | None = None) -> list[Row]:
    """Runs the probes alone, and then during the `fault` beside the neighbour."""
    # In their own processes, the probes share the interpreter's lock neither with the neighbour nor with each other.
    with multiprocessing.get_context("spawn").Pool(len(probes)) as pool:
        def run_probes() -> list[Latency]:
            running = [pool.apply_async(probe, [plan.ramp + plan.seconds]) for probe in probes.values()]
            return [summarize(each.get(plan.ramp + plan.seconds + 3 * TIMEOUT_SECONDS), plan) for each in running]

        settle(system, plan)
        alone = run_probes()
        with fault or nullcontext(), neighbour:
            neighbour.await_effect()
            beside = run_probes()
            neighbours_load = neighbour.load()
    return [Row(request, alone[number], beside[number], neighbours_load) for number, request in enumerate(probes)]


def summarize(latencies_ms: list[float], plan: Plan) -> Latency:
    in_ramp = round(len(latencies_ms) * plan.ramp / (plan.ramp + plan.seconds))
    p99_ms = bulk.percentiles(latencies_ms[in_ramp:])["p99_ms"]
    return Latency(p99_ms, max(latencies_ms), len(latencies_ms), latencies_ms.count(math.inf))


def gateway_of(system: System) -> wire.Address | None:
    """The HTTP address of the first node, if the system has one."""
    return ("127.0.0.1", system.cluster.http_port) if isinstance(system, Strandline) else None


def settle(system: System, plan: Plan) -> None:
    await_quiet_disk(system.directory, plan.settle)
    await_steady_syncs(system.directory, plan.settle)


# -- the bystander's requests

def writes(system: System, name: str) -> dict[str, Probe]:
    return {
        "write of 100 B": partial(paced_writes, system.addresses, name, 100, SMALL_WRITES_PER_SECOND),
        "write of 100 KB": partial(paced_writes, system.addresses, name, 100_000, LARGE_WRITES_PER_SECOND),
    }


def paced_writes(addresses: str, name: str, record_bytes: int, rate: int, seconds: float) -> list[float]:
    """The thin client ends at its first error or timeout. All writes count as failed then."""
    try:
        return PacedProducer(addresses, name, record_bytes, rate).run(seconds)
    except (wire.Refused, TimeoutError):
        return [math.inf] * round(seconds * rate)


def first_writes(leader: wire.Address, name: str, seconds: float) -> list[float]:
    with Connection(leader, CLIENT_ID) as connection:
        return one_at_a_time(lambda: not neighbours.write_with_new_producers(connection, name, 1), NEW_PRODUCERS_PER_SECOND, seconds)


def posts(gateway: wire.Address, name: str, seconds: float) -> list[float]:
    events = [{"key": "a", "value": 1}, {"key": "b", "value": 2}]

    def call(_: int) -> list[float]:
        with closing(http.client.HTTPConnection(*gateway, timeout=TIMEOUT_SECONDS)) as connection:
            return one_at_a_time(lambda: neighbours.post(connection, name, events) == http.HTTPStatus.OK, POSTS_PER_CALLER_AND_SECOND, seconds)

    with ThreadPoolExecutor(HTTP_CALLERS) as pool:
        by_caller = list(pool.map(call, range(HTTP_CALLERS)))
    return [ms for due_together in zip(*by_caller, strict=True) for ms in due_together]


def one_at_a_time(succeeds: Callable[[], bool], rate: int, seconds: float) -> list[float]:
    """Times each request from when it was due. After a timeout, and once requests are that late, the remaining ones count as failed."""
    latencies_ms = [math.inf] * round(seconds * rate)
    began = time.monotonic()
    with suppress(TimeoutError):
        for number in range(len(latencies_ms)):
            due = began + number / rate
            if time.monotonic() > due + TIMEOUT_SECONDS:
                break
            time.sleep(max(due - time.monotonic(), 0))
            if succeeds():
                latencies_ms[number] = 1000 * (time.monotonic() - due)
    return latencies_ms


# -- topics and faults

@contextmanager
def topic(system: System, name: str, replicas: Sequence[Sequence[int]], config: Mapping[str, str]) -> Iterator[dict[int, wire.Address]]:
    """A topic with these `replicas` for each partition, of which the first leads. Yields the leaders, and deletes the topic at the end."""
    assignments = [struct.pack(f">ii{len(nodes)}i", partition, len(nodes), *nodes) for partition, nodes in enumerate(replicas)]
    body = struct.pack(">i", 1) + wire.text(name) + struct.pack(">ih", -1, -1)
    body += struct.pack(">i", len(assignments)) + b"".join(assignments)
    body += struct.pack(">i", len(config)) + b"".join(wire.text(key) + wire.text(value) for key, value in config.items())
    body += struct.pack(">ib", 1000 * TIMEOUT_SECONDS, 0)
    with closing(wire.Connection("127.0.0.1", system.port + 1, timeout=2 * TIMEOUT_SECONDS)) as connection:
        response = connection.call(CREATE_TOPICS, 4, body)
    response.take("ii")
    response.text()
    require_success(f"CreateTopics {name}", response.take("h"))

    leaders = {partition: ("127.0.0.1", system.port + nodes[0]) for partition, nodes in enumerate(replicas)}

    def is_led() -> bool:
        with suppress(wire.Refused):
            return wire.Cluster(system.addresses).leaders(name) == leaders
        return False

    wait(f"the leaders of {name}", is_led, 60, every=0.2)
    bulk.require_records(system, name, 0)
    yield leaders
    load.delete_topic(system, name)


@contextmanager
def slow_syncs(system: System) -> Iterator[None]:
    """Delays the syncs of all nodes. They must have started within `sick.slowable_disks` of the parent of their directory."""
    orders = [system.directory.parent / str(pid) for pid in system.pids()]
    for order in orders:
        order.write_bytes(bytes(SLOW_SYNC_MS))
    try:
        yield
    finally:
        for order in orders:
            order.unlink()
