"""Fixtures for pytest that start a Strandline cluster, which a test can break on command."""
import contextlib
import importlib.metadata
import json
import os
import shutil
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

# A forked child of a test keeps the input open, so the cluster also watches its parent.
DEV = ["dev", "--json", "--free-ports", "--temporary", "--faults", "--stop-with", "stdin", "--stop-with", "parent"]
STOP_SECONDS = 30
LOG_LINES = 20
# The variables of a client. In a developer's shell they belong to another cluster.
CLIENT_VARIABLES = {f"STRANDLINE_{name}" for name in (
    "BOOTSTRAP", "CA_FILE", "CLIENT_CERTIFICATE_FILE", "CLIENT_CONFIG", "CLIENT_KEY_FILE", "PASSWORD", "PASSWORD_FILE", "SERVER_NAME",
    "TOKEN", "TOKEN_FILE", "USER")}


class StrandlineError(RuntimeError):
    """The cluster did not start, or a command or fault failed."""


class Cluster:
    """A running cluster. Its attributes are those of the event `ready` of `strandline dev --json`."""

    def __init__(self, ready: dict[str, Any]) -> None:
        self.kafka: str = ready["kafka"]
        self.bootstrap: str = ready["bootstrap"]
        self.http: str = ready["http"]
        self.faults: str = ready["faults"]
        self.nodes: list[dict[str, Any]] = ready["nodes"]
        self.data_dir = Path(ready["data_dir"])
        self.client_dir = Path(ready["client_dir"]) if ready.get("client_dir") else None

    def run(self, *arguments: object, input: str = "", timeout: float = 120) -> str:
        """Runs a command of `strandline` against this cluster, and returns its output."""
        words = [str(argument) for argument in arguments]
        variables = _environment() | {"STRANDLINE_BOOTSTRAP": self.bootstrap}
        if self.client_dir:
            variables["STRANDLINE_CLIENT_CONFIG"] = str(self.client_dir / "env")
        done = subprocess.run([program(), *words], input=input.encode(), env=variables, capture_output=True, timeout=timeout)
        if done.returncode != 0:
            raise StrandlineError(f"`strandline {' '.join(words)}` ended with {done.returncode}: {done.stderr.decode(errors='replace')}")
        return done.stdout.decode(errors="surrogateescape")

    def fault(self, fault: str, target: str | int | None = None, **options: Any) -> int | None:
        """Returns the id of the node that was hit, once the fault is in effect."""
        request = urllib.request.Request(self.faults, json.dumps({"fault": fault, "target": target, **options}).encode())
        if self.client_dir:
            request.add_header("Authorization", "Bearer " + (self.client_dir / "faults.token").read_text().strip())
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            # The route's own timeout comes first, and has the better message.
            with without_proxy.open(request, timeout=options.get("timeout_ms", 60_000) / 1000 + 30) as response:
                return json.load(response)["node"]
        except urllib.error.HTTPError as error:
            with error:
                raise StrandlineError(error.read().decode()) from None


@pytest.fixture
def strandline(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Three Strandline nodes for this test alone. `@pytest.mark.strandline(FLAGS)` adds flags of `strandline dev`."""
    mark = request.node.get_closest_marker("strandline")
    if mark and mark.kwargs:
        raise StrandlineError('the mark takes flags, not keywords: @pytest.mark.strandline("--nodes", 1)')
    with start(*_with_file(request.config, mark.args if mark else ())) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def strandline_session(pytestconfig: pytest.Config) -> Iterator[Cluster]:
    """Three Strandline nodes that all tests share, with their topics and faults."""
    with start(*_with_file(pytestconfig, ())) as cluster:
        yield cluster


@contextlib.contextmanager
def start(*flags: object, timeout: float = 120) -> Iterator[Cluster]:
    """Runs `strandline dev` with further flags until the end of the block."""
    # A pipe would block the cluster once it is full.
    with tempfile.TemporaryFile("a+b") as output, subprocess.Popen(
            [program(), *DEV, *map(str, flags)], env=_environment(), stdin=subprocess.PIPE, stdout=output, stderr=output) as dev:
        try:
            yield Cluster(_wait_until_ready(dev, output.fileno(), timeout))
        finally:
            dev.terminate()
            try:
                dev.wait(STOP_SECONDS)
            except subprocess.TimeoutExpired:
                dev.kill()


def program() -> str:
    """The program of the wheel, also if its environment is not activated. A copy of this file uses the `PATH`."""
    with contextlib.suppress(importlib.metadata.PackageNotFoundError):
        for file in importlib.metadata.files("strandline") or []:
            if file.name == "strandline" and os.path.isfile(str(file.locate())):
                return os.path.realpath(str(file.locate()))
    if found := shutil.which("strandline"):
        return found
    raise StrandlineError("cannot find the program strandline; install its wheel, or add it to the PATH")


def _with_file(config: pytest.Config, flags: tuple[object, ...]) -> tuple[object, ...]:
    """Adds the file of the option `strandline_apply`, unless the flags name another."""
    file = config.getini("strandline_apply")
    if not file or any(str(flag).partition("=")[0] == "--apply" for flag in flags):
        return flags
    directory = config.inipath.parent if config.inipath else config.rootpath
    return ("--apply", directory / file, *flags)


def _environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name not in CLIENT_VARIABLES}


def _wait_until_ready(dev: subprocess.Popen[bytes], output: int, timeout: float) -> dict[str, Any]:
    deadline = time.monotonic() + timeout
    while True:
        code = dev.poll()
        text = os.pread(output, os.fstat(output).st_size, 0).decode(errors="replace")
        if code is not None:
            raise StrandlineError(f"`strandline dev` ended with {code}:\n{text}")
        for line in text.splitlines():
            # Warnings are not JSON, and the last line may be incomplete.
            with contextlib.suppress(ValueError):
                if line.startswith("{") and (event := json.loads(line)).get("event") == "ready":
                    return event
        if time.monotonic() > deadline:
            raise StrandlineError(f"the cluster was not ready within {timeout} s:\n{text}")
        time.sleep(0.02)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("strandline_apply", "file of `strandline apply` with which the clusters of the fixtures begin")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "strandline(*flags): further flags of `strandline dev` for the fixture `strandline`")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Any:
    """Adds the end of each node's log to the report of a failed test, because the logs are removed with the cluster."""
    report = (yield).get_result()
    if report.when == "call" and report.failed:
        clusters = [value for value in getattr(item, "funcargs", {}).values() if isinstance(value, Cluster)]
        for node in (node for cluster in dict.fromkeys(clusters) for node in cluster.nodes):
            with contextlib.suppress(OSError):
                lines = Path(node["log"]).read_text(errors="replace").splitlines()
                report.sections.append((f"log of Strandline node {node['node']}", "\n".join(lines[-LOG_LINES:])))
