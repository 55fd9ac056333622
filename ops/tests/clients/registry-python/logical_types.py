"""Reads the records of the SDK's example `logical_types` with Confluent's deserializers, and writes equal ones with its
serializers. Arguments: Kafka's addresses, and the URL of the registry."""
import datetime
import importlib
import sys
import tempfile
import uuid
from decimal import Decimal
from pathlib import Path

import grpc_tools.protoc
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

ID = "550e8400-e29b-41d4-a716-446655440000"
LOCAL = datetime.datetime(2026, 1, 31, 8, 30, 0, 123456)
PAID = LOCAL.replace(tzinfo=datetime.UTC)
NANOS = 1_769_848_200_123_456_789

AVRO = {
    "id": uuid.UUID(ID), "price": Decimal("19.99"), "receipt": b"\x00\x7f\xff", "status": "PAID", "paid": PAID, "note": None,
    "details": {
        "balance": Decimal("-12345678901234567890.123456789012345678"),
        "account": uuid.UUID("00112233-4455-6677-8899-aabbccddeeff"),
        "due": datetime.date(2026, 2, 28),
        "opens": datetime.time(8, 30, 0, 123000),
        "closes": datetime.time(17, 45, 0, 123456),
        "created_ms": datetime.datetime(2026, 1, 1, 0, 0, 0, 123000, datetime.UTC),
        "printed": LOCAL.replace(microsecond=123000),
        "scanned": LOCAL,
        # One month, which counts as 30 days, and two days.
        "term": datetime.timedelta(days=32, milliseconds=3),
        # fastavro has no Python types for these, and returns what is stored. The rate is 10825 with the scale 4.
        "rate": b"\x04\x2a\x49\x08",
        "signed": NANOS,
        "filed": NANOS,
    },
}
JSON = {"id": ID, "price": "19.99", "receipt": [0, 127, 255], "status": "PAID", "paid": "2026-01-31T08:30:00.123456Z",
        "note": None, "details": "2026-02-28"}


def compile_payment(text):
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "payment.proto").write_text(text)
        known = Path(grpc_tools.protoc.__file__).with_name("_proto")
        if grpc_tools.protoc.main(["protoc", f"-I{directory}", f"-I{known}", f"--python_out={directory}", "payment.proto"]):
            raise SystemExit("the registry's schema does not compile")
        sys.path.append(directory)
        return importlib.import_module("payment_pb2").Payment


def exchange(bootstrap, kind, deserializer, serializer, expected):
    topic = f"example-payments-{kind}"
    context = SerializationContext(topic, MessageField.VALUE)
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "logical-types", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    read = deserializer(consumer.poll(60).value(), context)
    consumer.close()
    if read != expected:
        raise SystemExit(f"{kind}: read {read!r}\nexpected {expected!r}")
    producer = Producer({"bootstrap.servers": bootstrap})
    producer.produce(topic, serializer(expected, context))
    if producer.flush(60):
        raise SystemExit(f"{kind}: the record was not written")


def main(bootstrap, url):
    registry = SchemaRegistryClient({"url": url})
    latest = {"auto.register.schemas": False, "use.latest.version": True}

    def text(kind):
        # With a client of its own: the Protobuf serializer would find this text in the cache, and expects a descriptor.
        return SchemaRegistryClient({"url": url}).get_latest_version(f"example-payments-{kind}-value").schema.schema_str

    exchange(bootstrap, "avro", AvroDeserializer(registry), AvroSerializer(registry, text("avro"), conf=latest), AVRO)
    exchange(bootstrap, "json", JSONDeserializer(None, schema_registry_client=registry),
             JSONSerializer(text("json"), registry, conf=latest), JSON)
    payment = compile_payment(text("protobuf"))
    expected = payment(id=ID, price="19.99", receipt=b"\x00\x7f\xff", status="PAID", paid=PAID,
                       details=datetime.timedelta(milliseconds=1500))
    exchange(bootstrap, "protobuf", ProtobufDeserializer(payment), ProtobufSerializer(payment, registry, latest), expected)


if __name__ == "__main__":
    main(*sys.argv[1:])
