"""A parcel in each type of schema: a first version, a compatible second one, and one that breaks readers of both."""
import json
from typing import Any

TYPES = ["AVRO", "PROTOBUF", "JSON"]
FIRST, SECOND, BROKEN = "first", "second", "broken"
Schema = dict[str, Any]

# By type: the name of the reference, which is also its subject, and the text.
ADDRESS = {
    "AVRO": ("post.Address", json.dumps(
        {"type": "record", "name": "Address", "namespace": "post", "fields": [{"name": "city", "type": "string"}]})),
    "PROTOBUF": ("address.proto", 'syntax = "proto3";\npackage geo;\nmessage Address { string city = 1; }\n'),
    "JSON": ("address.json", json.dumps(
        {"$id": "address.json", "type": "object", "properties": {"city": {"type": "string"}}, "additionalProperties": False})),
}


def value(number: int, version: str) -> dict[str, Any]:
    parcel = {"id": number, "label": "Grüße", "tags": ["a", "b"], "sizes": {"width": 3}, "to": {"city": "Oslo"}}
    return parcel if version == FIRST else {**parcel, "note": "fragile"}


def plain(kind: str, text: str) -> Schema:
    return {"type": kind, "text": text, "references": []}


def parcel(kind: str, version: str) -> Schema:
    name, address = ADDRESS[kind]
    text = {"AVRO": avro, "PROTOBUF": protobuf, "JSON": json_schema}[kind](version)
    return {"type": kind, "text": text, "references": [{"name": name, "subject": name, "version": 1, "text": address}]}


def avro(version: str) -> str:
    fields: list[dict[str, Any]] = [
        {"name": "id", "type": "string" if version == BROKEN else "int"},
        {"name": "label", "type": "string"},
        {"name": "tags", "type": {"type": "array", "items": "string"}},
        {"name": "sizes", "type": {"type": "map", "values": "int"}},
        {"name": "to", "type": "Address"},
    ]
    if version != FIRST:
        fields.append({"name": "note", "type": "string", "default": ""})
    return json.dumps({"namespace": "post", "type": "record", "name": "Parcel", "fields": fields})


def protobuf(version: str) -> str:
    return f"""syntax = "proto3";
package post;
import "address.proto";

// Comments are not part of a schema.
message Parcel {{
  {"string" if version == BROKEN else "int32"} id = 1;
  string label = 2;
  repeated string tags = 3;
  map<string, int32> sizes = 4;
  geo.Address to = 5;
  {"" if version == FIRST else "string note = 6;"}
}}
"""


def json_schema(version: str) -> str:
    properties = {
        "id": {"type": "string" if version == BROKEN else "integer"},
        "label": {"type": "string"},
        "tags": {"type": "array", "items": {"type": "string"}},
        "sizes": {"type": "object", "additionalProperties": {"type": "integer"}},
        "to": {"$ref": "address.json"},
    }
    if version != FIRST:
        properties["note"] = {"type": "string"}
    return json.dumps({"title": "Parcel", "type": "object", "properties": properties, "required": ["id"],
                       "additionalProperties": False})


def spellings(kind: str) -> list[Schema]:
    """Two schemas that are equal only after normalization."""
    if kind == "PROTOBUF":
        options = ['option java_package = "post";', 'option go_package = "post";']
        texts = [f'syntax = "proto3"; {" ".join(order)} message Stamp {{ int32 cents = 1; }}' for order in (options, options[::-1])]
    else:
        members = [("type", "string"), ("title", "Stamp"), ("description", "Postage")]
        texts = [json.dumps(dict(order)) for order in (members, members[::-1])]
    return [plain(kind, text) for text in texts]


def items(owner: str) -> list[Schema]:
    """The three versions of an Avro record without references that only `owner` registers, in canonical form."""
    number, note = {"name": "id", "type": "int"}, {"name": "note", "type": "string"}
    versions: list[list[dict[str, str]]] = [[number], [number, {**note, "default": ""}], [number, note]]
    records = [{"type": "record", "name": "Item", "namespace": "post", "doc": owner, "fields": fields} for fields in versions]
    return [plain("AVRO", json.dumps(record, separators=(",", ":"))) for record in records]
