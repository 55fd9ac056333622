"""A cluster of three nodes under test: `strandline dev` in its own directory, on its own ports."""
import contextlib
import json
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Self, TypeVar

T = TypeVar("T")


class Cluster:
    """Runs while the context is entered. `kill` sends SIGKILL to a node; `dev` restarts it after 3 s."""

    dev: subprocess.Popen[str]

    def __init__(self, binary: str | Path, directory: str | Path, port: int = 19092, flags: Sequence[str] = (),
                 secure: bool = False, spacing: int = 100) -> None:
        """`secure`: with TLS, logins and access rules (`dev --secure`). `spacing`: between the first ports of two listeners."""
        self.secure = secure
        self.binary, self.directory, self.flags = str(binary), Path(directory), list(flags)
        self.kafka_port, self.grpc_port, self.peer_port, self.http_port = (port + n * spacing for n in range(4))
        self.bootstrap = ",".join(f"127.0.0.1:{port + n}" for n in range(3))
        # The process that was killed last, by node.
        self.killed: dict[int, int] = {}

    def __enter__(self) -> Self:
        self.directory.mkdir(parents=True)
        command = [self.binary, "dev", "--data-dir", str(self.directory / "data"), "--kafka-port", str(self.kafka_port),
                   "--grpc-port", str(self.grpc_port), "--peer-port", str(self.peer_port),
                   "--http-port", str(self.http_port), *(["--secure"] if self.secure else [])]
        # A node refuses unknown variables with its prefix; this one is meant for the clients.
        environment = {name: value for name, value in os.environ.items() if name != "STRANDLINE_COMPAT_CACHE"}
        self.log = open(self.directory / "dev.txt", "w+")
        self.dev = subprocess.Popen(command + (["--", *self.flags] if self.flags else []), stdout=self.log,
                                    stderr=subprocess.STDOUT, stdin=subprocess.DEVNULL, env=environment, text=True)
        try:
            wait("the cluster to be ready", self._ready, 60)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        if self.dev.poll() is None:
            self.dev.send_signal(signal.SIGTERM)
            try:
                self.dev.wait(30)
            except subprocess.TimeoutExpired:
                self.dev.kill()  # the nodes end with it
                self.dev.wait()

    def _ready(self) -> bool:
        if self.dev.poll() is not None:
            raise RuntimeError(f"the cluster did not start: {(self.directory / 'dev.txt').read_text()}")
        return "\nready" in (self.directory / "dev.txt").read_text()

    def pid(self, node: int) -> int:
        return int((self.directory / "data" / f"node-{node}" / "pid").read_text())

    def kill(self, node: int) -> None:
        self.killed[node] = self.pid(node)
        os.kill(self.killed[node], signal.SIGKILL)

    def has_returned(self, node: int) -> bool:
        """Whether a new process of a killed node serves. It opens its Kafka port when the cluster has accepted it."""
        try:
            if self.pid(node) == self.killed[node]:
                return False
            socket.create_connection(("127.0.0.1", self.kafka_port + node - 1), timeout=5).close()
        except (OSError, ValueError):
            return False
        return True

    @contextlib.contextmanager
    def down(self, *nodes: int) -> Iterator[None]:
        """Kills nodes, and lets `dev` restart them at the end only."""
        self.dev.send_signal(signal.SIGSTOP)
        try:
            for node in nodes:
                self.kill(node)
            yield
        finally:
            self.dev.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def without(self, node: int) -> Iterator[None]:
        """One node is down, and the others know it."""
        with self.down(node):
            wait(f"node {node} to count as dead", lambda: self.fenced() == [node], 60, every=0.2)
            yield

    def fenced(self) -> list[int]:
        """The nodes that count as dead."""
        try:
            status = json.loads(self.cli("cluster", "status", "--json"))
        except RuntimeError:
            return []
        return [broker["id"] for broker in status["brokers"] if broker["fenced"]]

    def cli(self, *words: str, stdin: str | None = None) -> str:
        """The output of the project's command line, which reads the same data without Kafka's protocol."""
        bootstrap = ",".join(f"127.0.0.1:{self.grpc_port + n}" for n in range(3))
        to = ["--client-config", str(self.clients / "env")] if self.secure else ["--bootstrap", bootstrap]
        done = subprocess.run([self.binary, *to, *words], input=stdin, capture_output=True, text=True,
                              timeout=180)
        if done.returncode:
            raise RuntimeError(f"strandline {' '.join(words)}: {done.stderr.strip()}")
        return done.stdout

    @property
    def clients(self) -> Path:
        """Settings for clients that `dev --secure` has written."""
        return self.directory / "data" / "client"

    def login(self, mechanism: str = "SCRAM-SHA-512", user: str = "admin") -> dict[str, str] | None:
        """A client's credentials; None if it need not."""
        if not self.secure:
            return None
        settings = self.clients if user == "admin" else self.clients / user
        lines = (settings / "librdkafka.properties").read_text().splitlines()
        written = dict(line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))
        return {"mechanism": mechanism, "user": written["sasl.username"], "password": written["sasl.password"],
                "ca": written["ssl.ca.location"]}

    def describe(self, topic: str) -> dict[str, Any]:
        return json.loads(self.cli("topic", "describe", topic, "--json"))

    def leader(self, topic: str, partition: int = 0) -> int:
        return self.describe(topic)["partitions"][partition]["leader"]

    def heal(self, seconds: float = 60) -> None:
        """Waits until all three nodes are up and every replica is in sync."""
        def whole() -> bool:
            # Right after a kill the cluster has not noticed it, and looks whole.
            if not all(self.has_returned(node) for node in self.killed):
                return False
            try:
                status = json.loads(self.cli("cluster", "status", "--json"))
            except RuntimeError:
                return False
            up = [broker for broker in status["brokers"] if not broker["fenced"]]
            return len(up) == 3 and not status["under_replicated"] and not status["leaderless"]
        wait("the cluster to be whole again", whole, seconds, every=0.2)


def wait(what: str, condition: Callable[[], T | None], seconds: float, every: float = 0.05) -> T:
    """Polls `condition` and returns its first true result; raises TimeoutError after `seconds`."""
    until = time.monotonic() + seconds
    while True:
        found = condition()
        if found:
            return found
        if time.monotonic() > until:
            raise TimeoutError(f"waited {seconds} s for {what}")
        time.sleep(every)
