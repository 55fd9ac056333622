"""A Strandline cluster under test, in its own directory and on its own ports of the loopback interface."""
import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Self

from .ports import free_ports
from .script import environment
from .server import Server
from .speed import patience

# On a busy machine, a node pauses and counts as slow, and others lead in its place. These flags turn that off, for
# scripts that count leaders, or send requests to a leader without looking it up again.
NO_SLOW_NODES = ("--node-slow-ms=0", "--disk-slow-ms=60000")


class Cluster:
    """Runs while the context is entered. Nodes are numbered from 1.

    By default `strandline dev` runs the nodes, and restarts a killed one after 3 s. With `dev=False` each node is a
    `strandline serve`, which the script controls with `start` and `stop`.
    """
    # Words before the command of each node that `start` starts.
    launcher: Sequence[str] = ()

    def __init__(self, binary: str | Path, directory: str | Path | None = None, port: int | None = None, flags: Sequence[str] = (),
                 secure: bool = False, spacing: int = 100, size: int = 3, dev: bool = True, faults: bool = False) -> None:
        """Without `directory` the cluster has a temporary one, and without `port` it takes free ports. `flags` are for the nodes.
        `secure`: with TLS, logins and access rules (`dev --secure`). `spacing`: between the first ports of two listeners.
        `faults`: with the proxies that `fault` needs."""
        assert dev or not secure, "only `strandline dev` secures a cluster"
        self.binary, self.flags, self.secure, self.uses_dev = str(Path(binary).absolute()), list(flags), secure, dev
        self.is_temporary = directory is None
        self.directory = Path(directory or tempfile.mkdtemp(prefix="strandline-cluster-")).absolute()
        if port is None:
            port, spacing = free_ports(21), 5
        self.ports = {name: port + n * spacing for n, name in enumerate(("kafka", "grpc", "peer", "http"))}
        self.kafka_port, self.grpc_port, self.peer_port, self.http_port = self.ports.values()
        self.faults_port = port + 3 * spacing + size if faults else None
        # The nodes that form the cluster.
        self.nodes = range(1, size + 1)
        self.bootstrap = self.addresses("kafka")
        self.dev: Server | None = None
        self.servers: dict[int, Server] = {}
        # The process that was killed last, by node.
        self.killed: dict[int, int] = {}

    def __enter__(self) -> Self:
        self.directory.mkdir(parents=True, exist_ok=self.is_temporary)
        try:
            if self.uses_dev:
                self._start_dev()
            else:
                for node in self.nodes:
                    self.start(node)
                self.heal()
        except BaseException as error:
            self.__exit__(type(error))
            raise
        return self

    def __exit__(self, failure: object = None, *_: object) -> None:
        if failure:
            for log in sorted([*self.directory.glob("node-*.txt"), *self.directory.glob("data/node-*/log.txt")]):
                print(f"--- {log}", *log.read_text().splitlines()[-15:], sep="\n", file=sys.stderr)
        if self.dev:
            self.dev.process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.dev.process.wait(30)
            self.dev.stop()  # the nodes end with it
        for server in self.servers.values():
            server.stop()
        if self.is_temporary:
            shutil.rmtree(self.directory, ignore_errors=True)

    def _start_dev(self) -> None:
        command = [self.binary, "dev", f"--nodes={len(self.nodes)}", f"--data-dir={self.directory / 'data'}",
                   *(f"--{name}-port={port}" for name, port in self.ports.items()), *(["--secure"] if self.secure else [])]
        if self.faults_port:
            command += ["--faults", f"--faults-port={self.faults_port}"]
        self.dev = dev = Server(command + (["--", *self.flags] if self.flags else []), self.directory / "dev.txt")

        def is_ready() -> bool:
            dev.check()
            return "\nready" in dev.log.read_text()
        wait("the cluster to be ready", is_ready, 180)

    def start(self, node: int, binary: str | Path | None = None) -> None:
        """Starts a node, by default with the cluster's program. A node beyond the cluster's `size` joins it."""
        assert not self.uses_dev, "`strandline dev` starts its nodes itself"
        members = ",".join(f"{each}={self.address('peer', each)}" for each in self.nodes)
        command = [*self.launcher, binary or self.binary, "serve", f"--node-id={node}", f"--data-dir={self.data(node)}",
                   *(f"--listen-{name}={self.address(name, node)}" for name in self.ports),
                   f"--form-cluster={members}" if node in self.nodes else f"--join={self.join_addresses(node)}", *self.flags]
        self.data(node).parent.mkdir(exist_ok=True)
        self.servers[node] = Server(command, self.directory / f"node-{node}.txt")

    def join_addresses(self, node: int) -> str:
        """The peers through which a new node joins."""
        return self.address("peer", 1)

    def stop(self, node: int, how: signal.Signals | None = signal.SIGTERM) -> int:
        """Ends a node that `start` has started, and returns its exit code. Without a signal, waits until it ends by itself."""
        process = self.servers[node].process
        if how:
            process.send_signal(how)
        process.wait(patience(60))
        return self.servers.pop(node).process.returncode

    def crash(self, nodes: Iterable[int]) -> None:
        """Kills nodes that `start` has started, all at once. Raises an error afterwards if one of them had ended by itself."""
        servers = [self.servers.pop(node) for node in nodes]
        ended = [server for server in servers if server.process.poll() is not None]
        for server in servers:
            server.process.kill()
        for server in servers:
            if server.process.wait(patience(60)) != -signal.SIGKILL:
                ended.append(server)
        for server in ended:
            server.check()

    def address(self, listener: str, node: int) -> str:
        return f"127.0.0.1:{self.ports[listener] + node - 1}"

    def addresses(self, listener: str) -> str:
        return ",".join(self.address(listener, node) for node in self.nodes)

    def data(self, node: int) -> Path:
        return self.directory / "data" / f"node-{node}"

    def pid(self, node: int) -> int:
        return int((self.data(node) / "pid").read_text()) if self.uses_dev else self.servers[node].pid

    def kill(self, node: int, how: signal.Signals = signal.SIGKILL) -> None:
        self.killed[node] = self.pid(node)
        os.kill(self.killed[node], how)

    def fault(self, name: str, node: int | None = None, **options: object) -> None:
        """Injects a fault of `strandline dev --faults`, or ends it with "heal"."""
        body = {"fault": name, **options} | ({"target": str(node)} if node else {})
        urllib.request.urlopen(f"http://127.0.0.1:{self.faults_port}/v1/faults", json.dumps(body).encode(), timeout=120).close()

    def status(self) -> dict[str, Any]:
        return json.loads(self.cli("cluster", "status", "--json"))

    def try_status(self) -> dict[str, Any]:
        """Empty while no node responds."""
        try:
            return self.status()
        except RuntimeError:
            return {}

    def metadata_leader(self) -> int:
        return self.status()["raft"]["leader"]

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
    def down(self, *nodes: int, how: signal.Signals = signal.SIGKILL) -> Iterator[None]:
        """Kills nodes, and lets `dev` restart them at the end only."""
        assert self.dev
        with paused(self.dev.process):
            for node in nodes:
                self.kill(node, how)
            yield

    @contextlib.contextmanager
    def without(self, node: int, how: signal.Signals = signal.SIGKILL) -> Iterator[None]:
        """One node is down, and the others know it."""
        with self.down(node, how=how):
            wait(f"node {node} to count as dead", lambda: self.fenced() == [node], 60, every=0.2)
            yield

    def fenced(self) -> list[int]:
        """The nodes that count as dead."""
        return [broker["id"] for broker in self.try_status().get("brokers", []) if broker["fenced"]]

    @property
    def command(self) -> list[str]:
        """The program with the options that reach this cluster."""
        to = ["--client-config", str(self.clients / "env")] if self.secure else ["--bootstrap", self.addresses("grpc")]
        return [self.binary, *to]

    def cli(self, *words: str, stdin: str | None = None) -> str:
        """The output of the project's command line, which reads the same data without Kafka's protocol."""
        done = subprocess.run([*self.command, *words], input=stdin, env=environment(), capture_output=True, text=True, timeout=patience(180))
        if done.returncode:
            failure = RuntimeError(f"strandline {' '.join(words)}: {done.stderr.strip()}")
            failure.add_note(done.stdout[-10_000:])
            raise failure
        return done.stdout

    def try_cli(self, *words: str) -> bool:
        """Whether the command succeeds."""
        try:
            self.cli(*words)
        except RuntimeError:
            return False
        return True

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
        """Waits until all nodes are up and every replica is in sync."""
        def whole() -> bool:
            for server in self.servers.values():
                server.check()
            # Right after a kill the cluster has not noticed it, and looks whole.
            if not all(self.has_returned(node) for node in self.killed):
                return False
            status = self.try_status()
            if not status:
                return False
            up = [broker for broker in status["brokers"] if not broker["fenced"]]
            return len(up) == len(self.servers or self.nodes) and not status["under_replicated"] and not status["leaderless"]
        wait("the cluster to be whole again", whole, seconds, every=0.2)


def wait[T](what: str, condition: Callable[[], T | None], seconds: float, every: float = 0.05) -> T:
    """Polls `condition` and returns its first true result; raises TimeoutError after `seconds`, or later on a busy machine."""
    seconds = patience(seconds)
    until = time.monotonic() + seconds
    while True:
        found = condition()
        if found:
            return found
        if time.monotonic() > until:
            raise TimeoutError(f"waited {seconds} s for {what}")
        time.sleep(every)


@contextlib.contextmanager
def paused(process: subprocess.Popen) -> Iterator[bool]:
    """Pauses a process. Yields true when the kernel shows it as stopped, or false if it has ended."""
    def is_stopped() -> bool:
        try:
            return "\nState:\tT" in Path(f"/proc/{process.pid}/status").read_text()
        except OSError:
            return False

    process.send_signal(signal.SIGSTOP)
    try:
        wait(f"process {process.pid} to stop", lambda: is_stopped() or process.poll() is not None, 60)
        yield is_stopped()
    finally:
        process.send_signal(signal.SIGCONT)
