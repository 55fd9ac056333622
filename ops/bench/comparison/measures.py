"""The measurements in each system's turn."""
import itertools
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from comparison import bulk, checkpoints, jvm, load, no_broker, readers, steady
from comparison.bench import PORT_OFFSETS, Bench, say
from comparison.install import home
from comparison.load import PARTITIONS, REPLICAS, Figures
from comparison.process import write_back
from comparison.steady import SteadyPlan
from comparison.systems import Nats, Strandline, System
from harness.disk import await_quiet_disk, await_steady_syncs

# By measure, then by system and its durability. A turn of Kafka that was repeated has its number in the name: `kafka#1`.
Round = dict[str, dict[str, Figures]]
# Records that wait for their acknowledgement when the systems' own clients are compared: the default of NATS' client.
IN_FLIGHT = 4000
# Bytes that a record of 1 KiB takes in the buffer of Strandline's client.
SDK_RECORD = 1024 + 32

MEASURES = {
    "produce": "records of 1 KiB and 100 B through librdkafka: throughput, processor time, bytes written",
    "produce-100": "only the records of 100 B",
    "consume": "through librdkafka, from memory and from disk",
    "latency": "of single records at 500/s",
    "after-bulk": "latency of single records right after a producer at full speed",
    "bulk": "records of 1 KiB, written and read by the thin client: the nodes' processor time and memory",
    "beside-bulk": "latency of 200 small writes a second while the thin client fills another topic at full speed",
    "checkpoints": "Strandline's longest write during three checkpoints with 6 000 written logs",
    "old-reader": "throughput and latency of producers while a consumer reads old data from disk",
    "sync": "the same with the other durability: Strandline without, Kafka and NATS with a sync of each write",
    "partitions": "Strandline with up to 10 000 partitions",
    "in-flight": "Strandline and NATS, each with its own client and as many records in flight",
    "readers": "Strandline's memory while 80 and 800 slow consumers catch up",
    "roofline": "the same bytes without a broker",
    "steady": "latency at 5 and 20 MB/s for minutes, while segments are deleted, and without a broker; once, after the rounds",
    "commits": "offset commits of 200 groups at full speed, also with nine nodes of Strandline; after the rounds",
    "crowd": "latency, processor time and memory with up to 1 000 small services; after the rounds",
    "sick-node": "latency while one node of three is slow, paused, cut off or dead; after the rounds",
}
THROUGH_LIBRDKAFKA = {"produce", "produce-100", "consume", "latency", "after-bulk", "old-reader", "sync"}
THROUGH_KAFKA_PROTOCOL = THROUGH_LIBRDKAFKA | {"bulk", "beside-bulk"}
AFTER_ROUNDS = {"steady", "commits", "crowd", "sick-node"}
IN_ROUNDS = MEASURES.keys() - AFTER_ROUNDS


@dataclass
class Plan:
    """Durations in seconds, and sizes."""
    compile: float = jvm.WARM_UP_SECONDS_MAX
    warm: float = 3
    # The longest of each of the two waits for the disk before a measurement. A busy machine uses them up.
    settle: float = 20
    produce: float = 5
    latency: float = 5
    consume: float = 3
    records_read: int = 1_000_000
    partitions: tuple[int, ...] = (1000, 10_000)
    reader_counts: tuple[int, ...] = readers.COUNTS
    checkpoint_logs: int = checkpoints.LOGS
    checkpoint_count: int = checkpoints.COUNT


QUICK = Plan(compile=0, warm=0.5, settle=0, produce=1, latency=1, consume=0.5, records_read=100_000, partitions=(100, 1000),
             reader_counts=readers.COUNTS[:1], checkpoint_logs=100, checkpoint_count=1)


def compiling_share(found: Round) -> float:
    """That of Kafka's JVMs during their last turn; 0 without one."""
    return found.get("jvm", {}).get("kafka", {}).get("compiling_share", 0)


def turns_of(found: Round, measure: str, system: str) -> list[Figures]:
    """The figures of each turn that a system had in a round."""
    return [figures for name, figures in found.get(measure, {}).items() if name.partition("#")[0] == system]


def set_aside(found: Round, turn: int) -> None:
    """Keeps Kafka's latest figures under the number of their turn, so that the next turn does not overwrite them."""
    for systems in found.values():
        for name in ("kafka", "kafka-sync"):
            if name in systems:
                systems[f"{name}#{turn}"] = systems.pop(name)


class Turns:
    """Gives each system its turns. A measurement that fails is reported and left out."""

    def __init__(self, bench: Bench, plan: Plan, measures: set[str]) -> None:
        self.bench = bench
        self.plan = plan
        self.measures = measures
        self.found: Round = {}
        self.compiled: System | None = None
        self.warm_up_seconds = 0.0

    def round(self, systems: list[str]) -> Round:
        self.found = {}
        for system in systems:
            say(f"turn of {system}")
            with self.bench.surviving(system):
                {"strandline": self.strandline, "before": self.before, "kafka": self.kafka, "krabka": self.krabka, "nats": self.nats}[system]()
        return self.found

    def close(self) -> None:
        if self.compiled:
            self.compiled.__exit__()
            self.compiled = None

    def take(self, measure: str, system: str, work: Callable[[], Figures]) -> None:
        with self.bench.surviving(f"{system}: {measure}"):
            await_quiet_disk(self.bench.directory, self.plan.settle)
            await_steady_syncs(self.bench.directory, self.plan.settle)
            figures = self.found.setdefault(measure, {})[system] = work()
            say(f"{system}: {measure}: " + ", ".join(f"{name} {value:.4g}" for name, value in figures.items()))

    def strandline(self) -> None:
        if self.measures & (IN_ROUNDS - {"readers", "checkpoints"}):
            self.one_cluster()
        self.catch_up("strandline")
        self.during_checkpoints("strandline")
        if "roofline" in self.measures:
            self.take("roofline", "roofline", self.roofline)
            self.take("roofline", "roofline-kept", partial(self.roofline, "--keep"))

    def one_cluster(self) -> None:
        """The measures of Strandline that share their nodes."""
        with self.bench.strandline("strandline") as system:
            self.through_kafka_protocol(system, "strandline", ("strandline-os", "flush=os"))
            if "in-flight" in self.measures:
                buffer = ("--buffer-bytes", IN_FLIGHT * SDK_RECORD)
                self.take("in-flight", "strandline", partial(self.sdk, system, PARTITIONS, buffer))
            if {"partitions", "roofline"} & self.measures:
                self.take(f"partitions-{PARTITIONS}", "strandline", partial(self.sdk, system, PARTITIONS))
            if "partitions" in self.measures:
                for count in self.plan.partitions:
                    self.take(f"partitions-{count}", "strandline", partial(self.sdk, system, count))

    def before(self) -> None:
        if THROUGH_KAFKA_PROTOCOL & self.measures:
            with self.bench.new_system("before") as system:
                self.through_kafka_protocol(system, "before")
        self.catch_up("before")
        self.during_checkpoints("before")

    def catch_up(self, name: str) -> None:
        """With new nodes each time, since readers would reuse the memory that an earlier load has freed."""
        for count in self.plan.reader_counts if "readers" in self.measures else ():
            with self.bench.new_system(name) as system:
                self.take(f"readers-{count}", name, partial(readers.measure, system, count))

    def during_checkpoints(self, name: str) -> None:
        """With new nodes, since the deletion of an earlier topic would add checkpoints."""
        if "checkpoints" not in self.measures:
            return
        logs = self.plan.checkpoint_logs
        with self.bench.strandline(name) as system, bulk.empty_topic(system, "logs", logs) as topic:
            self.take("checkpoints", name, partial(checkpoints.measure, system, topic, logs, self.plan.checkpoint_count))

    def kafka(self) -> None:
        """Its nodes stay between their turns: a JVM takes minutes of load to compile its code. Idle they need little."""
        if not THROUGH_KAFKA_PROTOCOL & self.measures:
            return
        try:
            if not self.compiled:
                self.compiled = self.bench.new_system("kafka")
                self.compiled.__enter__()
                load.await_ready(self.compiled)
                began = time.monotonic()
                jvm.warm_up(self.compiled.pids(), partial(self.compile, self.compiled), self.plan.compile, say)
                self.warm_up_seconds += time.monotonic() - began
            for turn in itertools.count(1):
                compilers, began = jvm.Compilers(self.compiled.pids()), time.monotonic()
                # A turn that fails halfway is not known to be warm.
                self.found.setdefault("jvm", {})["kafka"] = {"compiling_share": 1}
                self.through_kafka_protocol(self.compiled, "kafka", ("kafka-sync", "flush.messages=1"))
                share = compilers.share()
                self.found["jvm"]["kafka"] = {"compiling_share": share}
                if share <= jvm.COLD_SHARE or self.warm_up_seconds >= self.plan.compile:
                    break
                say(f"this turn is kept and repeated: the JVMs compiled with {share:.0%} of their processor time")
                self.warm_up_seconds += time.monotonic() - began
                set_aside(self.found, turn)
        except Exception:
            self.close()  # The next turn begins with new nodes.
            raise

    def compile(self, system: System) -> None:
        """Loads each path through the broker that a turn will take."""
        if THROUGH_LIBRDKAFKA & self.measures:
            self.compile_with_librdkafka(system)
        self.through_thin_client(system, lambda _measure, work: work())

    def compile_with_librdkafka(self, system: System) -> None:
        with load.topic(system, "compile") as topic:
            for size in (1024, 100):
                load.produce(system, topic, size, self.plan.produce)
            if {"consume", "old-reader"} & self.measures:
                load.consume(system, topic, self.plan.records_read)
            # A JVM compiles by the number of calls, which bulk raises slowly.
            load.latency(system, topic, self.plan.latency)
        if "sync" in self.measures:
            with load.topic(system, "compile-sync", config="flush.messages=1") as topic:
                load.produce(system, topic, 1024, self.plan.produce)

    def krabka(self) -> None:
        if self.bench.krabka_programs and THROUGH_KAFKA_PROTOCOL & self.measures:
            with self.bench.new_system("krabka") as system:
                self.through_kafka_protocol(system, "krabka")

    def nats(self) -> None:
        if "in-flight" in self.measures:
            with Nats(self.bench.directory / "nats", self.bench.port + PORT_OFFSETS["nats"]) as system:
                self.take("in-flight", "nats", partial(self.jetstream, system))
            if "sync" in self.measures:
                with Nats(self.bench.directory / "nats-sync", self.bench.port + PORT_OFFSETS["nats"], sync=True) as system:
                    self.take("in-flight", "nats-sync", partial(self.jetstream, system))

    def through_kafka_protocol(self, system: System, name: str, other: tuple[str, str] | None = None) -> None:
        """The load of all systems that speak Kafka's protocol. `other` is the name and the topic key of another durability."""
        load.await_ready(system)
        # New nodes of Strandline write their journal files in advance.
        with load.topic(system, "warm-up") as topic:
            load.produce(system, topic, 1024, self.plan.warm)
        if {"produce", "consume", "old-reader", "sync"} & self.measures:
            with load.topic(system, "large") as topic:
                self.take("produce-1k", name, partial(load.produce, system, topic, 1024, self.plan.produce))
                if "consume" in self.measures:
                    self.take("consume-memory", name, partial(load.consume_from_memory, system, topic, self.plan.records_read))
                    write_back(system.directory, forget=True)
                    self.take("consume-disk", name, partial(load.consume_from_disk, system, topic, self.plan.records_read))
                if "old-reader" in self.measures:
                    self.beside_reader(system, name, topic)
        if other and "sync" in self.measures:
            with load.topic(system, "other", config=other[1]) as topic:
                self.take("produce-1k", other[0], partial(load.produce, system, topic, 1024, self.plan.produce))
        if {"produce", "produce-100"} & self.measures:
            with load.topic(system, "small") as topic:
                self.take("produce-100", name, partial(load.produce, system, topic, 100, self.plan.produce))
        if "latency" in self.measures:
            write_back(system.directory)
            with load.topic(system, "single") as topic:
                self.take("latency", name, partial(load.latency, system, topic, self.plan.latency))
        if "after-bulk" in self.measures:
            with load.topic(system, "bulk") as topic:
                self.take("after-bulk", name, partial(load.latency_after_bulk, system, topic, self.plan.produce, self.plan.latency))
        self.through_thin_client(system, lambda measure, work: self.take(measure, name, work))

    def through_thin_client(self, system: System, take: Callable[[str, Callable[[], Figures]], object]) -> None:
        """Passes each load to `take` with the name of its measure, so that a warm-up can run the same loads without recording them."""
        if "bulk" in self.measures:
            with bulk.empty_topic(system, "thin") as topic:
                take("bulk-produce", partial(bulk.produce, system, topic, self.plan.produce))
                take("bulk-consume", partial(bulk.consume, system, topic, self.plan.consume))
        if "beside-bulk" in self.measures:
            with bulk.empty_topic(system, "backfill") as bulk_topic, bulk.empty_topic(system, "service") as small_topic:
                take("beside-bulk", partial(bulk.small_writes_beside, system, bulk_topic, small_topic, self.plan.latency))

    def beside_reader(self, system: System, name: str, old: str) -> None:
        write_back(system.directory)
        reading = partial(load.beside_reader, system, old, self.plan.records_read)
        with load.topic(system, "new") as topic:
            self.take("old-reader-latency", name, partial(reading, partial(load.latency, system, topic, self.plan.latency)))
            self.take("old-reader-produce", name, partial(reading, partial(load.produce, system, topic, 1024, self.plan.produce)))

    def steady(self, name: str, mb_per_s: int, plan: SteadyPlan) -> dict[str, Any]:
        """With new nodes for each rate, so that a run of one rate alone gives the same figures."""
        if name == steady.NO_BROKER:
            return no_broker.measure(self.bench.directory, mb_per_s, plan)
        with self.bench.new_system(name, steady.RETENTION_CHECK_MS) as system:
            return steady.measure(system, self.bench.binary, mb_per_s, plan, say)

    def sdk(self, system: Strandline, partitions: int, flags: tuple[object, ...] = ()) -> Figures:
        with load.topic(system, f"sdk-{partitions}", partitions) as topic:
            command = [self.bench.binary, "--json", "--bootstrap", system.grpc, "bench", "produce", "--topic", topic, "--size", 1024,
                       "--duration", f"{self.plan.produce}s", *flags]
            return load.throughput(system, command, self.plan.produce)

    def jetstream(self, system: System) -> Figures:
        def command(seconds: float) -> list[object]:
            return [home("nats") / "bin/load", "nats://" + system.addresses.replace(",", ",nats://"), "-size", 1024, "-seconds", seconds,
                    "-streams", PARTITIONS, "-replicas", REPLICAS, "-in-flight", IN_FLIGHT]
        load.run(command(self.plan.warm), self.plan.warm)
        return load.throughput(system, command(self.plan.produce), self.plan.produce)

    def roofline(self, *flags: str) -> Figures:
        program = self.bench.binary.with_name("strandline-roofline")
        found = load.run([program, "--json", "--seconds", round(self.plan.produce), "--dir", self.bench.directory / "roofline",
                          "--port", self.bench.port + PORT_OFFSETS["roofline"], *flags], self.plan.produce)
        return {"mb_per_s": found["megabytes_per_second"], "cpu_s_per_gb": found["cpu_seconds_per_gb"]}
