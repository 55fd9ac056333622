"""Clients of the three protocols at one place of a network: kcat, the command line and curl."""
import json
import subprocess
import uuid
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ..check import require
from ..namespaces import Host
from ..script import environment
from .runtime import SOON, Names

PROTOCOLS = ("kafka", "grpc", "http")
# With three nodes, each leads one, so that clients need all advertised addresses.
PARTITIONS = 3


@dataclass
class Clients:
    """`ports` are those of `server` for Kafka, gRPC and HTTP. `ca` turns TLS on, and `password` is the file with that of `admin`."""

    program: Path
    host: Host
    names: Names
    server: str
    ports: tuple[int, int, int]
    ca: Path | None = None
    password: Path | None = None

    def address(self, protocol: str) -> str:
        return f"{self.server}:{self.ports[PROTOCOLS.index(protocol)]}"

    def command(self, *words: str | Path) -> list[str]:
        """Runs `words` on the host, with its names."""
        return self.host.command("bwrap", "--die-with-parent", "--dev-bind", "/", "/", "--ro-bind", self.names.path, "/etc/hosts", *words)

    def run(self, *words: str | Path, stdin: str = "") -> str:
        done = subprocess.run(self.command(*words), input=stdin, env=environment(), capture_output=True, text=True, timeout=SOON)
        if done.returncode:
            raise RuntimeError(f"{self.host.name}: a client ended with {done.returncode}: {done.stderr[-1500:]}{done.stdout[-500:]}")
        return done.stdout

    def cli(self, *words: str, stdin: str = "") -> str:
        settings = [f"STRANDLINE_CA_FILE={self.ca}"] if self.ca else []
        if self.password:
            settings += ["STRANDLINE_USER=admin", f"STRANDLINE_PASSWORD_FILE={self.password}"]
        return self.run("env", *settings, self.program, "--bootstrap", self.address("grpc"), "--timeout", "60s", *words, stdin=stdin)

    def status(self) -> Any:
        return json.loads(self.cli("cluster", "status", "--json"))

    def kcat(self, *words: str, stdin: str = "") -> str:
        settings = ["message.timeout.ms=60000", "security.protocol=" + ("SASL_" if self.password else "") + ("SSL" if self.ca else "PLAINTEXT")]
        if self.ca:
            settings += [f"ssl.ca.location={self.ca}", "ssl.endpoint.identification.algorithm=https"]
        if self.password:
            settings += ["sasl.mechanism=PLAIN", "sasl.username=admin", f"sasl.password={self.password.read_text().strip()}"]
        return self.run("kcat", "-b", self.address("kafka"), *(f"-X{setting}" for setting in settings), *words, stdin=stdin)

    def curl(self, path: str, *words: str) -> Any:
        settings: list[str | Path] = ["--cacert", self.ca] if self.ca else []
        if self.password:
            settings += ["--user", f"admin:{self.password.read_text().strip()}"]
        url = f"http{'s' if self.ca else ''}://{self.address('http')}{path}"
        return json.loads(self.run("curl", "--silent", "--show-error", "--fail-with-body", "--noproxy", "*", *settings, *words, url))

    def write(self, protocol: str, topic: str, partition: int, value: str) -> None:
        # HTTP stores values as JSON.
        line = json.dumps(value) + "\n"
        if protocol == "kafka":
            # Without -E, kcat gives up if its first connection leads to a node that stops.
            self.kcat("-P", "-E", "-t", topic, "-p", str(partition), "-Xenable.idempotence=true", stdin=line)
        elif protocol == "grpc":
            self.cli("produce", topic, "--partition", str(partition), stdin=line)
        else:
            self.curl(f"/v1/topics/{topic}/records", "--data", json.dumps({"partition": partition, "value": value}))

    def read(self, protocol: str, topic: str) -> list[str]:
        """All values of a topic, sorted. The Kafka client reads in a group, so it must also reach the coordinator."""
        if protocol == "kafka":
            lines = self.kcat("-G", str(uuid.uuid4()), "-Xauto.offset.reset=earliest", "-e", "-q", topic).split()
        elif protocol == "grpc":
            lines = self.cli("consume", topic, "--from", "earliest", "--exit-at-end", "--format", "%v").split()
        else:
            pages = [self.curl(f"/v1/topics/{topic}/records?partition={partition}") for partition in range(PARTITIONS)]
            return sorted(record["value"] for page in pages for record in page["events"])
        return sorted(map(json.loads, lines))

    def require_refusal(self, topic: str) -> None:
        """No protocol shows the topic to these clients."""
        attempts = {"kafka": lambda: self.kcat("-L", "-t", topic), "grpc": lambda: self.cli("topic", "describe", topic),
                    "http": lambda: self.curl(f"/v1/topics/{topic}")}
        for protocol, attempt in attempts.items():
            try:
                attempt()
            except RuntimeError:
                continue
            require(False, f"{self.host.name} is not refused over {protocol}")


def exchange(topic: str, *places: Clients, protocols: Sequence[str] = PROTOCOLS) -> list[str]:
    """All clients write to each partition of a new topic at once, and each must read the records of all. Returns the values."""
    places[0].cli("topic", "create", topic, "--partitions", str(PARTITIONS))
    clients = [(place, protocol) for place in places for protocol in protocols]

    def write(client: tuple[Clients, str]) -> list[str]:
        place, protocol = client
        values = [f"{place.host.name}-{protocol}-{partition}" for partition in range(PARTITIONS)]
        for partition, value in enumerate(values):
            place.write(protocol, topic, partition, value)
        return values

    with ThreadPoolExecutor(len(clients)) as pool:
        written = sorted(value for values in pool.map(write, clients) for value in values)
        for (place, protocol), found in zip(clients, pool.map(lambda client: client[0].read(client[1], topic), clients), strict=True):
            require(found == written, f"{place.host.name} read {found} over {protocol}, expected {written}")
    return written
