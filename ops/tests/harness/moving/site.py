"""Shared by all parts: the two clusters, the commands of the link between them, and clients of either side."""
import contextlib
import itertools
import json
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from .. import check
from ..clients import BY_NAME
from ..cluster import Cluster, wait
from ..driver import Driver
from ..history import same
from ..kafka import Kafka, write_properties

LIBRDKAFKA, FRANZ, JAVA = "confluent-kafka-python", "franz-go", "kafka-clients"
# Seconds after which something counts as hanging.
PATIENCE = 180


@dataclass
class Site:
    """One part's new cluster and directory. The names of its topics and groups begin with `name`. Its clients end with `stack`."""
    name: str
    cluster: Cluster
    directory: Path
    stack: contextlib.ExitStack
    say: Callable[[str], None]
    gigabytes: float
    shared: Kafka | None
    faults: Counter[str] = field(default_factory=Counter)

    @property
    def old(self) -> Kafka:
        """The old cluster, which the parts of one version share."""
        assert self.shared, "this part has no old cluster"
        return self.shared

    @property
    def here(self) -> str:
        return self.cluster.bootstrap

    @property
    def there(self) -> str:
        """The old cluster's plain listener. Only the link uses the one with TLS and logins."""
        return self.old.internal

    @property
    def clients(self) -> list[str]:
        # Java's client 4 needs brokers of 2.1.
        return [LIBRDKAFKA, FRANZ, *([JAVA] if not self.shared or self.old.release >= (2, 1) else [])]

    def driver(self, name: str, bootstrap: str, login: dict[str, str] | None = None) -> Driver:
        driver = BY_NAME[name].start(bootstrap, self.directory / f"{name}.txt", login)
        self.stack.callback(driver.close)
        return driver

    def migrate(self, *words: str) -> dict[str, Any]:
        return json.loads(self.cluster.cli("migrate", *words, "--json"))

    def source(self) -> list[str]:
        """The flags of `check` and `start` for this part's topics and groups."""
        login = write_properties(self.directory / "old.properties", self.old.librdkafka_settings())
        return ["--from", self.old.bootstrap, "--from-config", str(login), "--topic", f"{self.name}-*", "--group", f"{self.name}-*"]

    def verify(self) -> int:
        """Waits for the copy, and returns the number of records that `verify --all` has compared."""
        self.migrate("status", "--wait")
        return self.migrate("verify", "--all")["records"]

    def await_state(self, state: str) -> None:
        wait(f"all topics to be {state}", lambda: {topic["state"] for topic in self.migrate("status")["topics"]} == {state}, PATIENCE, every=0.3)

    def kill_leaders(self, topic: str) -> None:
        """Kills a partition's leader on both sides, and waits until they are back."""
        partition = random.randrange(len(self.cluster.describe(topic)["partitions"]))
        broker, node = self.old.leader(topic, partition), self.cluster.leader(topic, partition)
        self.old.kill(broker)
        time.sleep(random.uniform(0, 1))
        self.cluster.kill(node)
        self.faults["leaders killed"] += 2
        self.old.leader(topic, partition)
        self.old.start(broker)
        self.cluster.heal(PATIENCE)
        wait("the old cluster's replicas", lambda: "Topic" not in self.old.tool("topics", "--describe", "--under-replicated-partitions"), PATIENCE, every=1)

    def read(self, bootstrap: str, topic: str, count: int) -> list[check.Row]:
        """Reads `count` committed records with librdkafka, in a group that no link follows."""
        file, driver = self.directory / "read.txt", self.driver(LIBRDKAFKA, bootstrap)
        driver.ask("join", topic=topic, group=f"reader-{time.monotonic_ns()}", protocol="classic", file=str(file), committed=True)
        wait(f"{count} records of {topic} from {bootstrap}", lambda: driver.ask("state")["read"] >= count, PATIENCE, every=0.2)
        driver.ask("leave")
        driver.close()
        return sorted(check.rows(file.read_text().splitlines()))

    def require_equal(self, topic: str) -> list[check.Row]:
        """Requires the same records at the same offsets on both sides, without the help of `verify`, and returns them."""
        rows = sorted(check.on_disk(self.cluster, topic))
        same(self.read(self.there, topic, len(rows)), rows, f"{topic} in the old cluster")
        return rows

    def summary(self, *facts: str) -> str:
        return ", ".join([*facts, *(f"{times} {kind}" for kind, times in self.faults.items())])


def produce(driver: Driver, topic: str, tag: str, count: int, codec: str = "none", **more: Any) -> dict[str, Any]:
    """Writes the records `tag-0`, `tag-1` and so on. All must be acknowledged."""
    answer = driver.ask("produce", timeout=PATIENCE, **{"topic": topic, "tag": tag, "count": count, "codec": codec, "idempotent": True, **more})
    check.require(not answer["failed"], f"{tag}: {answer['failed']} records were refused: {answer.get('why')}")
    return answer


class Writers:
    """An idempotent producer of each client. They write rounds of records to one side, until they are pointed to the other."""
    RATE, ROUND = 200, 200

    def __init__(self, site: Site, topic: str, bootstraps: Sequence[str]) -> None:
        self.topic, self.target = topic, bootstraps[0]
        self.stopping = threading.Event()
        self.failure: Exception | None = None
        # The rounds that were acknowledged.
        self.tags: list[str] = []
        # By client: the side of its present round, and the longest wait for an acknowledgement since `longest_waits`.
        self.sides: dict[str, str] = {}
        self.waits: dict[str, float] = {}
        self.threads = [threading.Thread(target=self._run, args=[name, {each: site.driver(name, each) for each in bootstraps}], daemon=True)
                        for name in site.clients]
        site.stack.callback(self.stopping.set)
        for thread in self.threads:
            thread.start()

    def _run(self, name: str, drivers: dict[str, Driver]) -> None:
        try:
            for number in itertools.count():
                if self.stopping.is_set():
                    return
                side = self.sides[name] = self.target
                if not side:
                    time.sleep(0.05)
                    continue
                answer = produce(drivers[side], self.topic, f"{name}.{number}", self.ROUND, "lz4", rate=self.RATE)
                self.waits[name] = max(self.waits.get(name, 0), answer["stall_ms"] / 1000)
                self.tags.append(f"{name}.{number}")
        except Exception as error:
            self.failure = error

    def _await(self, what: str, condition: Callable[[], bool]) -> None:
        wait(what, lambda: self.failure is not None or condition(), PATIENCE)
        if self.failure:
            raise self.failure

    def point_to(self, bootstrap: str) -> None:
        """Returns when no producer writes anywhere else. With an empty address, they rest."""
        self.target = bootstrap
        self._await("the producers to change sides", lambda: list(self.sides.values()) == [bootstrap] * len(self.threads))

    def advance(self) -> None:
        """Waits until every producer has ended another round."""
        before = len(self.tags)
        self._await("more records", lambda: len({tag.partition(".")[0] for tag in self.tags[before:]}) == len(self.threads))

    def longest_waits(self) -> dict[str, float]:
        """In seconds, by client, of the rounds that have ended since the last call."""
        waits, self.waits = self.waits, {}
        return waits

    def stop(self) -> None:
        self.stopping.set()
        self._await("the producers to stop", lambda: not any(thread.is_alive() for thread in self.threads))

    def require_all(self, rows: Iterable[check.Row]) -> None:
        """Requires each acknowledged record once, and no other."""
        same(sorted(value for _, _, _, value in rows), sorted(f"{tag}-{number}" for tag in self.tags for number in range(self.ROUND)), self.topic)
