"""A queue with its jobs and its workers."""
import functools
import http.client
import itertools
import json
import random
import sys
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from .. import check, kafka
from ..clients import PYTHON3, SDK, Ecosystem, home
from ..cluster import Cluster, wait
from ..exactly_once.bed import PATIENCE, Bed, Program
from .judge import DELIVERY_LIMIT, Job, Jobs, add_notes

CLIENTS = ("java", "franz-go", "confluent-kafka", "sdk", "http")
# The outcome of each delivery, and how often a job has this plan. The last letter repeats.
PLANS = {"a": 85, "ra": 7, "rra": 2, "x": 3, "rx": 2, "r": 1}


@functools.cache
def java() -> list[str]:
    """The command of a JVM with the newest Kafka and the worker."""
    jars = f"{kafka.install(kafka.NEWEST)}/*"
    Ecosystem("java-share", [["javac", "-proc:none", "-cp", jars, "Worker.java"]]).install(sys.stderr)
    return [*kafka.JVM, *kafka.light("256m"), "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", f"{home('java-share')}:{jars}"]


def worker_command(client: str, cluster: Cluster) -> list[str | Path]:
    script = home("python") / "worker.py"
    commands: dict[str, list[str | Path]] = {
        "java": [*java(), "Worker", cluster.bootstrap],
        "franz-go": [home("go") / "bin/worker", cluster.bootstrap],
        "confluent-kafka": [PYTHON3, script, "kafka", cluster.bootstrap],
        "sdk": [Path(cluster.binary).with_name(SDK.command[0]), cluster.addresses("grpc")],
        "http": [PYTHON3, script, "http", cluster.addresses("http")],
    }
    return commands[client]


class Queue:
    """An ordered queue, whose topic and group have the same name. `cluster` changes when it moves."""

    def __init__(self, bed: Bed, name: str, lock_ms: int = 30_000, partitions: int = 6, cluster: Cluster | None = None) -> None:
        self.bed, self.name, self.cluster = bed, name, cluster or bed.cluster
        self.workers: list[Program] = []
        self.sent: set[str] = set()
        self.numbers = itertools.count()
        settings = {"record.lock.duration.ms": lock_ms, "retry.backoff.ms": 100, "delivery.count.limit": DELIVERY_LIMIT}
        self.cluster.cli("queue", "create", name, name, f"--partitions={partitions}", "--ordered", "--max-delay=1h",
                         *(f"--config=share.{key}={value}" for key, value in settings.items()))

    def job(self, plan: str = "a", work_ms: int = 0, key: str | None = None, delay: float = 0) -> dict[str, Any]:
        """An event for `send`. By default it has a key of its own."""
        number, due_ms = next(self.numbers), int((time.time() + delay) * 1000) if delay else 0
        return {"key": key or f"only-{number}", "value": f"{plan}:{work_ms}:{number}:{due_ms}", "valueEncoding": "text",
                "headers": {"deliver-at": str(due_ms)} if delay else {}}

    def mixed(self, count: int) -> list[dict[str, Any]]:
        """Jobs of all plans, with 40 keys. One in twenty is delayed instead, because that takes it out of its key's order."""
        return [self.job(plan, random.randrange(10), f"key-{random.randrange(40)}") if random.randrange(20) else self.job(plan, delay=random.uniform(1, 8))
                for plan in random.choices(list(PLANS), list(PLANS.values()), k=count)]

    def post(self, route: str, body: object = None) -> dict[str, Any]:
        """Repeats a request until one of the gateways has served it."""
        def attempt() -> dict[str, Any] | None:
            connection = http.client.HTTPConnection(self.cluster.address("http", random.choice(self.cluster.nodes)), timeout=PATIENCE)
            with closing(connection), suppress(ConnectionError, http.client.HTTPException):
                connection.request("POST", f"/v1/{route}", json.dumps(body) if body else None, {"Content-Type": "application/json"})
                response = connection.getresponse()
                answer = json.load(response)
                check.require(response.status in (200, 201, 503, 504), f"{route}: {response.status} {answer}")
                return answer if response.status < 300 else None
            return None
        return wait(f"a response to {route}", attempt, PATIENCE, every=0.2)

    def send(self, jobs: Sequence[dict[str, Any]]) -> None:
        """A repetition may write a job twice. The copy counts as another job."""
        self.post(f"topics/{self.name}/records", jobs)
        self.sent.update(job["value"] for job in jobs)

    def start(self, client: str, records_max: int = 5, *mode: str) -> None:
        self.workers.append(self.bed.program(f"{self.name}-{len(self.workers)}-{client}",
                                             lambda: [*worker_command(client, self.cluster), self.name, self.name, str(records_max), *mode]))

    def kill_workers(self) -> None:
        for worker in self.workers:
            worker.check()
            worker.kill()

    def restart_workers(self) -> None:
        for worker in self.workers:
            worker.start()

    def describe(self) -> dict[str, Any]:
        return json.loads(self.cluster.cli("queue", "describe", self.name, "--json"))

    def drain(self) -> None:
        def is_empty() -> bool:
            for worker in self.workers:
                worker.check()
            total = self.describe()["total"]
            return total is not None and not any(total.values())
        try:
            wait("the last job", is_empty, PATIENCE, every=1)
        except TimeoutError as error:
            raise TimeoutError(f"{error}: {self.describe()['partitions']}") from None

    def finish(self) -> Jobs:
        """Lets the workers finish, and kills them. Returns the jobs in the topic, with their deliveries and dead letters."""
        self.drain()
        self.kill_workers()
        jobs = {row[:2]: Job(*row) for row in check.on_disk(self.cluster, self.name)}
        lost = self.sent - {job.value for job in jobs.values()}
        check.require(not lost, f"the topic lacks {len(lost)} jobs: {sorted(lost)[:5]}")
        for worker in self.workers:
            add_notes(jobs, worker.log.stem, worker.log.read_text().splitlines())
        for line in self.cluster.cli("consume", f"dlq.{self.name}", "--exit-at-end", "--format", "%T %k %v %h").splitlines():
            time_ms, key, value, rest = line.split(" ", 3)
            headers = dict(each.rstrip(",").split("=", 1) for each in rest.split("__dlq.errors.")[1:])
            job = jobs[int(headers["partition"]), int(headers["offset"])]
            check.require((key, value, headers["topic"], headers["group"]) == (job.key, job.value, self.name, self.name), f"{line} is not about {job}")
            job.letters.append((int(time_ms) * 1000, int(headers["delivery.count"])))
        return jobs
