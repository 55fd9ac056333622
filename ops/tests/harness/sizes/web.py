"""The operations of the node's OpenAPI document, with each parameter and each type of body."""
import gzip
import json
import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from .node import Node
from .shapes import NAME, Case, Encoding, Field, Pieces

BODY_BYTES = 4 << 20
# Values that get a request past its first checks.
TEXTS = {"principal": b"User:usual", "host": b"*", "operation": b"read", "permission": b"allow", "resource": b"topic", "schema": b'\\"string\\"',
         "schemaType": b"AVRO", "password": b"a-usual-password"}
NUMBERED = ("id", "version", "node", "revision")


class Json(Encoding):
    """Each value ends with a comma, which its array or object removes from the last one."""
    frame, longest_list, longest_text = BODY_BYTES, 100_000, 60_000

    def elements(self, of: Field) -> int:
        return len(re.findall(rb"[\[{,]", self.encode(of.parts[0])))

    def number(self, of: Field, value: int) -> bytes:
        return b"%6d" % value

    def wrap(self, of: Field, content: Pieces, count: int) -> Pieces:
        return [self._wrap(of, b"".join(content))]

    def _wrap(self, of: Field, content: bytes) -> bytes:
        if of.wire == "key":
            return b'"%b":' % content
        if of.wire == "pair":
            return content
        return (of.wire[:1].encode() + content[:-1] + of.wire[1:].encode() if of.wire else b'"%b"' % content if of.kind == "text" else content) + b","


def members(values: dict[str, Field]) -> Field:
    pairs = [Field("struct", name, parts=[Field("fixed", usual=name.encode(), wire="key"), value], wire="pair") for name, value in values.items()]
    return Field("struct", parts=pairs, wire="{}")


def array(element: Field) -> Field:
    return Field("list", "[]", parts=[element], wire="[]")


def mapping(value: Field) -> Field:
    return Field("list", "{}", parts=[Field("struct", parts=[Field("text", "name", NAME, wire="key"), value], wire="pair")], wire="{}")


def text(usual: bytes = NAME) -> Field:
    return Field("text", usual=usual)


def fixed(value: object) -> Field:
    return Field("fixed", usual=json.dumps(value, separators=(",", ":")).encode())


def resolved(api: Any, schema: Any) -> Any:
    if "$ref" in schema:
        return resolved(api, api["components"]["schemas"][schema["$ref"].rpartition("/")[2]])
    choices = [one for one in schema.get("oneOf", []) + schema.get("allOf", []) if one.get("type") != "null"]
    return resolved(api, choices[0]) if choices else schema


def shape(api: Any, schema: Any, name: str = "") -> Field:
    schema = resolved(api, schema)
    kind = str(schema.get("type"))
    if "enum" in schema:
        return fixed(schema["enum"][0])
    if "properties" in schema:
        return members({key: shape(api, value, key) for key, value in schema["properties"].items()})
    if "array" in kind:
        return array(shape(api, schema.get("items", {})))
    if "string" in kind:
        return text(TEXTS.get(name, NAME))
    if "integer" in kind or "number" in kind:
        return Field("number", usual=b"0" if name in ("base", "partition", "offset") else b"1")
    if "boolean" in kind:
        return fixed(False)
    if schema.get("additionalProperties"):
        return mapping(array(text()) if name == "headers" else text())
    # Any JSON. Small objects take the most memory.
    return mapping(array(fixed({"a": 1})))


def bodies(api: Any, path: str, media: str, schema: Any) -> Iterator[Field]:
    schema = resolved(api, schema)
    if path.endswith("/v1/logs"):
        attributes = array(members({"key": text(), "value": members({"stringValue": text()})}))
        logs = array(members({"logRecords": array(fixed({}))}))
        yield members({"resourceLogs": array(members({"resource": members({"attributes": attributes}), "scopeLogs": logs}))})
    elif "cloudevents" in media:
        event = members({"specversion": fixed("1.0"), "id": text(), "source": text(), "type": text(), "data": shape(api, {})})
        yield array(event) if "batch" in media else event
    elif "properties" in schema:
        # Optional members may exclude each other, so each is sent with only the required ones.
        parts = {name: shape(api, value, name) for name, value in schema["properties"].items()}
        required = [*schema.get("required", []), "schema", "base"]
        needed = {name: fixed(json.loads(Json().encode(part)[:-1])) for name, part in parts.items() if name in required}
        yield from (members(needed | {name: part}) for name, part in parts.items())
    else:
        yield members({"client": text(), "metric": text(), "amount": text(b"1"), "timestamp": text(b"2026-01-01"), "more": shape(api, schema)})


def table(columns: int, rows: int, name_bytes: int = 1) -> bytes:
    header = b"client,amount" + b"".join(b",c%0*x" % (name_bytes, at) for at in range(columns))
    row = b"\na,1" + b",1" * columns
    return header + row * min(rows, (BODY_BYTES - len(header)) // len(row))


def files(media: str) -> dict[str, Callable[[], bytes]]:
    """Bodies that no schema describes."""
    if media == "text/csv":
        sizes = [(3, 3, 1), (30, 30, 1), (16_000, 1000, 1), (450_000, 1, 1), (200, 10_000, 250), (0, 1000, 1), (0, BODY_BYTES, 1)]
        return {f"{size[0]} columns, {size[1]} rows": partial(table, *size) for size in sizes} | {"titles": lambda: b"1\n" * 30_000}
    if media == "application/x-ndjson":
        return {f"{count} lines": partial(b'{"value":1}\n'.__mul__, count) for count in (3, 30, 1000, 10_000, BODY_BYTES // 12)}
    if media == "application/gzip":
        return {f"{count} MiB": partial(gzip.compress(b" " * (1 << 20)).__mul__, count) for count in (1, 10, 3900)}
    return {}


def sender(node: Node, method: str, target: str, headers: dict[str, str], user: str = "admin", body: Pieces | None = None) -> Callable[[], str]:
    def send() -> str:
        status, response = node.http(user, method, target, b"".join(body or []).removesuffix(b",") or None, headers)
        detail = re.search(rb'"(?:detail|message)":"(.{0,70})', response[:1000]) if status >= 400 else None
        return f"{status}, {len(response)} bytes {detail[1].decode(errors='replace') if detail else ''}"
    return send


def cases(node: Node, api: Any, method: str, path: str, operation: Any) -> Iterator[Case]:
    def target(template: str) -> str:
        return re.sub(r"\{(\w+)\}", lambda found: "1" if found[1] in NUMBERED else NAME.decode(), template)

    yield Case("usual", partial(sender, node, method, target(path), {}))
    for parameter in operation.get("parameters", []):
        name, place = parameter["name"], parameter["in"]
        for size in (5, 50, 15_000, 60_000) if shape(api, parameter.get("schema", {})).kind == "text" else ():
            value = NAME.decode().ljust(size, "x")
            changed = target(f"{path}?{name}={value}" if place == "query" else path.replace(f"{{{name}}}", value))
            yield Case(f"{name}: {size} bytes", partial(sender, node, method, changed, {name: value} if place == "header" else {}))
    for media, content in operation.get("requestBody", {}).get("content", {}).items():
        send = partial(sender, node, method, target(path), {"content-type": media})
        for label, build in files(media).items():
            yield Case(f"{media} {label}", partial(lambda send, build: send("admin", [build()]), send, build))
        if media == "application/json" or "cloudevents" in media:
            for body in bodies(api, path, media, content.get("schema", {})):
                yield from Json().cases(body, send)


def requests(node: Node) -> Iterator[tuple[str, Iterator[Case]]]:
    api = json.loads(node.http("admin", "GET", "/openapi.json")[1])
    for path, operations in api["paths"].items():
        for method, operation in operations.items():
            yield f"http {method.upper()} {path}", cases(node, api, method.upper(), path, operation)
