"""The measure `steady`: the latency of acknowledgements under a constant load, for minutes, while retention deletes segments.

The client of all systems is `strandline bench load --via kafka`. It sends each request when it is due, reports every second, and
gives the figures so far when it is interrupted. librdkafka would batch by its own rules, so the requests would differ by system.

A request has ten records of 1 000 bytes, and at most 256 are in flight. The first ten seconds are not measured. Segments have 32 MiB
and a partition retains 64 MiB, so deletion begins after four minutes at 5 MB/s, and after one minute at 20 MB/s.
"""
import json
import shutil
import signal
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from comparison import jvm, load
from comparison.process import disk_use, withheld_seconds
from comparison.systems import Kafka, System
from harness.disk import await_quiet_disk, await_steady_syncs

# The systems that speak Kafka's protocol, with their names on the pages. `before` is another build of Strandline.
NAMES = {"strandline": "Strandline", "before": "Strandline before", "kafka": "Kafka", "krabka": "Krabka"}
NO_BROKER = "no-broker"
ROWS = NAMES | {NO_BROKER: "No broker"}
# In MB/s.
RATES = [5, 20]
RECORD_BYTES, RECORDS_PER_REQUEST, REQUESTS_IN_FLIGHT = 1000, 10, 256
# With the default of five minutes, 18 GB would pile up between two checks.
RETENTION_CHECK_MS = 5000
DISK_CHECK_SECONDS = 5
EXIT_INTERRUPTED = 130
# The share of the requested rate that counts as keeping it, as for `bench load --find-limit`.
KEPT_SHARE = 0.99
# A system that falls further behind has not kept the rate, even if it catches up before the end.
LAG_SECONDS_MAX = 10
WARM_UP_PASS_SECONDS = 20


@dataclass
class SteadyPlan:
    """Durations in seconds, and sizes. A partition retains two segments and the open one."""
    seconds: float
    disk_bytes_max: float
    compile: float = jvm.WARM_UP_SECONDS_MAX
    warm: float = 10
    segment_bytes: int = 32 << 20

    @property
    def seconds_max(self) -> float:
        """For one system and rate, with the start of its nodes."""
        return self.compile + self.warm + self.seconds + 600


@dataclass
class SteadyRun:
    """One system at one rate. It names its own version and machine, since it may be measured apart from all other figures."""
    system: str
    asked_mb_per_s: int
    version: str
    taken_at: str
    machine: str
    seconds: float
    # The nodes' files reached the limit, which ended the run early.
    filled_disk: bool
    disk_bytes_max: int
    mb_per_s: float
    failed_requests: int
    p50_ms: float
    p99_ms: float
    p999_ms: float
    # None for a second without an acknowledgement.
    p99_ms_by_second: list[float | None]
    # The share of the processors' time that the host of a virtual machine withheld; None if it was not recorded.
    withheld: float | None = None
    # As in `Results`.
    boot_id: str | None = None
    build: str | None = None
    # Of the nodes' processor time; see `jvm`.
    compiling_share: float | None = None

    @property
    def is_cold(self) -> bool:
        return (self.compiling_share or 0) > jvm.COLD_SHARE

    @property
    def reached_rate(self) -> bool:
        """On average, perhaps by catching up."""
        return self.mb_per_s >= KEPT_SHARE * self.asked_mb_per_s

    @property
    def lag_seconds_max(self) -> float:
        """The highest p99 of a second."""
        return max(filter(None, self.p99_ms_by_second), default=0) / 1000

    @property
    def kept_rate(self) -> bool:
        return not self.failed_requests and self.reached_rate and self.lag_seconds_max <= LAG_SECONDS_MAX


def client(system: System, binary: Path, topic: str) -> list[object]:
    """The command of the client, without its load."""
    return [binary, "--json", "bench", "load", "--via", "kafka", "--brokers", system.addresses, "--topic", topic, "--replication", load.REPLICAS]


def requests(mb_per_s: int) -> list[object]:
    """The client's options for a steady rate."""
    return ["--rate", mb_per_s * 10**6 // (RECORD_BYTES * RECORDS_PER_REQUEST), "--size", RECORD_BYTES, "--batch", RECORDS_PER_REQUEST,
            "--concurrency", REQUESTS_IN_FLIGHT]


def measure(system: System, binary: Path, mb_per_s: int, plan: SteadyPlan, say: Callable[[str], None]) -> dict[str, Any]:
    """Loads running nodes, and returns the measured fields of a `SteadyRun`."""
    load.await_ready(system)
    if plan.compile and isinstance(system, Kafka):
        # Many small requests let the JVM compile the path of a request, and leave little on the disk.
        with load.topic(system, "compile") as topic:
            small = ["--rate", "max", "--concurrency", 32, "--size", 100, "--duration", f"{WARM_UP_PASS_SECONDS}s"]
            jvm.warm_up(system.pids(), lambda: load.run([*client(system, binary, topic), *small], WARM_UP_PASS_SECONDS), plan.compile, say)
    with load.topic(system, "steady", config=f"segment.bytes={plan.segment_bytes},retention.bytes={2 * plan.segment_bytes}") as topic:
        await_quiet_disk(system.directory)
        await_steady_syncs(system.directory)
        command = [*client(system, binary, topic), *requests(mb_per_s), "--warmup", f"{plan.warm:.0f}s", "--duration", f"{plan.seconds:.0f}s"]
        before, compilers = withheld_seconds(), jvm.Compilers(system.pids())
        report, disk_bytes, filled_disk = run_within_disk(system, command, mb_per_s, plan)
        withheld = (withheld_seconds() - before) / (plan.warm + report["seconds"])
        compiling_share = compilers.share()
    if not report["requests"]["acknowledged"]:
        raise RuntimeError(f"no request was acknowledged after the warm-up, with {disk_bytes / 1e9:.1f} GB on disk")
    latency = report["latency_ms"]
    return {
        "seconds": round(report["seconds"], 1), "filled_disk": filled_disk, "disk_bytes_max": disk_bytes,
        "mb_per_s": report["bytes_per_second"] / 1e6, "failed_requests": report["requests"]["failed"] + report["requests"]["refused"],
        "p50_ms": latency["p50"], "p99_ms": latency["p99"], "p999_ms": latency["p999"], "withheld": round(withheld, 4),
        "p99_ms_by_second": [point["p99_ms"] and round(point["p99_ms"], 2) for point in report["series"]],
        "compiling_share": round(compiling_share, 4),
    }


def run_within_disk(system: System, command: list[object], mb_per_s: int, plan: SteadyPlan) -> tuple[dict[str, Any], int, bool]:
    """Runs the client, and interrupts it before the nodes' files exceed the limit or the disk is full. Returns its report, the
    highest disk use, and whether it was interrupted for that reason."""
    margin = 2 * DISK_CHECK_SECONDS * mb_per_s * 10**6 * load.REPLICAS
    highest, is_full = 0, False
    with subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *map(str, command)], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                          stderr=subprocess.PIPE, text=True) as client:
        try:
            for _ in range(int((plan.warm + plan.seconds + 120) / DISK_CHECK_SECONDS)):
                try:
                    report, errors = client.communicate(timeout=DISK_CHECK_SECONDS)
                    break
                except subprocess.TimeoutExpired:
                    system.pids()
                    highest = max(highest, disk_use(system.directory))
                    room = min(plan.disk_bytes_max - highest, shutil.disk_usage(system.directory).free - 10**9)
                    if room < margin and not is_full:
                        is_full = True
                        client.send_signal(signal.SIGINT)
            else:
                raise RuntimeError("bench load did not end within two minutes after its duration")
        finally:
            client.kill()
    if client.returncode and not (is_full and client.returncode == EXIT_INTERRUPTED and report):
        raise RuntimeError(f"bench load: {errors.strip()[-500:]}")
    return json.loads(report), max(highest, disk_use(system.directory)), is_full
