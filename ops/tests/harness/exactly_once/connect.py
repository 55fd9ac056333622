"""Kafka Connect with exactly-once sources: a file, Debezium and MirrorMaker 2."""
import json
import os
import shutil
import signal
import subprocess
import tempfile
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from .. import check
from ..clients import home
from ..cluster import Cluster, wait
from ..history import History, contents, same
from .bed import NODES, PATIENCE, Bed, Feed, Repeater, java

TEXT = "org.apache.kafka.connect.storage.StringConverter"
JSON = "org.apache.kafka.connect.json.JsonConverter"


def properties(file: Path, settings: Mapping[str, object]) -> Path:
    file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return file


class Worker:
    """A worker in distributed mode with one connector, which must write exactly once."""

    def __init__(self, bed: Bed, name: str, connector: dict[str, str], plugins: Path | None = None) -> None:
        address = f"http://127.0.0.1:{bed.port(0)}"
        self.url = f"{address}/connectors/{name}"
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        file = properties(bed.directory / "worker.properties", {
            "bootstrap.servers": bed.cluster.bootstrap, "group.id": name, "listeners": address,
            "exactly.once.source.support": "enabled", "key.converter": TEXT, "value.converter": TEXT,
            "plugin.discovery": "service_load", **({"plugin.path": plugins} if plugins else {}),
            # A worker that was killed gets its tasks back at once.
            "scheduled.rebalance.max.delay.ms": 0,
            **{f"{kind}.storage.topic": f"{name}-{kind}" for kind in ("config", "offset", "status")},
            **{f"{kind}.storage.replication.factor": -1 for kind in ("config", "offset", "status")}})
        self.program = bed.program("worker", lambda: java("applications", "org.apache.kafka.connect.cli.ConnectDistributed", file))

        def created() -> Any:
            self.program.check()
            return self.ask("config", {**connector, "exactly.once.support": "required"})
        wait("the worker to take the connector", created, PATIENCE, every=1)

    def ask(self, path: str, body: object = None) -> Any:
        """The answer of the REST interface; None while the worker starts or rebalances."""
        request = urllib.request.Request(f"{self.url}/{path}", json.dumps(body).encode() if body else None,
                                         {"Content-Type": "application/json"}, method="PUT" if body else "GET")
        try:
            with self.opener.open(request, timeout=30) as answer:
                return json.load(answer)
        except urllib.error.HTTPError as error:
            check.require(error.code != 400, f"the worker refuses the connector: {error.read().decode()}")
        except OSError:
            pass
        return None

    def check(self) -> None:
        status = self.ask("status")
        for each in [status["connector"], *status["tasks"]] if status else []:
            check.require(each["state"] != "FAILED", f"the connector failed: {each.get('trace', '')[:500]}")


def over_restarts(bed: Bed, output: History, watch: Callable[[], None], *clusters: Cluster) -> None:
    """Kills each node in turn, so also each leader and coordinator. The output must grow before and after each."""
    bed.advance(output, watch)
    for cluster in clusters:
        for node in NODES:
            bed.restart_nodes([node], cluster)
            bed.advance(output, watch)


def transactional(output: History) -> list[check.Row]:
    """The committed records, of which a connector without transactions would have no markers."""
    rows = output.settle()
    check.require(output.markers, f"{output.topic} has no markers")
    return rows


def file_source(bed: Bed) -> str:
    """Every line of a growing file is in the topic once, in order, although the worker is killed too."""
    topic, file = "connect-lines", bed.directory / "lines.txt"
    bed.topics(topic, partitions=1)
    file.touch()

    def append(number: int) -> None:
        with open(file, "a") as out:
            out.writelines(f"line-{number}-{each}\n" for each in range(20))
    writer = Repeater(bed, append)
    # After a full batch, the connector leaves the rest of its buffer unsent until the file grows. So no batch may fill.
    connector = {"connector.class": "FileStreamSource", "file": str(file), "topic": topic, "batch.size": "1000000"}
    worker = Worker(bed, "connect", connector)
    output = History(bed.cluster, topic)
    over_restarts(bed, output, worker.check, bed.cluster)
    bed.restart_program(worker.program)
    bed.advance(output, worker.check)
    writer.stop()
    lines = file.read_text().splitlines()
    bed.reach(output, len(lines), worker.check)
    same((value for _, _, _, value in transactional(output)), lines, topic)
    return bed.summary(f"{len(lines)} lines, each once")


class Postgres:
    """A new PostgreSQL on the loopback interface. It refuses to run as root, and so has a directory of its own."""

    def __init__(self, bed: Bed) -> None:
        installed = [*map(Path, filter(None, [shutil.which("initdb")])), *sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))]
        check.require(installed, "PostgreSQL is not installed: apt-get install postgresql")
        self.programs, self.port = installed[0].resolve().parent, bed.port(1)
        directory = bed.stack.enter_context(tempfile.TemporaryDirectory(prefix="strandline-postgres-"))
        user = []
        if os.geteuid() == 0:
            shutil.chown(directory, "postgres")
            user = ["setpriv", "--reuid", "postgres", "--regid", "postgres", "--clear-groups", "--pdeathsig", "QUIT"]
        bed.run("initdb", [*user, self.programs / "initdb", "--no-sync", "--auth", "trust", "--username", "postgres", directory],
                PATIENCE, cwd=Path(directory))
        server = bed.program("postgres", lambda: [*user, self.programs / "postgres", "-D", directory, "-h", "127.0.0.1",
                                                  "-p", str(self.port), "-k", directory, "-c", "wal_level=logical"])
        # With SIGQUIT it takes its children along.
        bed.stack.callback(server.process.wait, 30)
        bed.stack.callback(server.process.send_signal, signal.SIGQUIT)
        wait("PostgreSQL", lambda: "ready to accept connections" in server.log.read_text(), 60)

    def sql(self, statements: str) -> None:
        subprocess.run([self.programs / "psql", "-qX", "-h", "127.0.0.1", "-p", str(self.port), "-U", "postgres", "-c", statements],
                       check=True, timeout=60)


def debezium(bed: Bed) -> str:
    """The topic has a table's snapshot, and then each insert and update once, in order."""
    topic = "debezium.public.orders"
    bed.topics(topic, partitions=1)
    database = Postgres(bed)
    database.sql("CREATE TABLE orders (id int PRIMARY KEY, version int); INSERT INTO orders SELECT generate_series(0, 999), 0")
    expected = [("r", row, 0) for row in range(1000)]
    worker = Worker(bed, "debezium", {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector", "plugin.name": "pgoutput", "topic.prefix": "debezium",
        "database.hostname": "127.0.0.1", "database.port": str(database.port), "database.user": "postgres",
        "database.dbname": "postgres", "value.converter": JSON, "value.converter.schemas.enable": "false",
    }, home("debezium") / "target/plugins")
    output = History(bed.cluster, topic)
    bed.reach(output, len(expected), worker.check)

    def change(number: int) -> None:
        rows = range(1000 + 20 * number, 1020 + 20 * number)
        database.sql(f"INSERT INTO orders SELECT generate_series({rows[0]}, {rows[-1]}), 0; UPDATE orders SET version = version + 1 WHERE id = 0")
        expected.extend([*(("c", row, 0) for row in rows), ("u", 0, number + 1)])
    writer = Repeater(bed, change)
    over_restarts(bed, output, worker.check, bed.cluster)
    writer.stop()
    bed.reach(output, len(expected), worker.check)
    events = (json.loads(value) for _, _, _, value in transactional(output))
    same(((event["op"], event["after"]["id"], event["after"]["version"]) for event in events), expected, topic)
    return bed.summary(f"{len(expected)} changes, each once")


def mirror(bed: Bed) -> str:
    """A second cluster gets exactly the committed records of a topic, while the nodes of both are killed."""
    topic, target = "mirrored", bed.second_cluster()
    bed.topics(topic)
    feed = Feed(bed, topic)
    internal = ("checkpoints.topic", "heartbeats.topic", "offset-syncs.topic", "offset.storage", "status.storage", "config.storage")
    file = properties(bed.directory / "mirror.properties", {
        "clusters": "a, b", "a.bootstrap.servers": bed.cluster.bootstrap, "b.bootstrap.servers": target.bootstrap,
        "a->b.enabled": "true", "a->b.topics": topic, "b->a.emit.heartbeats.enabled": "false",
        "a.consumer.isolation.level": "read_committed", "b.exactly.once.source.support": "enabled",
        "dedicated.mode.enable.internal.rest": "true", "listeners": f"http://127.0.0.1:{bed.port(0)}",
        "plugin.discovery": "service_load", "replication.factor": -1, **{f"{kind}.replication.factor": -1 for kind in internal}})
    program = bed.program("mirror", lambda: java("applications", "org.apache.kafka.connect.mirror.MirrorMaker", file))
    output = History(target, f"a.{topic}")

    def created() -> bool:
        program.check()
        # A request for the topic's metadata would create it.
        return f'"{output.topic}"' in target.cli("topic", "list", "--json")
    wait("MirrorMaker to create the topic", created, PATIENCE, every=1)
    over_restarts(bed, output, feed.repeater.check, target, bed.cluster)
    source = feed.stop()
    bed.reach(output, len(source))
    same(contents(transactional(output)), contents(source), output.topic)
    return bed.summary(f"{len(source)} records mirrored, each once", f"{len(feed.history.aborted)} aborted ones left out")
