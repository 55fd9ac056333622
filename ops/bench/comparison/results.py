"""The figures of a run, and the ratios that follow from them."""
import hashlib
import json
import os
import platform
import re
import statistics
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple, Self

from comparison.bench import Readings
from comparison.commits import CommitsRun
from comparison.crowd import CrowdRun
from comparison.install import version
from comparison.load import PARTITIONS
from comparison.measures import Round, turns_of
from comparison.sick import SickRun
from comparison.steady import NAMES, ROWS, SteadyRun
from comparison.systems import Krabka, program_version

FILE = Path(__file__).resolve().parent.parent / "comparison.json"
# The highest ratio of all rounds over the lowest.
RATIO_SPREAD_MAX = 10
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def number(value: float) -> str:
    """With three digits, or more before the point."""
    return f"{value:.{0 if value >= 100 else 1 if value >= 10 else 2}f}"


class Verdict(StrEnum):
    """How Strandline did, in the words of the tables."""
    BETTER = "better"
    WORSE = "worse"
    EQUAL = "about equal"
    UNCLEAR = "too variable to tell"
    AHEAD_OF_COLD = "ahead of a cold Kafka"


class Spread(NamedTuple):
    """The median of all rounds, and their extremes."""
    median: float
    low: float
    high: float

    @classmethod
    def of(cls, values: Sequence[float]) -> Self:
        return cls(statistics.median(values), min(values), max(values))

    def as_printed(self) -> Spread:
        return Spread(*(float(number(value)) for value in self))

    def overlaps(self, other: Spread) -> bool:
        return self.low <= other.high and other.low <= self.high


class Comparison(NamedTuple):
    """Strandline and something else. The ratio of their figures is above 1 when Strandline is better."""
    title: str
    measure: str
    figure: str
    other: str
    theirs: str
    # The measurement of `theirs`, if it is another one.
    their_measure: str | None = None
    less_is_better: bool = False


UNITS = {"mb_per_s": " MB/s", "p50_ms": " ms", "p99_ms": " ms", "cpu_s_per_gb": " s/GB", "written_per_byte": "",
         "nodes_s_per_gb": " s/GB", "client_s_per_gb": " s/GB", "nodes_ms_per_write": " ms", "peak_mib": " MiB", "longest_ms": " ms", "longest_first_ms": " ms"}
KAFKA_SYNC, NATS_SYNC = "Kafka, `flush.messages=1`", "NATS, `sync_interval: always`"


def with_rivals(title: str, measure: str, figure: str, less_is_better: bool = False) -> list[Comparison]:
    """With each of the other systems that speak Kafka's protocol."""
    return [Comparison(title, measure, figure, NAMES[system], system, less_is_better=less_is_better) for system in NAMES if system != "strandline"]


OTHERS = [
    *with_rivals("Produce, 1 KiB records", "produce-1k", "mb_per_s"),
    Comparison("Produce, 1 KiB records", "produce-1k", "mb_per_s", KAFKA_SYNC, "kafka-sync"),
    *with_rivals("Produce, 100 B records", "produce-100", "mb_per_s"),
    *with_rivals("Consume fresh records", "consume-memory", "mb_per_s"),
    *with_rivals("Consume from disk", "consume-disk", "mb_per_s"),
    *with_rivals("Latency at 500 records/s, p50", "latency", "p50_ms", less_is_better=True),
    *with_rivals("Latency at 500 records/s, p99", "latency", "p99_ms", less_is_better=True),
    *with_rivals("Single records right after bulk, p99", "after-bulk", "p99_ms", less_is_better=True),
    *with_rivals("Produce while old data is read", "old-reader-produce", "mb_per_s"),
    *with_rivals("Latency while old data is read, p99", "old-reader-latency", "p99_ms", less_is_better=True),
    *with_rivals("CPU time, client and nodes", "produce-1k", "cpu_s_per_gb", less_is_better=True),
    *with_rivals("Write amplification, 1 KiB records", "produce-1k", "written_per_byte", less_is_better=True),
    *with_rivals("Write amplification, 100 B records", "produce-100", "written_per_byte", less_is_better=True),
    Comparison("Produce, 4 000 records in flight", "in-flight", "mb_per_s", "NATS", "nats"),
    Comparison("Produce, 4 000 records in flight", "in-flight", "mb_per_s", NATS_SYNC, "nats-sync"),
]
FEW = f"partitions-{PARTITIONS}"
SHARES = [
    Comparison("`flush=ack`", "produce-1k", "mb_per_s", "`flush=os`", "strandline-os"),
    Comparison("While old data is read", "old-reader-produce", "mb_per_s", "without a consumer", "strandline", "produce-1k"),
    Comparison("1 000 partitions", "partitions-1000", "mb_per_s", f"{PARTITIONS} partitions", "strandline", FEW),
    Comparison("10 000 partitions", "partitions-10000", "mb_per_s", f"{PARTITIONS} partitions", "strandline", FEW),
    Comparison(f"{PARTITIONS} partitions", FEW, "mb_per_s", "the bytes without a broker", "roofline-kept", "roofline"),
    Comparison(f"{PARTITIONS} partitions", FEW, "mb_per_s", "the same, overwriting one file", "roofline", "roofline"),
]
# The table that shows the nodes apart from the client: titles, by measure and figure.
COSTS = {
    ("bulk-produce", "mb_per_s"): "Produce 1 KiB: throughput",
    ("bulk-produce", "nodes_s_per_gb"): "Produce 1 KiB: nodes' CPU time",
    ("bulk-produce", "client_s_per_gb"): "Produce 1 KiB: client's CPU time",
    ("bulk-produce", "peak_mib"): "Produce 1 KiB: nodes' memory",
    ("bulk-consume", "mb_per_s"): "Fresh reads: throughput",
    ("bulk-consume", "nodes_s_per_gb"): "Fresh reads: nodes' CPU time",
    ("bulk-consume", "client_s_per_gb"): "Fresh reads: client's CPU time",
    ("bulk-consume", "peak_mib"): "Fresh reads: nodes' memory",
    ("beside-bulk", "p50_ms"): "Small writes beside bulk: p50",
    ("beside-bulk", "p99_ms"): "Small writes beside bulk: p99",
    ("beside-bulk", "longest_ms"): "Small writes beside bulk: longest write",
    ("beside-bulk", "mb_per_s"): "Small writes beside bulk: throughput of the bulk",
    ("checkpoints", "longest_ms"): "6 000 logs: longest write during three checkpoints",
    ("checkpoints", "p99_ms"): "6 000 logs: p99 during three checkpoints",
    ("checkpoints", "longest_first_ms"): "6 000 logs: longest first write to a log",
    ("checkpoints", "peak_mib"): "6 000 logs: nodes' memory",
    ("produce-100", "nodes_s_per_gb"): "Produce 100 B with librdkafka: nodes' CPU time",
    ("produce-100", "client_s_per_gb"): "Produce 100 B with librdkafka: client's CPU time",
    ("latency", "nodes_ms_per_write"): "A small write alone with librdkafka: nodes' CPU time",
}
COSTS_WITH_KAFKA = [Comparison(title, measure, figure, NAMES["kafka"], "kafka", less_is_better=figure != "mb_per_s")
                    for (measure, figure), title in COSTS.items()]


def best(found: Round, measure: str, system: str, figure: str) -> float | None:
    """The best of a system's turns in a round; only Kafka has several. None if the measurement failed."""
    values = [figures[figure] for figures in turns_of(found, measure, system) if figure in figures]
    if not values:
        return None
    return max(values) if figure == "mb_per_s" else min(values)


def round_ratio(found: Round, each: Comparison) -> float | None:
    """Above 1 if Strandline won the round. None if a measurement failed."""
    ours = best(found, each.measure, "strandline", each.figure)
    theirs = best(found, each.their_measure or each.measure, each.theirs, each.figure)
    if not (ours and theirs):
        return None
    return theirs / ours if each.less_is_better else ours / theirs


def build_of(binary: Path) -> str:
    """A hash of a program, since a version does not tell how it was compiled."""
    return hashlib.sha256(binary.read_bytes()).hexdigest()[:16]


def runs_of[Run: (SteadyRun, CommitsRun, CrowdRun, SickRun)](build: str | None, runs: list[Run]) -> list[Run]:
    return [run for run in runs if run.build == build]


def comparable[Run: (SteadyRun, SickRun)](runs: list[Run], new: Run) -> list[Run]:
    """The runs that may share a table with a new one: those of its machine and its builds."""
    return [run for run in runs if (run.machine, run.boot_id, run.build) == (new.machine, new.boot_id, new.build)
            and (run.system != new.system or run.version == new.version)]


@dataclass
class Results:
    taken_at: str
    machine: str
    versions: dict[str, str]
    rounds: list[Round] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    steady: list[SteadyRun] = field(default_factory=list)
    commits: list[CommitsRun] = field(default_factory=list)
    crowd: list[CrowdRun] = field(default_factory=list)
    sick: list[SickRun] = field(default_factory=list)
    # Rounds in which Kafka's JVMs still compiled. See `counted_rounds`.
    cold_rounds: list[Round] = field(default_factory=list)
    # Tells machines of one kind apart, and changes when one restarts; None if it was not recorded.
    boot_id: str | None = None
    # `build_of` Strandline's program; None if it was not recorded.
    build: str | None = None
    # Of the measures in `further`, by name. They are never written to the pages.
    further: dict[str, Readings] = field(default_factory=dict)

    @classmethod
    def new(cls, binary: Path, krabka_programs: Path | None, before: Path | None) -> Self:
        versions = {"strandline": program_version(binary), **{part: version(part) for part in ("kafka", "nats", "librdkafka")}}
        if before:
            versions["before"] = program_version(before)
        if krabka_programs:
            versions["krabka"] = program_version(krabka_programs / Krabka.PROGRAMS[0])
        return cls(time.strftime("%Y-%m-%d", time.gmtime()), machine(), versions,
                   boot_id=BOOT_ID.read_text().strip(), build=build_of(binary))

    @classmethod
    def load(cls, file: Path) -> Self:
        stored: dict[str, Any] = json.loads(file.read_text())
        stored["steady"] = [SteadyRun(**run) for run in stored.get("steady", [])]
        stored["commits"] = [CommitsRun(**run) for run in stored.get("commits", [])]
        stored["crowd"] = [CrowdRun(**run) for run in stored.get("crowd", [])]
        stored["sick"] = [SickRun(**run) for run in stored.get("sick", [])]
        return cls(**{name: stored[name] for name in cls.__dataclass_fields__ if name in stored})

    @property
    def all_rounds(self) -> list[Round]:
        """The warm rounds, and then the cold ones."""
        return self.rounds + self.cold_rounds

    @property
    def has_headline(self) -> bool:
        """Whether the first row of the README was measured."""
        return all(self.spread("produce-1k", system, "mb_per_s") for system in ("strandline", "kafka"))

    def with_tables_of(self, stored: Results) -> Self:
        """Adds the stored tables that are measured after the rounds, unless they come from another build."""
        return replace(self, steady=runs_of(self.build, stored.steady), commits=runs_of(self.build, stored.commits),
                       crowd=runs_of(self.build, stored.crowd), sick=runs_of(self.build, stored.sick))

    def require_build(self, binary: Path) -> None:
        """Ends the program unless `binary` is still the program with which this run began."""
        if build_of(binary) != self.build:
            raise SystemExit(f"nothing is written: this run began with {self.versions['strandline']} with the hash {self.build}, "
                             f"and now {binary} is another build; measure again, and do not build meanwhile")

    def merge(self, run: SteadyRun) -> None:
        """Adds a run of the steady load, in place of an earlier one of the same system and rate, and of all that are not comparable."""
        runs = {(each.asked_mb_per_s, list(ROWS).index(each.system)): each for each in [*comparable(self.steady, run), run]}
        self.steady = [runs[key] for key in sorted(runs)]

    def merge_sick(self, run: SickRun) -> None:
        """Like `merge`, by system and case."""
        self.sick = list({(each.case, each.system): each for each in [*comparable(self.sick, run), run]}.values())

    def save(self, file: Path) -> None:
        """In addition to the figures of every round, the file has the ratios, which `load` does not need."""
        ratios = [{"measure": each.title.replace("`", ""), "with": each.other.replace("`", ""), **ratio._asdict()}
                  for each in OTHERS + SHARES + COSTS_WITH_KAFKA if (ratio := self.ratio(each))]
        text = json.dumps({**asdict(self), "ratios": ratios}, indent=1, ensure_ascii=False)
        # A series takes one line instead of one for each second.
        file.write_text(re.sub(r'(?<=_by_second": )\[[^]]*]', lambda series: "".join(series[0].split()), text) + "\n")

    def spread(self, measure: str, system: str, figure: str, rounds: list[Round] | None = None) -> Spread | None:
        """Of all rounds, unless others are given."""
        chosen = self.all_rounds if rounds is None else rounds
        values = [best(found, measure, system, figure) for found in chosen]
        taken = [value for value in values if value is not None]
        return Spread.of(taken) if taken else None

    def counted_rounds(self, each: Comparison) -> list[Round]:
        """The warm rounds, and the cold ones in which Kafka reached its warm median, in its own figure or in the ratio.

        The rule on warm-up must neither cost Kafka a good result nor spare Strandline a bad one.
        All rounds count in a comparison without Kafka, and in one without a warm round.
        """
        warm = self.spread(each.measure, each.theirs, each.figure, self.rounds)
        if not warm or not each.theirs.startswith("kafka"):
            return self.all_rounds
        warm_ratios = [ratio for found in self.rounds if (ratio := round_ratio(found, each))]
        counted = list(self.rounds)
        for found in self.cold_rounds:
            cold = best(found, each.measure, each.theirs, each.figure)
            ratio = round_ratio(found, each)
            kafka_did_well = cold is not None and (cold <= warm.median if each.less_is_better else cold >= warm.median)
            strandline_did_badly = ratio and warm_ratios and ratio <= statistics.median(warm_ratios)
            if kafka_did_well or strandline_did_badly:
                counted.append(found)
        return counted

    def ours(self, each: Comparison) -> Spread | None:
        return self.spread(each.measure, "strandline", each.figure, self.counted_rounds(each))

    def theirs(self, each: Comparison) -> Spread | None:
        return self.spread(each.their_measure or each.measure, each.theirs, each.figure, self.counted_rounds(each))

    def ratios(self, each: Comparison) -> list[float]:
        """Of the two figures of each round, since machines change from one minute to the next."""
        return [ratio for found in self.counted_rounds(each) if (ratio := round_ratio(found, each))]

    def ratio(self, each: Comparison) -> Spread | None:
        """None if the rounds disagree too much to mean anything."""
        ratios = self.ratios(each)
        return Spread.of(ratios) if ratios and max(ratios) <= RATIO_SPREAD_MAX * min(ratios) else None

    def verdict(self, each: Comparison) -> Verdict | None:
        """None if no round measured both systems. Judges the figures as they are printed, so that a reader can check it.

        Doubt goes against Strandline, whose authors publish the table: overlapping ranges cancel a win, but not a loss in every round.
        """
        ours, theirs, ratios = self.ours(each), self.theirs(each), self.ratios(each)
        if not (ours and theirs and ratios):
            return None
        ratio = Spread.of(ratios).as_printed()
        if ratio.high < 1:
            return Verdict.WORSE
        if not self.ratio(each):
            return Verdict.UNCLEAR
        if ratio.low <= 1 or ours.as_printed().overlaps(theirs.as_printed()):
            return Verdict.EQUAL
        if each.theirs.startswith("kafka") and not self.spread(each.measure, each.theirs, each.figure, self.rounds):
            return Verdict.AHEAD_OF_COLD
        return Verdict.BETTER


def machine() -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    release = ".".join(platform.release().split(".")[:2])
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    return f"{os.cpu_count()} cores ({model[1] if model else platform.machine()}), {memory:.0f} GiB, Linux {release}"
