"""The measure `queues`: Strandline's work queues and Kafka's share groups, with each system's defaults.

Records have 100 bytes, in batches of 16 KiB and in six partitions. The client is franz-go, except for `throughput`.
"""
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from comparison import load
from comparison.bench import BUILDS, Aim, Bench, order_of_turns
from comparison.load import Figures
from comparison.process import resident_mib
from comparison.systems import NODES, Kafka, Strandline, System
from harness import kafka
from harness.clients import home
from harness.disk import await_steady_syncs


class Plan(NamedTuple):
    is_quick: bool
    # Of `throughput` and `plain`.
    rounds: int
    # Of a backlog, and the delayed ones.
    records: int
    # The time in which the delayed records become due.
    due_seconds: float


# Yields the figures of each round, and waits for the system's next turn in between.
Rounds = Iterator[Figures]


def queueload(system: System, mode: str, topic: str | None = None, **flags: object) -> Figures:
    await_steady_syncs(system.directory, 2)
    words = [f"-{name}={value}" for name, value in flags.items()]
    seconds = sum(float(str(flags.get(name, 0)).rstrip("s")) for name in ("warm", "duration"))
    return load.run([home("go") / "bin/queueload", *words, mode, system.addresses, topic or f"{mode}-{time.monotonic_ns()}"], seconds + 30)


def times(system: System, plan: Plan) -> dict[str, str]:
    """A JVM needs the longer warm-up to compile its code."""
    return {"warm": "10s" if isinstance(system, Kafka) and not plan.is_quick else "1s", "duration": "1s" if plan.is_quick else "5s"}


def throughput(system: System, plan: Plan) -> Rounds:
    """Kafka's tool with its defaults. Its own figure includes joining the group. Kafka's first pass does not count."""
    unmeasured = int(isinstance(system, Kafka) and not plan.is_quick)
    queueload(system, "fill", "throughput", records=plan.records, groups=unmeasured + plan.rounds)
    jars = kafka.install(kafka.NEWEST)
    for number in range(unmeasured + plan.rounds):
        command = [*kafka.JVM, "-Xmx512m", "-Duser.language=en", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{jars}/*",
                   kafka.tool_class(jars, "share-consumer-perf-test"), f"--bootstrap-server={system.addresses}", "--topic=throughput",
                   f"--group=throughput-{number}", f"--num-records={plan.records}", "--timeout=90000", "--show-detailed-stats",
                   f"--reporting-interval={1 if plan.is_quick else 100}"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=200)
        # Records so far, and the milliseconds since the line before. The first record causes the first line.
        progress = [(int(count), int(ms)) for count, ms in re.findall(r"(\d+), (\d+) for share consumer", done.stdout)]
        if done.returncode or "WARNING" in done.stdout or len(progress) < 2:
            raise RuntimeError((done.stdout[-300:] + done.stderr[:500]).strip())
        if number >= unmeasured:
            yield {"per_s": float(done.stdout.splitlines()[-1].split(", ")[4]),
                   "from_first_record_per_s": 1000 * (progress[-1][0] - progress[0][0]) / sum(ms for _, ms in progress[1:])}


def acks(system: System, plan: Plan) -> Rounds:
    yield queueload(system, "acks", records=plan.records, workers=4 if plan.is_quick else 100, **times(system, plan))


def latency(system: System, plan: Plan) -> Rounds:
    yield queueload(system, "latency", **times(system, plan))


def failover(system: System, plan: Plan) -> Rounds:
    """Each node of Strandline dies, and so does the metadata leader at least once. Kafka loses one node, for good."""
    for node in NODES if isinstance(system, Strandline) and not plan.is_quick else NODES[:1]:
        pid = system.pids()[node - 1]
        found = queueload(system, "failover", records=1000, partitions=1, leader=node, pid=pid)
        if isinstance(system, Strandline):
            system.cluster.killed[node] = pid
            system.cluster.heal()
        yield found


def delayed(system: System, plan: Plan, shuffled: bool = False) -> Rounds:
    sending = plan.records / queueload(system, "fill", records=plan.records, groups=0)["per_s"]
    peaks = {pid: resident_mib(pid, peak=True) for pid in system.pids()}
    found = queueload(system, "delayed", records=plan.records, workers=4, shuffled=shuffled, warm=f"{2 * sending + 3:.1f}s",
                      duration=f"{plan.due_seconds}s")
    yield found | {"peak_growth_mib": max(resident_mib(pid, peak=True) - peak for pid, peak in peaks.items())}


def plain(system: System, plan: Plan) -> Rounds:
    for _ in range(plan.rounds):
        yield queueload(system, "latency", groups=0, plain=True, warm="0.2s", duration="2s") | queueload(system, "fill", groups=0, records=plan.records)


class Case(NamedTuple):
    title: str
    rounds: Callable[[System, Plan], Rounds]
    # By figure.
    aims: dict[str, Aim]


DELAY_AIMS = {figure: Aim("≤", limit, holds_in_every_round=True)
              for figure, limit in {"early": 0, "missing": 0, "late_max_ms": 1000, "peak_growth_mib": 50}.items()}
CASES = {
    "throughput": Case("Kafka's ShareConsumerPerformance", throughput, dict.fromkeys(["per_s", "from_first_record_per_s"], Aim("≥", 1.5, "kafka"))),
    "acks": Case("single acknowledgements", acks, {"per_s": Aim("≥", 3000)}),
    "latency": Case("from sending to delivery", latency, {"p50_ms": Aim("≤", 3)}),
    "failover": Case("first delivery after a leader's death", failover, {"ms": Aim("≤", 1000, holds_in_every_round=True)}),
    "delayed": Case("delayed records, due in the order of sending", delayed, DELAY_AIMS),
    "shuffled": Case("delayed records, due in random order", partial(delayed, shuffled=True), DELAY_AIMS),
    # The aim is no loss; 5 % allow for the noise of short rounds.
    "plain": Case("without queues", plain, {"per_s": Aim("≥", 0.95, "before"), "p50_ms": Aim("≤", 1.05, "before")}),
}
AIMS = {(case.title, figure): aim for case in CASES.values() for figure, aim in case.aims.items()}
# The cases that share their clusters, and the systems that take part.
STAGES = [
    (["throughput", "acks", "latency", "failover"], ("strandline", "kafka")),
    (["delayed"], ("strandline",)),
    (["shuffled"], ("strandline",)),
    (["plain"], BUILDS),
]


def measure(bench: Bench) -> None:
    records, due_seconds = (30_000, 3) if bench.is_quick else (1_000_000, 30)
    plan = Plan(bench.is_quick, bench.round_count(2), records, due_seconds)
    for stage, names in STAGES:
        if cases := [case for case in stage if case in bench.chosen_cases(CASES)]:
            with bench.running(names) as systems:
                for case in cases:
                    take_turns(bench, case, {name: CASES[case].rounds(system, plan) for name, system in systems.items()})


def take_turns(bench: Bench, case: str, rounds: dict[str, Rounds]) -> None:
    """Goes on until the rounds of each system have ended. They also end with a failure."""
    number = 0
    while rounds:
        for name in order_of_turns(list(rounds), number):
            with bench.surviving(f"{name}: {case}"):
                if figures := next(rounds[name], None):
                    bench.record(name, CASES[case].title, figures)
                else:
                    del rounds[name]
        number += 1
