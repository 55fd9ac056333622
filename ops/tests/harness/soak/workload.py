"""The applications with a driver: those of `host-faults`, with larger records, more topics, and sessions that last."""
import dataclasses
import hashlib
from typing import Any

from .. import clients, kafka
from ..clients import BY_NAME
from ..driver import ClientFailed
from ..hosts import workload as hosts
from ..hosts.history import Operation
from ..hosts.workload import EVENTS
from .topics import ARCHIVE, JOBS, STATE, STREAMS

LIBRDKAFKA = BY_NAME["confluent-kafka-python"]
JAVA = dataclasses.replace(BY_NAME["kafka-clients"], command=[*kafka.JVM, *kafka.LIGHT, *BY_NAME["kafka-clients"].command[1:]])
# By the names of their workers of queues.
CLIENTS = {"sdk": clients.SDK, "confluent-kafka": LIBRDKAFKA, "java": JAVA, "franz-go": BY_NAME["franz-go"]}
PADDING_BYTES = 500
# Of each writer of the compacted topic.
KEYS = 200
# As in `queues.jobs.PLANS`.
PLANS = {"a": 90, "ra": 7, "x": 3}


def pad(partition: str, name: str | None) -> str | None:
    """The value for a record's name. The history has only names. Workers parse their jobs, so these stay as they are."""
    if name is None or partition in JOBS:
        return name
    return f"{name}|{hashlib.shake_128(name.encode()).hexdigest(PADDING_BYTES // 2)}"


def unpad(partition: str, value: str) -> str:
    """The name of a value. If a byte has changed, the result is a name that nobody has sent."""
    name = value.partition("|")[0]
    return name if value == pad(partition, name) else f"altered {value}"


def draw_updates(worker: hosts.Worker, count: int) -> list[dict[str, Any]]:
    """Records for different keys of this worker. Some keys change often, others rarely, and a fifth of the records are tombstones."""
    numbers = {int(KEYS * worker.random.random() ** 3) for _ in range(count)}
    return [{"partition": STATE[number % len(STATE)], "key": f"{worker.name}/{number}",
             "value": f"{worker.name}:{next(worker.values)}" if worker.random.randrange(5) else None} for number in numbers]


class PaddedWorker(hosts.Worker):
    """Keeps its session until the client fails, so that it outlives the nodes that it was started with."""
    turnover = 0.0

    def ask(self, call: str, request: dict[str, Any]) -> dict[str, Any]:
        if call == "send":
            request = request | {"sends": [sent | {"value": pad(sent["partition"], sent["value"])} for sent in request["sends"]]}
        response = super().ask(call, request)
        for event in response.get("events", []):
            if "value" in event:
                event["value"] = unpad(event["partition"], event["value"])
        return response

    def poll(self) -> Operation:
        return self.call("poll", max=2000, wait_ms=1000)


class Sender(PaddedWorker, hosts.Sender):
    """Writes to each of its partitions in each step, so that the status can be compared with its acknowledgements."""
    partitions = EVENTS + ARCHIVE + JOBS

    def step(self) -> None:
        partitions = EVENTS + ARCHIVE + self.random.choices(EVENTS + ARCHIVE, k=self.random.randrange(24))
        sends = self.new_records(partitions)
        for partition in JOBS:
            [plan] = self.random.choices(list(PLANS), list(PLANS.values()))
            sends.append({"partition": partition, "value": f"{plan}:0:{self.name}/{next(self.values)}:0"})
        # The SDK writes its keys through `strandline produce`.
        if self.client is not clients.SDK:
            sends += draw_updates(self, 3)
        self.call("send", sends=sends, gap_ms=self.random.choice([0, 0, 0, 3]))


class Transactor(PaddedWorker, hosts.Transactor):
    def step(self) -> None:
        self.transact(EVENTS + self.random.choices(EVENTS + ARCHIVE, k=self.random.randrange(8)), {}, [])


class Reader(PaddedWorker, hosts.Reader):
    partitions = STREAMS


class Member(PaddedWorker, hosts.Member):
    """Leaves now and then, so that its group rebalances."""
    turnover = 0.002


class Copier(PaddedWorker, hosts.Copier):
    """librdkafka can hang in `end` ("Known faults of clients" in ops/tests/README.md), so its process is replaced early."""

    def settings(self) -> dict[str, Any]:
        settings = super().settings()
        if self.client is LIBRDKAFKA:
            # With KIP-848, the successor would wait 45 s for the partitions.
            settings["protocol"] = "cooperative"
        return settings

    def time_limit(self, call: str) -> float:
        if self.client is LIBRDKAFKA and call == "end":
            # The cluster has aborted the transaction by then.
            return hosts.TIMEOUT_MS / 1000
        return super().time_limit(call)

    def step(self) -> None:
        try:
            super().step()
        except ClientFailed as error:
            # An application closes its consumer when its producer has failed.
            if "no answer in" not in str(error):
                self.call("leave")
            raise


def workers_of(workload: hosts.Workload, client: clients.Client) -> list[hosts.Worker]:
    return [Sender(workload, client), Transactor(workload, client), Reader(workload, client),
            Member(workload, client, 1), Member(workload, client, 2), Copier(workload, client)]
