"""The measure `crowd`: the latency and the cost of many small services, each with a topic, a producer and a group.

All rows of a system share one cluster and one client process (`clients/crowd`), to which each row adds the missing services.
"""
import json
import os
import select
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import Any, NamedTuple

from comparison import jvm, load
from comparison.install import home
from comparison.process import Usage, compiler_seconds, resident_mib
from comparison.systems import System
from harness.disk import await_quiet_disk


class Row(NamedTuple):
    services: int
    # Records a second of all services together.
    rate: int


SYSTEMS = ("strandline", "before", "kafka")
# In the order of their measurement.
ROWS = {"idle": Row(0, 0), "10": Row(10, 500), "100": Row(100, 500), "100-waiting": Row(100, 0), "1000": Row(1000, 500), "1000-waiting": Row(1000, 0)}
SET_UP_SECONDS_MAX = 300
# For the records of an earlier row to arrive.
DRAIN_SECONDS_MAX = 60
# Idle JVMs are warm when their compilers take less than this, whatever their share.
COMPILING_CORES_MIN = 0.005
# A system has not kept the rate if its consumers received a smaller share of the records that were sent meanwhile.
RECEIVED_SHARE_MIN = 0.95
# Several times what 1 000 services need.
CLIENT_MEMORY = "4GiB"


@dataclass(frozen=True)
class CrowdPlan:
    """Durations in seconds."""
    rows: tuple[str, ...] = tuple(ROWS)
    seconds: float = 30
    # Before each row. It is repeated while JVMs compile, for at most `compile` in all rows together.
    warm: float = 5
    compile: float = jvm.WARM_UP_SECONDS_MAX

    @property
    def seconds_max(self) -> float:
        """For one system, with the start of its nodes."""
        return 600 + self.compile + len(self.rows) * (SET_UP_SECONDS_MAX + DRAIN_SECONDS_MAX + self.warm + self.seconds)


QUICK = CrowdPlan(("idle", "10"), seconds=2, warm=1, compile=0)


@dataclass
class CrowdRun:
    """One system in one row. It names its own version and machine, since it may be measured apart from all other figures."""
    system: str
    version: str
    taken_at: str
    machine: str
    row: str
    seconds: float
    # Of the three nodes together.
    cores: float
    compiling_cores: float
    resident_mib: float
    sent: int
    received: int
    failed_requests: int
    # From sending to receipt; 0 without records.
    p50_ms: float
    p99_ms: float
    # As in `Results`.
    build: str | None = None

    def remarks(self) -> Iterator[str]:
        """The reasons to distrust the figures."""
        if self.received < RECEIVED_SHARE_MIN * self.sent:
            yield f"received {self.received} of {self.sent} records"
        if self.failed_requests:
            yield f"{self.failed_requests} requests failed"
        if is_compiling(self.cores, self.compiling_cores):
            yield f"the JVMs still compiled with {self.compiling_cores:.3f} cores"


def is_compiling(cores: float, compiling_cores: float) -> bool:
    return compiling_cores > max(jvm.WARM_SHARE * cores, COMPILING_CORES_MIN)


class GoClient:
    """A process of `clients/crowd`. It collects garbage only at its memory limit: its collections would decide the tail of the latency."""

    def __init__(self, arguments: Sequence[str], memory_limit: str, say: Callable[[str], None]) -> None:
        self.say = say
        environment = os.environ | {"GOGC": "off", "GOMEMLIMIT": memory_limit}
        self.process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", home("crowd") / "bin/crowd", *arguments],
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment)

    def close(self) -> None:
        self.process.kill()
        self.process.wait()

    def run(self, clients: int, pace: int) -> dict[str, Any]:
        """Sets the load as `main.go` describes it, and returns the report on the time since the previous call."""
        assert self.process.stdin and self.process.stdout
        print(clients, pace, file=self.process.stdin, flush=True)
        if not select.select([self.process.stdout], [], [], SET_UP_SECONDS_MAX)[0]:
            raise RuntimeError(f"not all of {clients} clients were served within {SET_UP_SECONDS_MAX} s")
        if not (line := self.process.stdout.readline()):
            raise RuntimeError(f"the clients' process ended with {self.process.wait()}")
        report: dict[str, Any] = json.loads(line)
        if report["failures"]:
            self.say(f"{report['failures']} requests failed, the last with: {report['last_failure']}")
        return report


class Services(GoClient):
    """The client process of the services. It connects to the nodes only when it has a service."""

    def __init__(self, system: System, say: Callable[[str], None]) -> None:
        super().__init__(["services", system.addresses], CLIENT_MEMORY, say)
        self.system = system

    def prepare(self, services: int) -> None:
        """Starts the missing services, and lets the records of an overloaded system arrive, which would count for the next row."""
        self.run(services, 0)
        until = time.monotonic() + DRAIN_SECONDS_MAX
        while self.run(services, 0)["outstanding"] > 0 and time.monotonic() < until:
            time.sleep(0.5)

    def warm_up(self, row: Row, seconds: float, compile_seconds_max: float) -> float:
        """Runs the load of a row for `seconds`, and again while JVMs compile. Returns the time of these repetitions."""
        repeated = 0.0
        while True:
            found = self.observe(row, seconds)
            if not is_compiling(found["cores"], found["compiling_cores"]) or repeated + seconds > compile_seconds_max:
                return repeated
            self.say(f"the JVMs compile with {found['compiling_cores']:.2f} of their {found['cores']:.2f} cores")
            repeated += seconds

    def observe(self, row: Row, seconds: float) -> dict[str, Any]:
        """Runs the load of a row, and returns the measured fields of a `CrowdRun`."""
        pids = self.system.pids()
        self.run(row.services, row.rate)
        compiled, usage, began = compiler_seconds(pids), Usage.of(pids), time.monotonic()
        time.sleep(seconds)
        usage, seconds = Usage.of(pids).since(usage), time.monotonic() - began
        report = self.run(row.services, row.rate)
        delivery = report["delivery"]
        return {"seconds": round(seconds, 1), "cores": usage.cpu_seconds / seconds, "compiling_cores": (compiler_seconds(pids) - compiled) / seconds,
                "resident_mib": sum(map(resident_mib, self.system.pids())), "sent": report["sent"], "received": delivery["count"],
                "failed_requests": report["failures"], "p50_ms": delivery["p50_ms"], "p99_ms": delivery["p99_ms"]}


def measure(system: System, plan: CrowdPlan, say: Callable[[str], None]) -> Iterator[dict[str, Any]]:
    """Loads running nodes, and yields the row and the measured fields of each `CrowdRun`."""
    load.await_ready(system)
    # New nodes of Strandline write their journal files in advance.
    await_quiet_disk(system.directory, 2 * plan.warm)
    compile_seconds = plan.compile
    with closing(Services(system, say)) as services:
        for name, row in (each for each in ROWS.items() if each[0] in plan.rows):
            services.prepare(row.services)
            # JVMs compile most of their code in the first row with records. The later rows get the remaining time.
            compile_seconds -= services.warm_up(row, plan.warm, compile_seconds * (2 / 3 if row.rate else 1 / 6))
            yield {"row": name, **services.observe(row, plan.seconds)}
