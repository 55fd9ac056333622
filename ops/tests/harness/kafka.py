"""A cluster of Apache Kafka in one of several versions, with the tools of that version.

    with Kafka("2.8.2", directory, port=20092, brokers=3, security=Security(tls=True, mechanism="SCRAM-SHA-512")) as old:
        old.create("orders", partitions=6, configs={"cleanup.policy": "compact"})
        old.tool("consumer-groups", "--list")
        old.kill(2)
        old.start(2)

Every broker has two listeners on the loopback interface. Clients use `bootstrap`, which has the chosen security. Brokers and tools use
`internal`, which is plain and whose anonymous user is a super user. Versions before 3 get one ZooKeeper server; in the others each
broker is a controller too.
"""
import base64
import functools
import os
import struct
import subprocess
import sys
import zipfile
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self, TextIO

from . import wire
from .certificates import Certificates
from .clients import JAVA, Ecosystem, home
from .cluster import wait
from .server import Server

VERSIONS = ("2.0.1", "2.8.2", "3.9.1", "4.4.0")
NEWEST = VERSIONS[-1]
MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER")
# The number of ports that a cluster uses, beginning with its `port`.
PORTS = 10
# The class of each script kafka-NAME.sh. Its package depends on the version.
TOOLS = {
    "acls": "AclCommand", "configs": "ConfigCommand", "console-consumer": "ConsoleConsumer", "console-producer": "ConsoleProducer",
    "consumer-groups": "ConsumerGroupCommand", "delete-records": "DeleteRecordsCommand", "dump-log": "DumpLogSegments",
    "get-offsets": "GetOffsetShell", "producer-perf-test": "ProducerPerformance", "storage": "StorageTool", "topics": "TopicCommand",
    "transactions": "TransactionsCommand", "verifiable-consumer": "VerifiableConsumer", "verifiable-producer": "VerifiableProducer",
    "console-share-consumer": "ConsoleShareConsumer", "share-consumer-perf-test": "ShareConsumerPerformance", "share-groups": "ShareGroupCommand",
    "zookeeper-shell": "ZooKeeperMain",
}
JVM = ("java", "-XX:-UsePerfData", "-Djava.net.preferIPv4Stack=true", "-Dorg.slf4j.simpleLogger.showDateTime=true")
# A JVM that starts fast and stays small. Without the optimizing compiler, it encrypts only about 30 MB/s.
LIGHT = ("-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
# As in Kafka's start scripts.
FULL = ("-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35",
        "-XX:+ExplicitGCInvokesConcurrent")
START_SECONDS = 300


@dataclass
class Security:
    """The login on the clients' listener. The default is none."""
    tls: bool = False
    # The clients' SASL mechanism; the brokers then accept all of MECHANISMS. Tokens of OAUTHBEARER are unsigned.
    mechanism: str | None = None
    # Whether clients must show a certificate. Without SASL, the user is then "CN=mover".
    certificate: bool = False
    # Whether access rules count. A user without rules then has no rights.
    authorizer: bool = False
    # Passwords by user. The first one is the default user, and the owner of the client's certificate.
    users: dict[str, str] = field(default_factory=lambda: {"mover": "mover-secret", "app": "app-secret"})
    super_users: Sequence[str] = ("mover",)

    @property
    def user(self) -> str:
        return next(iter(self.users))

    @property
    def protocol(self) -> str:
        return ("SASL_" if self.mechanism else "") + ("SSL" if self.tls or self.certificate else "PLAINTEXT")


def install(version: str, log: TextIO = sys.stderr) -> Path:
    """Fetches a version from Maven Central, unless the cache has it. Returns the directory of its jars."""
    if version not in VERSIONS:
        raise ValueError(f"no Kafka {version}; there are {', '.join(VERSIONS)}")
    name = f"kafka/{version}"
    Ecosystem("kafka", [["rm", "-rf", "target"], [*JAVA.steps[0], "-P", version]], name).install(log)
    return home(name) / "target/jars"


@functools.cache
def tool_class(jars: Path, name: str) -> str:
    """The full name of a tool's class in these jars."""
    for jar in sorted([*jars.glob("kafka-tools-*.jar"), *jars.glob("kafka_*.jar"), *jars.glob("zookeeper-3*.jar")]):
        with zipfile.ZipFile(jar) as archive:
            for entry in archive.namelist():
                if entry.endswith(f"/{TOOLS[name]}.class"):
                    return entry.removesuffix(".class").replace("/", ".")
    raise ValueError(f"{jars} has no kafka-{name}")


def light(heap: str) -> tuple[str, ...]:
    return (*LIGHT, f"-Xmx{heap}")


def write_properties(file: Path, settings: Mapping[str, object]) -> Path:
    file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return file


def jaas(mechanism: str, options: Mapping[str, str]) -> str:
    """A value of sasl.jaas.config."""
    module = {"PLAIN": "plain.Plain", "OAUTHBEARER": "oauthbearer.OAuthBearer"}.get(mechanism, "scram.Scram")
    words = "".join(f' {key}="{value}"' for key, value in options.items())
    return f"org.apache.kafka.common.security.{module}LoginModule required{words};"


class Kafka:
    """Runs while the context is entered. Its directory stays, with the servers' logs. Brokers are numbered from 1."""

    def __init__(self, version: str, directory: str | Path, port: int = 20092, brokers: int = 1, security: Security | None = None,
                 settings: Mapping[str, object] | None = None, full_speed: bool = False, defaults: bool = False) -> None:
        """`settings` add to the brokers' configuration, or replace it. Brokers with `full_speed` start slower, and suit measurements.
        With `defaults` they keep Kafka's own settings, for comparisons; otherwise they are tuned for short tests."""
        if not 1 <= brokers <= 3:
            raise ValueError(f"a cluster has one to three brokers, not {brokers}")
        self.version, self.directory, self.port = version, Path(directory).absolute(), port
        self._options = FULL if full_speed else light("384m")
        self.release = tuple(int(number) for number in version.split(".")[:2])
        self.security, self.settings, self.defaults = security or Security(), dict(settings or {}), defaults
        self.nodes = list(range(1, brokers + 1))
        self.bootstrap = ",".join(f"127.0.0.1:{self._port(0, node)}" for node in self.nodes)
        self.internal = ",".join(f"127.0.0.1:{self._port(1, node)}" for node in self.nodes)
        self.zookeeper = f"127.0.0.1:{port + PORTS - 1}" if self.release < (3, 0) else None
        self.certificates: Certificates | None = None
        self._servers: dict[str, Server] = {}
        # A server ends with the thread that started it, so this thread starts them all.
        self._parent = ThreadPoolExecutor(1)

    def _port(self, listener: int, node: int) -> int:
        return self.port + 3 * listener + node - 1

    # -- starting and stopping

    def __enter__(self) -> Self:
        self.jars = install(self.version)
        self.directory.mkdir(parents=True)
        try:
            self._create_cluster()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for server in self._servers.values():
            server.stop()
        self._parent.shutdown()

    def _create_cluster(self) -> None:
        if self.security.protocol.endswith("SSL"):
            self.certificates = Certificates(self.directory / "certificates", self.security.user)
        files = [write_properties(self._file(node), self._broker_settings(node)) for node in self.nodes]
        if self.zookeeper:
            settings = {"dataDir": self.directory / "zookeeper", "clientPortAddress": "127.0.0.1", "clientPort": self.port + PORTS - 1,
                        "admin.enableServer": "false", "forceSync": "no", "tickTime": 1000}
            file = write_properties(self.directory / "zookeeper.properties", settings)
            self._launch("zookeeper", light("128m"), "org.apache.zookeeper.server.ZooKeeperServerMain", file)
        else:
            # Its first character must not be a dash.
            cluster = base64.urlsafe_b64encode(b"\x10" + os.urandom(15)).decode().rstrip("=")
            for file in files:
                self.tool("storage", "format", "-t", cluster, "-c", str(file))
        self.start(*self.nodes)
        if (self.security.mechanism or "").startswith("SCRAM"):
            for user, password in self.security.users.items():
                self.add_scram_user(user, password)

    def _file(self, node: int) -> Path:
        return self.directory / f"broker-{node}.properties"

    def _broker_settings(self, node: int) -> dict[str, object]:
        replicas, security = len(self.nodes), self.security
        listeners = f"CLIENT://127.0.0.1:{self._port(0, node)},INTERNAL://127.0.0.1:{self._port(1, node)}"
        settings: dict[str, object] = {
            "listeners": listeners, "advertised.listeners": listeners, "inter.broker.listener.name": "INTERNAL",
            "listener.security.protocol.map": f"CLIENT:{security.protocol},INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "log.dirs": self.data(node), "auto.create.topics.enable": "false",
        }
        settings |= {} if self.defaults else {
            "default.replication.factor": replicas,
            "offsets.topic.replication.factor": replicas, "offsets.topic.num.partitions": 3, "group.initial.rebalance.delay.ms": 0,
            "transaction.state.log.replication.factor": replicas, "transaction.state.log.num.partitions": 3,
            "transaction.state.log.min.isr": min(replicas, 2), "min.insync.replicas": min(replicas, 2),
            "log.cleaner.dedupe.buffer.size": 8 << 20, "log.cleaner.backoff.ms": 1000, "log.retention.check.interval.ms": 2000,
            "log.index.size.max.bytes": 1 << 20, "num.network.threads": 2, "num.io.threads": 4,
        }
        if self.zookeeper:
            settings |= {"broker.id": node, "zookeeper.connect": self.zookeeper, "zookeeper.session.timeout.ms": 9000,
                         "zookeeper.connection.timeout.ms": 120_000}
        else:
            settings |= {"node.id": node, "process.roles": "broker,controller", "controller.listener.names": "CONTROLLER",
                         "listeners": f"{listeners},CONTROLLER://127.0.0.1:{self._port(2, node)}",
                         "controller.quorum.voters": ",".join(f"{each}@127.0.0.1:{self._port(2, each)}" for each in self.nodes),
                         "initial.broker.registration.timeout.ms": START_SECONDS * 1000}
        if self.certificates:
            settings |= self.certificates.java("broker")
        if security.certificate:
            settings |= {"ssl.client.auth": "required", "listener.name.client.ssl.client.auth": "required"}
        if security.mechanism:
            options = {"PLAIN": {f"user_{user}": password for user, password in security.users.items()},
                       "OAUTHBEARER": {"unsecuredLoginStringClaim_sub": "broker"}}
            settings["listener.name.client.sasl.enabled.mechanisms"] = ",".join(MECHANISMS)
            # Old brokers read only this key when they load SCRAM users.
            settings["sasl.enabled.mechanisms"] = ",".join(MECHANISMS)
            for mechanism in MECHANISMS:
                settings[f"listener.name.client.{mechanism.lower()}.sasl.jaas.config"] = jaas(mechanism, options.get(mechanism, {}))
        if security.authorizer:
            names = ["ANONYMOUS", *security.super_users, *(f"CN={user}" for user in security.super_users)]
            settings |= {"super.users": ";".join(f"User:{name}" for name in names), "authorizer.class.name": self._authorizer()}
        return settings | self.settings

    def _authorizer(self) -> str:
        if not self.zookeeper:
            return "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
        return "kafka.security.auth.SimpleAclAuthorizer" if self.release < (2, 4) else "kafka.security.authorizer.AclAuthorizer"

    def _java(self, options: Sequence[str], level: str, main: str) -> list[str]:
        return [*JVM, *options, f"-Dorg.slf4j.simpleLogger.defaultLogLevel={level}", "-cp", f"{self.jars}/*", main]

    def _launch(self, name: str, options: Sequence[str], main: str, file: Path) -> None:
        log = self.directory / f"{name}.{len(list(self.directory.glob(f'{name}.*.txt'))) + 1}.txt"
        self._servers[name] = self._parent.submit(Server, [*self._java(options, "warn", main), file], log).result()

    def start(self, *nodes: int) -> None:
        """Starts brokers that are down, and waits until each of them lists all that run.

        Without ZooKeeper, a majority must run afterwards.
        """
        for node in nodes:
            assert node not in self.running(), f"broker {node} runs"
            self._launch(f"broker-{node}", self._options, "kafka.Kafka", self._file(node))
        wait(f"brokers {nodes} of Kafka {self.version}", lambda: all(map(self._is_ready, nodes)), START_SECONDS, every=0.3)

    def _is_ready(self, node: int) -> bool:
        server = self._servers[f"broker-{node}"]
        # ZooKeeper refuses a broker until the session of its killed predecessor has expired.
        if server.process.poll() is not None and "NodeExists" in server.log.read_text():
            self._launch(f"broker-{node}", self._options, "kafka.Kafka", self._file(node))
            return False
        server.check()
        return set(self.running()) <= set(self._listed_by(node))

    def _listed_by(self, node: int) -> list[int]:
        """The brokers in this one's answer to Metadata; none if it does not answer."""
        try:
            connection = wire.Connection("127.0.0.1", self._port(1, node), timeout=5)
            try:
                answer = connection.call(3, 1, struct.pack(">i", 0))
            finally:
                connection.close()
        except (OSError, wire.Refused):
            return []
        brokers = [(answer.take("i"), answer.text(), answer.take("i"), answer.text()) for _ in range(answer.take("i"))]
        return [broker[0] for broker in brokers]

    def running(self) -> list[int]:
        servers = {node: self._servers.get(f"broker-{node}") for node in self.nodes}
        return [node for node, server in servers.items() if server and server.process.poll() is None]

    def pid(self, node: int) -> int:
        server = self._servers[f"broker-{node}"]
        server.check()
        return server.pid

    def kill(self, *nodes: int) -> None:
        """Sends SIGKILL to brokers. The others notice it after about 9 s."""
        for node in nodes:
            self._servers[f"broker-{node}"].stop()

    def stop(self, node: int) -> None:
        """Shuts a broker down in an orderly way: it hands its partitions over first."""
        process = self._servers[f"broker-{node}"].process
        process.terminate()
        process.wait(START_SECONDS)

    def data(self, node: int) -> Path:
        """The broker's log directory, with a directory TOPIC-PARTITION for each replica."""
        return self.directory / f"data-{node}"

    # -- clients

    def java_settings(self, user: str | None = None, mechanism: str | None = None) -> dict[str, str]:
        """The settings with which a Java client logs in at `bootstrap`."""
        security = self.security
        user, mechanism = user or security.user, mechanism or security.mechanism
        settings = {"bootstrap.servers": self.bootstrap, "security.protocol": security.protocol}
        if self.certificates:
            settings |= self.certificates.java("client" if security.certificate else None)
        if mechanism:
            unsigned = mechanism == "OAUTHBEARER"
            options = {"unsecuredLoginStringClaim_sub": user} if unsigned else {"username": user, "password": security.users[user]}
            settings |= {"sasl.mechanism": mechanism, "sasl.jaas.config": jaas(mechanism, options)}
        return settings

    def librdkafka_settings(self, user: str | None = None, mechanism: str | None = None) -> dict[str, str]:
        """The same for librdkafka, with PEM files."""
        security = self.security
        user, mechanism = user or security.user, mechanism or security.mechanism
        settings = {"bootstrap.servers": self.bootstrap, "security.protocol": security.protocol}
        if self.certificates:
            settings |= self.certificates.librdkafka("client" if security.certificate else None)
        if mechanism == "OAUTHBEARER":
            settings |= {"enable.sasl.oauthbearer.unsecure.jwt": "true", "sasl.oauthbearer.config": f"principal={user}"}
        elif mechanism:
            settings |= {"sasl.username": user, "sasl.password": security.users[user]}
        return settings | ({"sasl.mechanism": mechanism} if mechanism else {})

    def login(self, user: str | None = None) -> dict[str, str] | None:
        """The credentials for a driver of `clients`, which can use SASL only together with TLS; None without that."""
        if not (self.certificates and self.security.mechanism):
            return None
        user = user or self.security.user
        return {"mechanism": self.security.mechanism, "user": user, "password": self.security.users[user],
                "ca": str(self.certificates.directory / "ca.pem")}

    # -- tools

    def command(self, name: str, *words: str, to: str | None = None) -> list[str]:
        """The command line of kafka-NAME.sh, with the address of this cluster or with the bootstrap servers `to`."""
        address = self._address(name, to)
        first = name in ("transactions", "zookeeper-shell")
        return [*self._java(light("256m"), "error", tool_class(self.jars, name)), *([*address, *words] if first else [*words, *address])]

    def _address(self, name: str, to: str | None) -> list[str]:
        servers, is_oldest = to or self.internal, self.release < (2, 2)
        if name in ("storage", "dump-log"):
            return []
        if name == "producer-perf-test":
            return ["--producer-props", f"bootstrap.servers={servers}"]
        if name == "zookeeper-shell" or (is_oldest and name in ("topics", "configs", "acls")):
            if to or not self.zookeeper:
                raise ValueError(f"{name} of Kafka {self.version} needs ZooKeeper")
            flags = {"zookeeper-shell": ["-server", self.zookeeper], "acls": ["--authorizer-properties", f"zookeeper.connect={self.zookeeper}"]}
            return flags.get(name, ["--zookeeper", self.zookeeper])
        lists_brokers = (name == "get-offsets" and self.zookeeper) or (is_oldest and name.endswith(("-producer", "verifiable-consumer")))
        return ["--broker-list" if lists_brokers else "--bootstrap-server", servers]

    def tool(self, name: str, *words: str, to: str | None = None, stdin: str = "", seconds: float = 180) -> str:
        """Runs `command` and returns its output."""
        done = subprocess.run(self.command(name, *words, to=to), input=stdin, capture_output=True, text=True, timeout=seconds)
        if done.returncode:
            raise RuntimeError(f"kafka-{name} {' '.join(words)}: {(done.stdout + done.stderr).strip()[-2000:]}")
        return done.stdout

    def create(self, topic: str, partitions: int = 1, replicas: int | None = None, configs: Mapping[str, object] | None = None) -> None:
        """Creates a topic, by default with a replica on every broker, and waits for its leaders."""
        settings = [word for key, value in (configs or {}).items() for word in ("--config", f"{key}={value}")]
        self.tool("topics", "--create", "--topic", topic, "--partitions", str(partitions),
                  "--replication-factor", str(replicas or len(self.nodes)), *settings)
        for partition in range(partitions):
            self.leader(topic, partition)

    def leader(self, topic: str, partition: int = 0) -> int:
        """The broker that leads a partition, as soon as one that runs does."""
        def find() -> int | None:
            try:
                port = wire.Cluster(self.internal).leaders(topic)[partition][1]
            except (KeyError, wire.Refused):
                return None
            return next((node for node in self.running() if self._port(1, node) == port), None)
        return wait(f"a leader of {topic}-{partition}", find, 120, every=0.2)

    def add_scram_user(self, user: str, password: str) -> None:
        """Gives a user keys for both SCRAM mechanisms."""
        # Newer brokers refuse two changes of one user in a request.
        for bits in (256, 512):
            self.tool("configs", "--alter", "--entity-type", "users", "--entity-name", user,
                      "--add-config", f"SCRAM-SHA-{bits}=[password={password}]")
