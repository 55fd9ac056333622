"""The systems, each as a cluster of three nodes on the loopback interface, with its defaults."""
import shutil
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from comparison.install import home
from harness import kafka
from harness.cluster import Cluster
from harness.server import Server

NODES = (1, 2, 3)


class System:
    """Runs while the context is entered; then its directory is deleted."""

    def __init__(self, directory: Path, port: int) -> None:
        self.directory, self.port = directory, port
        self.servers: list[Server] = []
        self.stack = ExitStack()

    @property
    def addresses(self) -> str:
        return ",".join(f"127.0.0.1:{self.port + node}" for node in NODES)

    def pids(self) -> list[int]:
        for server in self.servers:
            server.check()
        return [server.pid for server in self.servers]

    def __enter__(self) -> Self:
        self.directory.mkdir(parents=True)
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def start(self) -> None:
        raise NotImplementedError

    def __exit__(self, *_: object) -> None:
        for server in self.servers:
            server.stop()
        self.stack.close()
        shutil.rmtree(self.directory, ignore_errors=True)


class Strandline(System):
    """`strandline dev`. Every acknowledged record is on the disks of all replicas, unless a topic has another `flush`."""

    def __init__(self, directory: Path, port: int, binary: Path, retention_check_ms: int | None = None, faults: bool = False,
                 flags: Sequence[str] = (), size: int = len(NODES), dev: bool = True) -> None:
        """The options are those of `Cluster`."""
        super().__init__(directory, port)
        if retention_check_ms:
            flags = [*flags, f"--log-retention-check-interval-ms={retention_check_ms}"]
        self.cluster = Cluster(binary, directory / "strandline", port + 1, flags, size=size, dev=dev, faults=faults)

    @property
    def data(self) -> Path:
        """The data directory of `strandline dev`."""
        return self.cluster.data(1).parent

    @property
    def grpc(self) -> str:
        return f"127.0.0.1:{self.cluster.grpc_port}"

    def start(self) -> None:
        self.stack.enter_context(self.cluster)

    def pids(self) -> list[int]:
        return [self.cluster.pid(node) for node in self.cluster.nodes]


class Kafka(System):
    """Apache Kafka in KRaft mode; each node is broker and controller. Heap and collector are those of its start scripts."""

    def __init__(self, directory: Path, port: int, retention_check_ms: int | None = None) -> None:
        super().__init__(directory, port)
        settings = {"log.segment.delete.delay.ms": 1000}
        if retention_check_ms:
            settings["log.retention.check.interval.ms"] = retention_check_ms
        self.cluster = kafka.Kafka(kafka.NEWEST, directory / "kafka", port + 1, len(NODES), settings=settings, full_speed=True, defaults=True)

    def start(self) -> None:
        self.stack.enter_context(self.cluster)

    def pids(self) -> list[int]:
        return [self.cluster.pid(node) for node in NODES]


class Krabka(System):
    """Krabka, from the directory of its `programs`. Its controller always binds 0.0.0.0:9093, so each node has a loopback address
    of its own, to which a preloaded library confines it.

    This class is written for its commit 745b6104. That broker accepts `retention.bytes` but never calls the code that applies it.
    """
    PROGRAMS = ("crabka-broker", "crabka-format")
    CLUSTER_ID = "5f0c1a52-7d3e-4b6a-9c41-2e8d6b7a3f10"
    CONTROLLER_PORT = 9093

    def __init__(self, directory: Path, port: int, programs: Path) -> None:
        super().__init__(directory, port)
        self.broker, self.formatter = (programs / name for name in self.PROGRAMS)
        self.hosts = {node: f"127.0.1.{node}" for node in NODES}

    @property
    def addresses(self) -> str:
        return ",".join(f"{host}:{self.port}" for host in self.hosts.values())

    def start(self) -> None:
        library = home("loopback") / "loopback.so"
        # The loader would only warn, and the node would listen on all interfaces.
        if not library.exists() or {" ", ":"} & set(str(library)):
            raise RuntimeError(f"{library} cannot be preloaded: it must exist, and have no space or colon in its path")
        voters = ", ".join(f'"{node}@{host}:{self.CONTROLLER_PORT}"' for node, host in self.hosts.items())
        for node, host in self.hosts.items():
            file = self.directory / f"node-{node}.toml"
            file.write_text(f"""broker_id = {node}
controller_quorum_voters = [{voters}]

[[listeners]]
name = "PLAINTEXT"
protocol = "Plaintext"
bind_addr = "{host}:{self.port}"
advertised = "{host}:{self.port}"
""")
            identity = ["--log-dir", str(self.directory / f"node-{node}"), "--cluster-id", self.CLUSTER_ID]
            formatting = Server([self.formatter, *identity, "--node-id", str(node)], self.directory / f"format-{node}.txt")
            if formatting.process.wait(60):
                formatting.check()
            environment = ["env", f"LD_PRELOAD={library}", f"LOOPBACK_ADDRESS={host}", "RUST_LOG=warn"]
            self.servers.append(Server([*environment, self.broker, "--config-file", file, *identity, "--broker-id", str(node),
                                        "--metrics-listen-addr", "none"], self.directory / f"node-{node}.txt"))


class Nats(System):
    """NATS with JetStream. `sync`: it syncs every write, instead of all files every two minutes."""

    def __init__(self, directory: Path, port: int, sync: bool = False) -> None:
        super().__init__(directory, port)
        self.sync = sync

    def start(self) -> None:
        routes = ", ".join(f'"nats://127.0.0.1:{self.port + 10 + node}"' for node in NODES)
        for node in NODES:
            file = self.directory / f"node-{node}.conf"
            file.write_text(f"""server_name: node-{node}
listen: "127.0.0.1:{self.port + node}"
jetstream {{ store_dir: "{self.directory}/node-{node}"{', sync_interval: always' if self.sync else ''} }}
cluster {{ name: compare, listen: "127.0.0.1:{self.port + 10 + node}", routes: [{routes}] }}
""")
            self.servers.append(Server([home("nats") / "bin/nats-server", "-c", file], self.directory / f"node-{node}.txt"))


def program_version(program: Path) -> str:
    """The answer to `--version`, without the program's name."""
    told = subprocess.run([program, "--version"], capture_output=True, text=True, check=True, timeout=10).stdout.split()
    return " ".join(told[1:])
