"""What all measures share: the choices of the command line, new clusters, the order of turns, and the collected figures."""
import sys
import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from comparison.load import Figures
from comparison.systems import Kafka, Krabka, Strandline, System
from harness.script import BEGAN

# `before` is another build of Strandline.
BUILDS = ("strandline", "before")
# From the first port of a run, so that Strandline, its other build and Kafka can run at once.
PORT_OFFSETS = {"strandline": 0, "kafka": 400, "krabka": 450, "before": 500, "nats": 500, "roofline": 600}
# The title of a row, and its figures.
Reading = tuple[str, Figures]
# The value of each round, by row, figure and system.
Readings = dict[str, dict[str, dict[str, list[float]]]]


class Aim(NamedTuple):
    """A limit for the median of Strandline's rounds. A miss is only reported."""
    sign: str
    limit: float
    # The limit is for the ratio to this system's median.
    other: str | None = None
    holds_in_every_round: bool = False


def say(text: str) -> None:
    print(f"{time.monotonic() - BEGAN:6.1f} s  {text}", file=sys.stderr, flush=True)


def order_of_turns(systems: Sequence[str], round_number: int) -> list[str]:
    """Each system comes first in some round, so that a slow change of the machine favours none."""
    first = round_number % len(systems) if systems else 0
    return [*systems[first:], *systems[:first]]


@dataclass
class Bench:
    """One run of `ops/bench/compare`, whose `--help` describes the options. None leaves an option to each measure."""
    directory: Path
    port: int
    # The programs of `BUILDS`.
    builds: dict[str, Path]
    systems: Sequence[str] = ()
    krabka_programs: Path | None = None
    is_quick: bool = False
    cases: Collection[str] = ()
    rounds: int | None = None
    seconds: float | None = None
    compile_seconds: float | None = None
    has_older_transactions: bool = False
    cluster_sizes: Sequence[int] = ()
    partitions: int = 0
    failures: list[str] = field(default_factory=list)
    # Of the measure that runs. Notes are printed below its table.
    readings: Readings = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)

    @property
    def binary(self) -> Path:
        return self.builds["strandline"]

    def chosen_cases(self, known: Collection[str], quick: Collection[str] = ()) -> list[str]:
        """Those of a measure's cases that were named. Without any, all of them, or in a quick run those of `quick`."""
        named = [case for case in known if case in self.cases]
        return named or list(quick if self.is_quick and quick else known)

    def round_count(self, default: int) -> int:
        return self.rounds or (1 if self.is_quick else default)

    def turns(self, systems: Collection[str], rounds: int = 1) -> Iterator[tuple[int, str]]:
        """Yields the number of the round and the system for each turn. Leaves out the systems that were not chosen."""
        chosen = [name for name in self.systems if name in systems]
        for number in range(rounds):
            for name in order_of_turns(chosen, number):
                yield number, name

    def strandline(self, name: str, **options: Any) -> Strandline:
        """New nodes of one of `BUILDS`."""
        return Strandline(self.directory / name, self.port + PORT_OFFSETS[name], self.builds[name], **options)

    def many_nodes(self, name: str, size: int) -> Strandline:
        """Their journals are small, so that they fit on one disk."""
        return self.strandline(name, size=size, flags=["--journal-file-bytes=4MiB"])

    def new_system(self, name: str, retention_check_ms: int | None = None, faults: bool = False) -> System:
        """New nodes of one of the systems that speak Kafka's protocol."""
        if name in self.builds:
            return self.strandline(name, retention_check_ms=retention_check_ms, faults=faults)
        if name == "kafka":
            return Kafka(self.directory / name, self.port + PORT_OFFSETS[name], retention_check_ms)
        assert self.krabka_programs
        return Krabka(self.directory / name, self.port + PORT_OFFSETS[name], self.krabka_programs)

    @contextmanager
    def running(self, systems: Collection[str]) -> Iterator[dict[str, System]]:
        """Runs the chosen ones of these systems side by side, so that they stay warm between their turns. Idle they need little."""
        with ExitStack() as stack:
            yield {name: stack.enter_context(self.new_system(name)) for name in self.systems if name in systems}

    def fail(self, what: str) -> None:
        self.failures.append(what)
        say(f"FAILED {what}")

    @contextmanager
    def surviving(self, what: str) -> Iterator[None]:
        """A measurement that fails is reported and left out."""
        try:
            yield
        except Exception as error:
            self.fail(f"{what}: {str(error) or repr(error)}")

    def record(self, system: str, row: str, figures: Figures) -> None:
        say(f"{system}: {row}: " + ", ".join(f"{name} {value:.4g}" for name, value in figures.items()))
        for figure, value in figures.items():
            self.readings.setdefault(row, {}).setdefault(figure, {}).setdefault(system, []).append(value)

    def take(self, system: str, what: str, readings: Iterable[Reading]) -> None:
        """Runs a generator of readings, and records them until it ends or fails."""
        with self.surviving(f"{system}: {what}"):
            for row, figures in readings:
                self.record(system, row, figures)
