"""The figures of a run, and the ratios that follow from them."""
import json
import os
import platform
import re
import statistics
import subprocess
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, Self

from comparison.install import version
from comparison.load import PARTITIONS
from comparison.measures import Round

FILE = Path(__file__).resolve().parent.parent / "comparison.json"


class Spread(NamedTuple):
    """The median of all rounds, and their extremes."""
    median: float
    low: float
    high: float

    @classmethod
    def of(cls, values: Sequence[float]) -> Self:
        return cls(statistics.median(values), min(values), max(values))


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


UNITS = {"mb_per_s": " MB/s", "p50_ms": " ms", "p99_ms": " ms", "cpu_s_per_gb": " s/GB", "written_per_byte": ""}
KAFKA_SYNC, NATS_SYNC = "Kafka, `flush.messages=1`", "NATS, `sync_interval: always`"
OTHERS = [
    Comparison("Produce, 1 KiB records", "produce-1k", "mb_per_s", "Kafka", "kafka"),
    Comparison("Produce, 1 KiB records", "produce-1k", "mb_per_s", KAFKA_SYNC, "kafka-sync"),
    Comparison("Produce, 100 B records", "produce-100", "mb_per_s", "Kafka", "kafka"),
    Comparison("Consume, just written", "consume-memory", "mb_per_s", "Kafka", "kafka"),
    Comparison("Consume, from disk", "consume-disk", "mb_per_s", "Kafka", "kafka"),
    Comparison("Latency at 500 records/s, p50", "latency", "p50_ms", "Kafka", "kafka", less_is_better=True),
    Comparison("Latency at 500 records/s, p99", "latency", "p99_ms", "Kafka", "kafka", less_is_better=True),
    Comparison("CPU time, client and nodes", "produce-1k", "cpu_s_per_gb", "Kafka", "kafka", less_is_better=True),
    Comparison("Bytes written per replicated byte", "produce-1k", "written_per_byte", "Kafka", "kafka", less_is_better=True),
    Comparison("Produce, 4 000 records in flight", "in-flight", "mb_per_s", "NATS", "nats"),
    Comparison("Produce, 4 000 records in flight", "in-flight", "mb_per_s", NATS_SYNC, "nats-sync"),
]
FEW = f"partitions-{PARTITIONS}"
SHARES = [
    Comparison("`flush=ack`", "produce-1k", "mb_per_s", "`flush=os`", "strandline-os"),
    Comparison("1 000 partitions", "partitions-1000", "mb_per_s", f"{PARTITIONS} partitions", "strandline", FEW),
    Comparison("10 000 partitions", "partitions-10000", "mb_per_s", f"{PARTITIONS} partitions", "strandline", FEW),
    Comparison(f"{PARTITIONS} partitions", FEW, "mb_per_s", "the bytes without a broker", "roofline-kept", "roofline"),
    Comparison(f"{PARTITIONS} partitions", FEW, "mb_per_s", "the same, overwriting one file", "roofline", "roofline"),
]


@dataclass
class Results:
    taken_at: str
    machine: str
    versions: dict[str, str]
    rounds: list[Round] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    @classmethod
    def new(cls, binary: Path) -> Self:
        told = subprocess.run([binary, "--version"], capture_output=True, text=True, check=True, timeout=10).stdout.split()
        return cls(time.strftime("%Y-%m-%d", time.gmtime()), machine(),
                   {"strandline": " ".join(told[1:]), **{part: version(part) for part in ("kafka", "nats", "librdkafka")}})

    @classmethod
    def load(cls, file: Path) -> Self:
        stored: dict[str, Any] = json.loads(file.read_text())
        return cls(**{name: stored[name] for name in cls.__dataclass_fields__})

    def save(self, file: Path) -> None:
        """In addition to the figures of every round, the file has the ratios, which `load` does not need."""
        ratios = [{"measure": each.title.replace("`", ""), "with": each.other.replace("`", ""), **ratio._asdict()}
                  for each in OTHERS + SHARES if (ratio := self.ratio(each))]
        file.write_text(json.dumps({**asdict(self), "ratios": ratios}, indent=1, ensure_ascii=False) + "\n")

    def values(self, measure: str, system: str, figure: str) -> list[float | None]:
        """One for each round; None where it failed."""
        return [found.get(measure, {}).get(system, {}).get(figure) for found in self.rounds]

    def spread(self, measure: str, system: str, figure: str) -> Spread | None:
        taken = [value for value in self.values(measure, system, figure) if value is not None]
        return Spread.of(taken) if taken else None

    def ours(self, each: Comparison) -> Spread | None:
        return self.spread(each.measure, "strandline", each.figure)

    def theirs(self, each: Comparison) -> Spread | None:
        return self.spread(each.their_measure or each.measure, each.theirs, each.figure)

    def ratio(self, each: Comparison) -> Spread | None:
        """Of the two figures of each round, since machines change from one minute to the next."""
        ours = self.values(each.measure, "strandline", each.figure)
        theirs = self.values(each.their_measure or each.measure, each.theirs, each.figure)
        ratios = [a / b for a, b in zip(ours, theirs, strict=True) if a and b]
        if each.less_is_better:
            ratios = [1 / ratio for ratio in ratios]
        return Spread.of(ratios) if ratios else None


def machine() -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    release = ".".join(platform.release().split(".")[:2])
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    return f"{os.cpu_count()} cores ({model[1] if model else platform.machine()}), {memory:.0f} GiB, Linux {release}"
