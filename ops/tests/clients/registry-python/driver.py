"""The driver of confluent-kafka's registry client and serializers. `ops/tests/README.md` has the protocol.

It also compiles the `.proto` files and carries the records through Kafka for the other drivers.
"""
import base64
import json
import sys
import tempfile
import time
from pathlib import Path

import confluent_kafka
from confluent_kafka import schema_registry as sr
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, json_format, message_factory
from grpc_tools import protoc

HEADER = "__value_schema_id"
# Without retries the client goes straight to the next address when a node is down.
CLIENT = sr.SchemaRegistryClient({"url": sys.argv[-1], "max.retries": 0})


def text(data):
    return data and base64.b64encode(data).decode()


def headers(record):
    return [(HEADER, base64.b64decode(record["header"]))] if record.get("header") else []


def schema_of(schema):
    references = [sr.SchemaReference(each["name"], each["subject"], each["version"]) for each in schema["references"]]
    return sr.Schema(schema["text"], schema["type"], references)


def parcel_class(schema):
    files = descriptor_pb2.FileDescriptorSet.FromString(base64.b64decode(schema["descriptors"]))
    return message_factory.GetMessages(list(files.file))["post.Parcel"]


def version(_):
    return {"version": confluent_kafka.__version__}


def register(request):
    return {"id": CLIENT.register_schema(request["subject"], schema_of(request["schema"]), request["normalize"])}


def write(request):
    schema, value = request["schema"], request["value"]
    conf = {"schema.id.serializer": sr.header_schema_id_serializer} if request["header"] else {}
    if schema["type"] == "AVRO":
        serializer = AvroSerializer(CLIENT, schema_of(schema), conf=conf)
    elif schema["type"] == "JSON":
        serializer = JSONSerializer(schema_of(schema), CLIENT, conf=conf)
    else:
        parcel = parcel_class(schema)
        serializer, value = ProtobufSerializer(parcel, CLIENT, conf), json_format.ParseDict(value, parcel())
    context = SerializationContext(request["topic"], MessageField.VALUE, [])
    payload = serializer(value, context)
    return {"payload": text(payload), "header": text(dict(context.headers).get(HEADER))}


def read(request):
    schema, payload = request["schema"], base64.b64decode(request["payload"])
    context = SerializationContext(request["topic"], MessageField.VALUE, headers(request))
    if schema["type"] == "AVRO":
        return {"value": AvroDeserializer(CLIENT)(payload, context)}
    if schema["type"] == "JSON":
        return {"value": JSONDeserializer(None, schema_registry_client=CLIENT)(payload, context)}
    deserializer = ProtobufDeserializer(parcel_class(schema), schema_registry_client=CLIENT)
    return {"value": json_format.MessageToDict(deserializer(payload, context))}


def expect(call, found, expected):
    if found != expected:
        raise AssertionError(f"{call}: {found!r}, expected {expected!r}")


def refused(code, call, *arguments):
    CLIENT.clear_caches()
    try:
        call(*arguments)
    except sr.SchemaRegistryError as error:
        expect(call.__name__, error.error_code, code)
    else:
        raise AssertionError(f"{call.__name__} succeeded, expected the error {code}")


def administer(request):
    subject, client = request["subject"], CLIENT
    first, second, broken = (schema_of(schema) for schema in request["schemas"])
    refused(40401, client.lookup_schema, subject, first)
    one = client.register_schema_full_response(subject, first)
    expect("register", (one.version, bool(one.guid)), (1, True))
    refused(40403, client.lookup_schema, subject, second)
    expect("test_compatibility", client.test_compatibility(subject, second), True)
    expect("test_compatibility_all_versions", client.test_compatibility_all_versions(subject, broken, verbose=True), False)

    rule = sr.Rule("positive", None, sr.RuleKind.CONDITION, sr.RuleMode.WRITE, "CEL", None, None, "message.id > 0", None, None, False)
    metadata = sr.Metadata(None, sr.MetadataProperties({"owner": "post"}), None)
    two = client.register_schema(subject, sr.Schema(second.schema_str, "AVRO", [], metadata, sr.RuleSet(None, [rule])))
    client.clear_caches()
    expect("get_latest_with_metadata", client.get_latest_with_metadata(subject, {"owner": "post"}).schema_id, two)
    expect("the rules", [each.expr for each in client.get_latest_version(subject).schema.rule_set.domain_rules], [rule.expr])
    expect("get_schema", json.loads(client.get_schema(one.schema_id).schema_str), json.loads(first.schema_str))
    expect("get_schema_by_guid", json.loads(client.get_schema_by_guid(one.guid).schema_str), json.loads(first.schema_str))
    expect("get_version", client.get_version(subject, 1).schema_id, one.schema_id)
    expect("get_versions", client.get_versions(subject), [1, 2])
    expect("get_subjects", client.get_subjects(subject_prefix=subject), [subject])
    expect("get_subjects_by_schema_id", client.get_subjects_by_schema_id(two), [subject])
    expect("get_schema_versions", [(each.subject, each.version) for each in client.get_schema_versions(two)], [(subject, 2)])
    expect("get_referenced_by", client.get_referenced_by(subject), [])
    expect("get_schema_types", sorted(client.get_schema_types()), ["AVRO", "JSON", "PROTOBUF"])
    expect("get_contexts", "." in client.get_contexts(), True)

    refused(40408, client.get_config, subject)
    client.set_compatibility(subject, "FULL")
    expect("get_compatibility", (client.get_compatibility(subject), client.get_compatibility()), ("FULL", "BACKWARD"))
    client.set_config(subject, sr.ServerConfig(compatibility_group="major"))
    expect("get_config", client.get_config(subject).compatibility_group, "major")
    client.delete_config(subject)
    expect("update_mode", client.update_mode(subject, "READONLY"), "READONLY")
    expect("get_mode", (client.get_mode(subject), client.get_global_mode()), ("READONLY", "READWRITE"))
    refused(42205, client.delete_subject, subject)
    client.delete_mode(subject)

    expect("delete_version", client.delete_version(subject, 2), 2)
    expect("deleted versions", (client.get_versions(subject), client.get_versions(subject, deleted=True)), ([1], [1, 2]))
    client.delete_version(subject, 2, permanent=True)
    expect("delete_subject", client.delete_subject(subject), [1])
    refused(40404, client.delete_subject, subject)
    client.delete_subject(subject, permanent=True)
    refused(40403, client.get_schema, one.schema_id)
    return {}


def compile_proto(request):
    """Returns the descriptors of all files, and that of the last. As in generated code, they lack the default JSON names."""
    with tempfile.TemporaryDirectory() as directory:
        for name, content in request["files"].items():
            Path(directory, name).write_text(content)
        out = Path(directory, "descriptors")
        expect("protoc", protoc.main(["protoc", f"-I{directory}", f"-o{out}", *request["files"]]), 0)
        files = descriptor_pb2.FileDescriptorSet.FromString(out.read_bytes())
    messages = [message for file in files.file for message in file.message_type]
    messages += [nested for message in messages for nested in message.nested_type]
    for message in messages:
        for field in message.field:
            field.ClearField("json_name")
    return {"descriptors": text(files.SerializeToString()), "descriptor": text(files.file[-1].SerializeToString())}


def produce(request):
    """Sends each record in its own batch, and returns the name of its error or None."""
    producer = confluent_kafka.Producer({"bootstrap.servers": request["bootstrap"], "linger.ms": 0})
    errors = []
    for record in request["records"]:
        producer.produce(record["topic"], base64.b64decode(record["payload"]), record["key"], headers=headers(record),
                         on_delivery=lambda error, _: errors.append(error.name() if error else None))
        expect("records left", producer.flush(30), 0)
    return {"errors": errors}


def consume(request):
    consumer = confluent_kafka.Consumer({"bootstrap.servers": request["bootstrap"], "group.id": "registry",
                                         "enable.auto.commit": False, "fetch.wait.max.ms": 50})
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0) for topic in request["topics"]])
    records, until = [], time.monotonic() + 30
    while len(records) < request["count"] and time.monotonic() < until:
        message = consumer.poll(0.1)
        if message is not None and not message.error():
            records.append({"topic": message.topic(), "key": message.key().decode(), "payload": text(message.value()),
                            "header": text(dict(message.headers() or []).get(HEADER))})
    consumer.close()
    return {"records": records}


if __name__ == "__main__":
    actions = {action.__name__: action for action in (version, register, write, read, administer, compile_proto, produce, consume)}
    for line in sys.stdin:
        asked = json.loads(line)
        CLIENT.clear_caches()
        try:
            answer = actions[asked["do"]](asked)
        except Exception as failure:
            answer = {"error": f"{type(failure).__name__}: {failure}"}
        print(json.dumps(answer or {"done": True}), flush=True)
