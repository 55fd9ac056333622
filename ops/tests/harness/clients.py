"""The clients of the matrix: their packages, their installation and the commands that start their drivers.

The ecosystems' own tools install them by name and pinned version (the manifests in `clients/`) into a cache directory outside
the tree. An installation made from the same files is reused.
"""
import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import TextIO

from .cluster import Cluster
from .driver import Driver

SOURCES = Path(__file__).resolve().parent.parent / "clients"
# The interpreter of this script, without its virtual environment. `python3` may be another one in the cache, where
# `.python-version` does not apply.
INTERPRETER = os.path.realpath(sys.executable)


def cache() -> Path:
    chosen = os.environ.get("STRANDLINE_COMPAT_CACHE")
    return Path(chosen) if chosen else Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "strandline-compat"


def home(ecosystem: str) -> Path:
    return cache() / ecosystem


@dataclass
class Ecosystem:
    """Copies `folder` of `sources` to the cache and runs `steps` there, when one of its files or their Python has changed."""
    folder: str
    steps: list[list[str]] = field(default_factory=list)
    # The directory in the cache, if one folder has several installations.
    name: str | None = None
    sources: Path = SOURCES

    def install(self, log: TextIO) -> None:
        target = home(self.name or self.folder)
        target.mkdir(parents=True, exist_ok=True)
        # Another script may be installing the same.
        with open(target / ".lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            self._install(target, log)

    def _install(self, target: Path, log: TextIO) -> None:
        source = self.sources / self.folder
        digest = hashlib.sha256(repr(self.steps).encode())
        if any(INTERPRETER in step for step in self.steps):
            digest.update(sys.version.encode())
        for path in sorted(p for p in source.rglob("*") if p.is_file() and "__pycache__" not in p.parts):
            digest.update(str(path.relative_to(source)).encode() + b"\0" + path.read_bytes())
        stamp = target / ".installed"
        if stamp.exists() and stamp.read_text() == digest.hexdigest():
            return
        stamp.unlink(missing_ok=True)
        shutil.copytree(source, target, dirs_exist_ok=True, ignore=shutil.ignore_patterns("__pycache__"))
        for step in self.steps:
            print("$", *step, file=log, flush=True)
            subprocess.run(step, cwd=target, stdout=log, stderr=subprocess.STDOUT, check=True, timeout=900)
        stamp.write_text(digest.hexdigest())


PYTHON = Ecosystem("python", [
    [INTERPRETER, "-m", "venv", "--clear", "venv"],
    ["venv/bin/pip", "install", "--quiet", "--disable-pip-version-check", "-r", "requirements.txt"],
])
JAVASCRIPT = Ecosystem("javascript", [["npm", "ci", "--no-audit", "--no-fund", "--loglevel", "error"]])
# Without `clean`, the jars of earlier versions would stay on the class path.
JAVA = Ecosystem("java", [["mvn", "--batch-mode", "--quiet", "clean", "package"]])
GO = Ecosystem("go", [["go", "build", "-o", "bin/", "./..."]])
RUST = Ecosystem("rust", [["cargo", "build", "--release", "--locked", "--target-dir", "target"]])
KCAT = Ecosystem("kcat", [["./install"]])
APPLICATIONS = Ecosystem("applications", JAVA.steps)
DEBEZIUM = Ecosystem("debezium", JAVA.steps)
KAFKA_PYTHON_TESTS = Ecosystem("kafka-python-tests", [*PYTHON.steps, ["./install"]])


@dataclass
class Client:
    name: str
    ecosystems: list[Ecosystem]
    command: list[str]
    quick: bool = True
    # The reason why it takes no part in the steps with transactions.
    no_transactions: str | None = None

    def install(self, log: TextIO) -> None:
        for ecosystem in self.ecosystems:
            ecosystem.install(log)

    def start(self, bootstrap: str, log: Path, login: dict[str, str] | None = None) -> Driver:
        return Driver(self.command, home(self.ecosystems[-1].folder), bootstrap, log, login)

    def connect(self, cluster: Cluster, log: Path, login: dict[str, str] | None = None) -> Driver:
        """Starts a driver for the cluster's listener of this client's protocol."""
        return self.start(cluster.bootstrap, log, login)


class Sdk(Client):
    """Speaks gRPC. Its driver is built with the program under test, and is next to it."""

    def connect(self, cluster: Cluster, log: Path, login: dict[str, str] | None = None) -> Driver:
        driver = Path(cluster.binary).with_name(self.command[0])
        if not driver.exists():
            raise RuntimeError(f"{driver} is missing: build with `--workspace --bins`")
        return Driver([str(driver)], log.parent, cluster.addresses("grpc"), log, login)


PYTHON3 = str(home("python") / "venv/bin/python")
NODE = "node"
CLASSPATH = f"{home('java')}/target/classes:{home('java')}/target/jars/*"

SDK = Sdk("strandline-client", [], ["strandline-sdk-driver"])
CLIENTS = [
    SDK,
    Client("kcat", [KCAT], [INTERPRETER, str(SOURCES / "python/kcat.py")], no_transactions="one transaction a process"),
    Client("confluent-kafka-python", [PYTHON], [PYTHON3, "confluent.py"]),
    Client("kafka-python", [PYTHON], [PYTHON3, "kafka_python.py"]),
    Client("aiokafka", [PYTHON], [PYTHON3, "aio.py"]),
    # Builds librdkafka from source, which takes too long for CI.
    Client("rdkafka", [RUST], ["target/release/strandline-compat-rdkafka"], quick=False),
    Client("kafkajs", [JAVASCRIPT], [NODE, "kafkajs.mjs"]),
    Client("nestjs", [JAVASCRIPT], [NODE, "nest.mjs"], no_transactions="as kafkajs"),
    Client("platformatic-kafka", [JAVASCRIPT], [NODE, "platformatic.mjs"]),
    Client("kafka-clients", [JAVA], ["java", "-Xmx512m", "-cp", CLASSPATH, "strandline.compat.Main"]),
    Client("java-tools", [JAVA], [INTERPRETER, str(SOURCES / "python/java_tools.py"), CLASSPATH], no_transactions="see `transactions`"),
    Client("franz-go", [GO], ["bin/franz"]),
    Client("sarama", [GO], ["bin/sarama"]),
    Client("kafka-go", [GO], ["bin/kafkago"], no_transactions="no transactional producer"),
]
BY_NAME = {client.name: client for client in CLIENTS}
