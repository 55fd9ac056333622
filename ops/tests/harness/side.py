"""One of two clusters that get the same Kafka requests, and the requests with the fields that most cases leave alone."""
import itertools
import json
import re
import struct
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from typing import Any, Self

from . import batches

Json = Any
SOURCE = Path(__file__).resolve().parent.parent / "clients/java-wire/Wire.java"
UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
NO_TOPIC = "AAAAAAAAAAAAAAAAAAAAAA"
# Their wording is each broker's own, and a throttle depends on the load.
IGNORED = {"errorMessage", "batchIndexErrorMessage", "throttleTimeMs"}


class Wire:
    """The Java process that sends the requests."""

    def __init__(self, jars: Path) -> None:
        self.process = subprocess.Popen(["java", "-Xmx256m", "-cp", f"{jars}/*", str(SOURCE)], stdin=subprocess.PIPE,
                                        stdout=subprocess.PIPE, text=True, bufsize=1)
        self.waiting: dict[int, Future[Json]] = {}
        self.numbers, self.lock = itertools.count(), threading.Lock()
        threading.Thread(target=self._read, daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()

    def _read(self) -> None:
        assert self.process.stdout
        for line in self.process.stdout:
            told = json.loads(line)
            self.waiting.pop(told["id"]).set_result(told.get("answer", told.get("error")))

    def send(self, **request: Json) -> Future[Json]:
        answer: Future[Json] = Future()
        assert self.process.stdin
        with self.lock:
            number = next(self.numbers)
            self.waiting[number] = answer
            self.process.stdin.write(json.dumps({"id": number, **request}) + "\n")
        return answer


class Side:
    """A cluster under comparison. `note` records an answer; the other side must have the same one under the same label."""

    def __init__(self, wire: Wire, name: str, port: int) -> None:
        self.wire, self.name, self.port = wire, name, port
        self.notes: list[tuple[str, Json]] = []
        self.names: list[str] = []
        self.prefix = ""

    def note(self, label: str, answer: Json) -> Json:
        """Records `answer`, with names that a broker chooses replaced by their order."""
        told = json.dumps(plain(answer), sort_keys=True)
        for number, name in enumerate(self.names):
            told = told.replace(name, f"<{number}>")
        self.notes.append((label, json.loads(UUID.sub("<uuid>", told))))
        return answer

    def named(self, name: str) -> str:
        """Remembers an id that this broker has chosen."""
        if name:
            self.names.append(name)
        return name

    # -- requests

    def send(self, api: str, version: int, body: Json, connection: str = "a", port: int | None = None) -> Future[Json]:
        at = port or self.port
        return self.wire.send(port=at, connection=f"{at}/{self.prefix}{connection}", api=api, version=version, body=body)

    def ask(self, api: str, version: int, body: Json, connection: str = "a", port: int | None = None) -> Json:
        return self.send(api, version, body, connection, port).result(180)

    def close(self, connection: str, port: int) -> None:
        self.wire.send(port=port, connection=f"{port}/{self.prefix}{connection}", close=True).result(10)

    def until(self, what: str, ready: Callable[[], Json], seconds: float = 120) -> Json:
        """Asks until there is a true result."""
        until = time.monotonic() + seconds
        while not (found := ready()):
            if time.monotonic() > until:
                raise TimeoutError(f"{self.name}: {what}")
            time.sleep(0.1)
        return found

    def create(self, topic: str, partitions: int = 1, replicas: int = 1, **configs: str | None) -> Json:
        topics = [new_topic(topic, partitions, replicas, configs)]
        return self.ask("CreateTopics", 7, {"topics": topics, "timeoutMs": 5000, "validateOnly": False})["topics"][0]

    def metadata(self, topic: str) -> Json:
        body = {"topics": [{"topicId": NO_TOPIC, "name": topic}], "allowAutoTopicCreation": False,
                "includeTopicAuthorizedOperations": False}
        return self.ask("Metadata", 12, body)

    def leader(self, topic: str, partition: int = 0) -> int:
        """The port of the partition's leader, when there is one and it serves."""
        def serves(port: int) -> bool:
            asked = {"partitionIndex": partition, "currentLeaderEpoch": -1, "timestamp": -1}
            body = {"replicaId": -1, "isolationLevel": 0, "topics": [{"name": topic, "partitions": [asked]}]}
            answer = self.ask("ListOffsets", 7, body, port=port)
            return isinstance(answer, dict) and answer["topics"][0]["partitions"][0]["errorCode"] == 0

        def find() -> int | None:
            answer = self.metadata(topic)
            ports = {broker["nodeId"]: broker["port"] for broker in answer["brokers"]}
            for each in answer["topics"][0]["partitions"]:
                port = ports.get(each["leaderId"])
                if each["partitionIndex"] == partition and port and serves(port):
                    return port
            return None
        return self.until(f"a leader of {topic}", find)

    def topic_id(self, topic: str) -> str:
        return self.metadata(topic)["topics"][0]["topicId"]

    def coordinator(self, group: str) -> int:
        """The port of the group's coordinator, once it has loaded its groups."""
        def serves(port: int) -> bool:
            answer = self.ask("DescribeGroups", 5, {"groups": [group], "includeAuthorizedOperations": False}, port=port)
            return isinstance(answer, dict) and answer["groups"][0]["errorCode"] == 0

        def find() -> int | None:
            found = self.ask("FindCoordinator", 4, {"keyType": 0, "coordinatorKeys": [group]})["coordinators"][0]
            return found["port"] if found["errorCode"] == 0 and serves(found["port"]) else None
        return self.until(f"the coordinator of {group}", find)

    def produce(self, topic: str, data: bytes, port: int, partition: int = 0, acks: int = -1) -> Json:
        records = [{"index": partition, "records": batches.text(data)}]
        body = {"transactionalId": None, "acks": acks, "timeoutMs": 5000, "topicData": [{"name": topic, "partitionData": records}]}
        answer = self.ask("Produce", 9, body, port=port)
        return answer["responses"][0]["partitionResponses"][0] if isinstance(answer, dict) else answer


def new_topic(name: str, partitions: int = 1, replicas: int = 1, configs: dict[str, str | None] | None = None,
              assignments: list[tuple[int, list[int]]] | None = None) -> Json:
    """A topic of CreateTopics. `assignments` are pairs of partition and brokers."""
    return {"name": name, "numPartitions": partitions, "replicationFactor": replicas,
            "assignments": [{"partitionIndex": partition, "brokerIds": brokers} for partition, brokers in assignments or []],
            "configs": [{"name": key.replace("_", "."), "value": value} for key, value in (configs or {}).items()]}


def subscription(topics: list[str], version: int = 0) -> str:
    """A consumer's subscription: the topics that it wants."""
    data = struct.pack(">hi", version, len(topics)) + b"".join(struct.pack(">h", len(t)) + t.encode() for t in topics)
    return batches.text(data + struct.pack(">i", -1) + (struct.pack(">i", 0) if version else b""))


def assignment(topic: str, partitions: list[int]) -> str:
    """The assignment that a group's leader sends for a member: its partitions of one topic."""
    name = struct.pack(">h", len(topic)) + topic.encode()
    places = struct.pack(f">i{len(partitions)}i", len(partitions), *partitions)
    return batches.text(struct.pack(">hi", 0, 1) + name + places + struct.pack(">i", -1))


def plain(answer: Json) -> Json:
    """The answer without what may differ."""
    if isinstance(answer, dict):
        return {key: plain(value) for key, value in answer.items() if key not in IGNORED}
    return [plain(each) for each in answer] if isinstance(answer, (list, tuple)) else answer
