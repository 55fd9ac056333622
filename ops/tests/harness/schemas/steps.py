"""The steps of `ops/tests/registry-clients`. Each returns a note for its cell, or raises."""
import base64
import json
import threading
from dataclasses import dataclass, field
from typing import Any

from ..cluster import Cluster
from ..driver import ClientFailed, Driver, NotAvailable
from . import api, samples
from .api import expect
from .samples import BROKEN, FIRST, SECOND, TYPES, Schema

# This client leaves out the path to the message, so that others cannot read its Protobuf records.
NO_MESSAGE_PATH = "kafkajs-registry"
COMMAND_LINE = "strandline"


@dataclass
class Writer:
    """A client with its running driver."""
    name: str
    driver: Driver
    # The id that each registration during the kill was answered with, by text.
    acknowledged: dict[str, int] = field(default_factory=dict)

    def topic(self, kind: str) -> str:
        return f"{self.name}-{kind.lower()}"


class Run:
    """All clients write to their own topics, which check schema ids, and then read all topics."""

    def __init__(self, cluster: Cluster, urls: list[str], carrier: Driver) -> None:
        """The last of `urls` belongs to a node that stays up."""
        self.cluster, self.urls, self.carrier = cluster, urls, carrier
        self.schemas = {(kind, version): samples.parcel(kind, version) for kind in TYPES for version in (FIRST, SECOND, BROKEN)}
        for version in (FIRST, SECOND, BROKEN):
            schema = self.schemas["PROTOBUF", version]
            files = dict([samples.ADDRESS["PROTOBUF"], ("parcel.proto", schema["text"])])
            schema.update(carrier.ask("compile_proto", files=files))
        # The writer, type and value of each record, by key; and the records as they came back from Kafka.
        self.written: dict[str, tuple[str, str, dict[str, Any]]] = {}
        self.records: list[dict[str, Any]] = []
        self.topics: list[str] = []

    def get(self, path: str) -> Any:
        return api.call(self.urls[-1] + path)

    def register(self, writer: Writer, subject: str, schema: Schema, normalize: bool = False) -> int:
        return writer.driver.ask("register", subject=subject, schema=schema, normalize=normalize)["id"]

    def write(self, writer: Writer, version: str, header: bool = False) -> None:
        """Serializes a record of each type, checks the schema that it names, and produces it."""
        records, written = [], {}
        for kind in TYPES:
            topic, value = writer.topic(kind), samples.value(len(self.written) + 1, version)
            record = writer.driver.ask("write", topic=topic, schema=self.schemas[kind, version], value=value, header=header)
            expect(f"the versions of {topic}", self.get(f"/subjects/{topic}-value/versions"), [1] if version == FIRST else [1, 2])
            address = samples.ADDRESS[kind][0]
            expect(f"the versions of {address}", self.get(f"/subjects/{address}/versions"), [1])
            expect(f"{topic} has a header", bool(record.get("header")), header)
            if not header:
                found = int.from_bytes(base64.b64decode(record["payload"])[1:5], "big")
                expect(f"the id in {topic}", found, self.get(f"/subjects/{topic}-value/versions/latest")["id"])
                # A schema has one id, whichever client sends it. But some send Protobuf as a descriptor, which has full type
                # names and so equals the file only after normalization.
                if kind != "PROTOBUF":
                    expect(f"the shared id in {topic}", found, self.get(f"/subjects/{kind}-{version}/versions/1")["id"])
            key = f"{topic}-{version}" + ("-header" if header else "")
            records.append({**record, "topic": topic, "key": key})
            written[key] = (writer.name, kind, value)
        errors = self.carrier.ask("produce", bootstrap=self.cluster.bootstrap, records=records, timeout=120)["errors"]
        expect("the errors of Kafka", errors, [None] * len(records))
        self.written.update(written)

    # The steps of one client.

    def references(self, writer: Writer) -> None:
        for kind in TYPES:
            name, text = samples.ADDRESS[kind]
            self.register(writer, name, samples.plain(kind, text))
            for version in (FIRST, SECOND):
                number = self.register(writer, f"{kind}-{version}", self.schemas[kind, version])
                expect(f"the users of {name} include {number}", number in self.get(f"/subjects/{name}/versions/1/referencedby"), True)

    def write_first(self, writer: Writer) -> None:
        for kind in TYPES:
            self.cluster.cli("topic", "create", writer.topic(kind), "--partitions", "1",
                             "--config", "confluent.value.schema.validation=true")
            self.topics.append(writer.topic(kind))
        self.write(writer, FIRST)

    def keep_registering(self, writer: Writer, stop: threading.Event) -> None:
        """Registers new schemas until `stop` is set. A request may fail while the nodes choose a leader."""
        while not stop.wait(0.05):
            text = json.dumps({"type": "fixed", "name": "Seal", "doc": f"{writer.name} {len(writer.acknowledged)}", "size": 1},
                              separators=(",", ":"))
            try:
                writer.acknowledged[text] = self.register(writer, f"{writer.name}-seals", samples.plain("AVRO", text))
            except ClientFailed:
                continue

    def evolve(self, writer: Writer) -> None:
        self.write(writer, SECOND)

    def guid_headers(self, writer: Writer) -> None:
        self.write(writer, SECOND, header=True)

    def refuse(self, writer: Writer) -> None:
        for kind in TYPES:
            subject = f"{writer.topic(kind)}-value"
            try:
                self.register(writer, subject, self.schemas[kind, BROKEN])
            except ClientFailed as error:
                if "compatible" not in str(error):
                    raise
            else:
                raise AssertionError(f"{subject} accepted an incompatible schema")
            expect(f"the versions of {subject}", self.get(f"/subjects/{subject}/versions"), [1, 2])

    def normalize(self, writer: Writer) -> None:
        for kind in TYPES:
            subject = f"{writer.topic(kind)}-stamp"
            one, other = (self.register(writer, subject, schema, normalize=True) for schema in samples.spellings(kind))
            expect(f"the second id in {subject}", other, one)
        file = self.schemas["PROTOBUF", FIRST]
        one, other = (self.register(writer, f"{writer.name}-forms", form, normalize=True) for form in (file, {**file, "text": file["descriptor"]}))
        expect("the id of the descriptor", other, one)

    def read(self, reader: Writer) -> str:
        count = 0
        for record in self.records:
            name, kind, value = self.written[record["key"]]
            if (name, kind) == (NO_MESSAGE_PATH, "PROTOBUF") and reader.name != name:
                continue
            try:
                found = reader.driver.ask("read", **record, schema=self.schemas[kind, SECOND])["value"]
            except NotAvailable:
                continue
            except ClientFailed as error:
                raise ClientFailed(f"{record['key']}: {error}") from None
            # Some readers show the missing field of the first version with its default.
            expect(record["key"], {name: member for name, member in found.items() if member != ""}, value)
            count += 1
        expect("records were read", count > 0, True)
        return f"{count} records"

    def administer(self, writer: Writer) -> None:
        writer.driver.ask("administer", subject=f"{writer.name}-items-value", schemas=samples.items(writer.name))

    def nothing_lost(self, writer: Writer) -> str:
        for url in self.urls:
            for text, number in writer.acknowledged.items():
                expect(f"schema {number} at {url}", api.call(f"{url}/schemas/ids/{number}")["schema"], text)
            versions = api.call(f"{url}/subjects/{writer.name}-seals/versions")
            expect(f"the versions at {url}", versions, list(range(1, len(versions) + 1)))
            # The last request may have succeeded without an answer.
            expect(f"at most one version more than acknowledged at {url}", len(versions) - len(writer.acknowledged) in (0, 1), True)
        return f"{len(writer.acknowledged)} schemas"

    # The steps that involve no single client.

    def command_line_writes(self, beside: Writer) -> None:
        for kind in TYPES:
            key, value = f"{COMMAND_LINE}-{kind.lower()}", samples.value(len(self.written) + 1, SECOND)
            self.cluster.cli("produce", beside.topic(kind), "--key-separator", "=", "--value-schema", "latest",
                             stdin=f"{key}={json.dumps(value)}\n")
            self.written[key] = (COMMAND_LINE, kind, value)

    def wrong_ids(self, beside: Writer) -> None:
        other_subject = self.get("/subjects/post.Address/versions/1")["id"]
        payloads = [b"no id", b"\0" + (1 << 30).to_bytes(4, "big") + b"\0", b"\0" + other_subject.to_bytes(4, "big") + b"\0"]
        records = [{"topic": beside.topic("AVRO"), "key": "wrong", "payload": base64.b64encode(each).decode()} for each in payloads]
        errors = self.carrier.ask("produce", bootstrap=self.cluster.bootstrap, records=records, timeout=120)["errors"]
        expect("the errors of Kafka", errors, ["INVALID_RECORD"] * len(records))

    def consume(self) -> str:
        self.records = self.carrier.ask("consume", bootstrap=self.cluster.bootstrap, topics=self.topics, count=len(self.written))["records"]
        expect("the keys", sorted(record["key"] for record in self.records), sorted(self.written))
        return f"{len(self.records)} records"

    def command_line_reads(self) -> str:
        lines = [json.loads(line) for topic in self.topics
                 for line in self.cluster.cli("consume", topic, "--decode", "--json", "--exit-at-end").splitlines()]
        found = {line["key"]: line for line in lines}
        count = 0
        for key, (name, kind, value) in self.written.items():
            if (name, kind) != (NO_MESSAGE_PATH, "PROTOBUF"):
                expect(key, (found[key].get("value_error"), found[key]["value"]), (None, value))
                count += 1
        return f"{count} records"
