"""The measure `transactions`, with franz-go and each system's defaults: Strandline syncs every write, Kafka none."""
import time
from typing import NamedTuple

from comparison import load
from comparison.bench import BUILDS, Aim, Bench
from comparison.load import Figures
from comparison.systems import System
from harness.clients import home
from harness.disk import await_quiet_disk, await_steady_syncs


class Case(NamedTuple):
    title: str
    # Of ops/tests/clients/go/transactload.
    mode: str
    flags: tuple[object, ...] = ()
    partitions: int = load.PARTITIONS


RATES = {f"rate-{count}": Case(f"transactions, producers: {count}", "rate", ("-producers", count)) for count in (1, 50, 1000)}
CASES = {
    "loop": Case("consume, transform and produce one record", "loop", partitions=1),
    **RATES,
    "idempotent": Case("records of 1 KiB, idempotent", "bulk"),
    "commits": Case("records of 1 KiB, with a commit every 100 ms", "bulk", ("-commit", "100ms")),
}
AIMS = {
    # On disks that sync in 0.2 ms.
    (CASES["loop"].title, "p50_ms"): Aim("≤", 5),
    **{(case.title, "per_s"): Aim("≥", 1, "kafka") for case in RATES.values()},
    (CASES["commits"].title, "percent_of_idempotent"): Aim("≥", 90),
}
SECONDS, QUICK_SECONDS, COMPILE_SECONDS = 4, 1, 20


def measure(bench: Bench) -> None:
    with bench.running((*BUILDS, "kafka")) as systems:
        for system in systems.values():
            load.await_ready(system)
        # In this turn, a JVM compiles its code, and Strandline writes its journal files.
        if not bench.is_quick:
            for name, system in systems.items():
                turn(bench, name, system, is_compiling=name == "kafka")
        for _, name in bench.turns(systems, bench.round_count(5)):
            for case, figures in turn(bench, name, systems[name]).items():
                bench.record(name, CASES[case].title, figures)


def turn(bench: Bench, name: str, system: System, is_compiling: bool = False) -> dict[str, Figures]:
    """By case."""
    found = {}
    for case in bench.chosen_cases(CASES):
        seconds = QUICK_SECONDS if bench.is_quick else SECONDS
        if is_compiling and CASES[case].mode != "bulk":
            seconds = COMPILE_SECONDS
        with bench.surviving(f"{name}: {case}"):
            found[case] = transactload(system, case, bench.has_older_transactions, seconds)
    if {"commits", "idempotent"} <= found.keys():
        found["commits"]["percent_of_idempotent"] = 100 * found["commits"]["mb_per_s"] / found["idempotent"]["mb_per_s"]
    return found


def transactload(system: System, name: str, is_older: bool, seconds: float) -> Figures:
    case = CASES[name]
    unique = f"{name}-{time.monotonic_ns()}"
    with load.topic(system, unique, case.partitions) as topic, load.topic(system, f"{unique}-input", 1) as source:
        await_quiet_disk(system.directory)
        await_steady_syncs(system.directory)
        return load.run([home("go") / "bin/transactload", *case.flags, f"-older={is_older}", "-partitions", case.partitions,
                         "-input", source, "-duration", f"{seconds}s", case.mode, system.addresses, topic], seconds + 60)
