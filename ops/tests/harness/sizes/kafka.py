"""The requests of the node's Kafka table, each in its newest version and in the last one with other fields."""
import contextlib
import re
from collections.abc import Callable, Iterator
from functools import partial

from ..batches import batch
from ..script import ROOT
from .node import Node
from .shapes import ELEMENTS, NAME, TOPIC_ID, Case, Encoding, Field, Pieces, size_of, varint, with_topic_id

WIDTHS = {"bool": 1, "int8": 1, "int16": 2, "int32": 4, "int64": 8, "float64": 8}
# The table has no names of fields. These values, by position, get a request past its first checks; other numbers are 0.
VALUES: dict[str, dict[str, int | bytes | None]] = {
    "Produce": {"0": None, "1": -1, "2": 30_000, "3.2.1": batch([(None, b"1")])},
    "Fetch": {"0": -1, "3": 1 << 20, "6": -1, "7.2.1": -1, "7.2.3": -1, "7.2.5": 1 << 20},
    "ListOffsets": {"0": -1, "2.1.1": -1, "3": 30_000},
    "Metadata": {"0.0": bytes(16), "3": 1},
    "OffsetCommit": {"1": -1, "2": b"", "3": None},
    "OffsetFetch": {"2.1": None, "2.2": -1},
    "JoinGroup": {"1": 10_000, "2": 100, "3": b""},
    "CreateTopics": {"0.1": -1, "0.2": -1, "0.3.1": 1, "0.4.0": b"retention.ms", "0.4.1": b"1000000", "1": 30_000},
    "DeleteTopics": {"0.1": bytes(16), "2": 30_000},
    "DeleteRecords": {"1": 30_000},
    "InitProducerId": {"1": 10_000, "2": -1, "3": -1},
    "DescribeAcls": {"0": 2, "2": 3, "5": 1, "6": 1},
    "CreateAcls": {"0.0": 2, "0.2": 3, "0.3": b"User:usual", "0.4": b"*", "0.5": 3, "0.6": 3},
    "DeleteAcls": {"0.0": 2, "0.2": 3, "0.3": b"User:usual", "0.4": b"*", "0.5": 3, "0.6": 3},
    "DescribeConfigs": {"0.0": 2, "0.2": b"retention.ms", "1": 1, "2": 1},
    "AlterConfigs": {"0.0": 2, "0.2.0": b"retention.ms", "0.2.1": b"1000000"},
    "IncrementalAlterConfigs": {"0.0": 2, "0.2.0": b"retention.ms", "0.2.2": b"1000000"},
    "DescribeClientQuotas": {"0.0": b"user"},
    "AlterClientQuotas": {"0.0.0": b"user", "0.1.0": b"producer_byte_rate", "0.1.2": 1},
    "AlterUserScramCredentials": {"0.1": 1, "1.1": 1, "1.2": 4096, "1.4": bytes(32)},
    "DescribeQuorum": {"0.0": b"__cluster_metadata"},
    "ListTransactions": {"2": -1},
    "ConsumerGroupHeartbeat": {"3": None, "5": 10_000, "8": b"uniform"},
    "ListConfigResources": {"0": 2},
    "DescribeTopicPartitions": {"1": 2000},
    "ShareFetch": {"5": 1 << 20, "6": 500, "7": 500},
}


class Kafka(Encoding):
    frame, longest_list, longest_text = 100 << 20, ELEMENTS, 32_767

    def __init__(self, name: str, version: int, is_flexible: bool) -> None:
        self.values, self.version, self.is_flexible = VALUES.get(name, {}), version, is_flexible
        # Only null stands for all in these.
        self.empty = -1 if name in ("DescribeConfigs", "OffsetFetch", "DescribeShareGroupOffsets") else 0

    def parse(self, tokens: list[str], path: str = "", name: str = "") -> Field:
        token = tokens.pop(0)
        if token in "[(":
            inner = self.parse(tokens, path)
            tokens.pop(0)
            return Field("list" if token == "[" else "struct", name, parts=[inner], wire=token)
        if token == "{":
            parts, position = [], 0
            while tokens[0] != "}":
                part = self.parse(tokens, f"{path}.{position}".strip("."), str(position))
                first, last = re.split("[-+]", tokens.pop(0)[1:-1]) if tokens[0][1:2].isdigit() else ("0", "")
                if int(first) <= self.version <= int(last or self.version):
                    parts.append(part)
                position += 1
            tokens.pop(0)
            return Field("struct", name, parts=parts, wire=token)
        value = self.values.get(path, 0 if token in WIDTHS else TOPIC_ID if token == "uuid" else NAME)
        if isinstance(value, int):
            return Field("number" if WIDTHS[token] >= 4 else "fixed", name, value.to_bytes(WIDTHS[token], signed=True))
        return Field("fixed", name, value or b"") if token == "uuid" else Field("text", name, value or b"", wire="null" if value is None else token)

    def number(self, of: Field, value: int) -> bytes:
        return value.to_bytes(len(of.usual))

    def wrap(self, of: Field, content: Pieces, count: int) -> Pieces:
        if of.kind == "struct":
            return [b"\1", *content] if of.wire == "(" else [*content, b"\0" * self.is_flexible]
        if of.kind not in ("list", "text"):
            return content
        width = 2 if of.wire in ("string", "null") else 4
        if width == 2 and not self.is_flexible:
            content = [b"".join(content[:2])[:self.longest_text]]
        length = (count or self.empty) if of.kind == "list" else -1 if of.wire == "null" and not any(content) else size_of(content)
        return [varint(length + 1) if self.is_flexible else length.to_bytes(width, signed=True), *content]


def sender(node: Node, key: int, version: int, is_flexible: bool, user: str, body: Pieces) -> Callable[[], str]:
    body = with_topic_id([b"\0" * is_flexible, *body], node.topic_id) or [b""]

    def send() -> str:
        with contextlib.closing(node.kafka(user)) as connection:
            return f"{len(connection.call(key, version, *body).data)} bytes"
    return send


def requests(node: Node) -> Iterator[tuple[str, Iterator[Case]]]:
    table = (ROOT / "node/src/front/kafka/requests.rs").read_text()
    rows = re.findall(r"(\w+)\(\w+\), versions (\d+)\.\.=(\d+), flexible (\w+),.*?\bshape (\{.*?\})(?=;\n|\s+=>)", table, re.S)
    with contextlib.closing(node.kafka("admin")) as connection:
        served = connection.call(18, 0, b"")
    keys = [served.take("hhh")[0] for _ in range(served.take("hi")[1])]
    for key, (name, oldest, newest, flexible, tagged) in zip(keys, rows, strict=True):
        shape = re.sub(r"tag \d+ (\w+|\{.*?\})\(\d+\+\)|nullable", "", tagged)
        replaced = [int(last) for last in re.findall(r"(?:string|\])\(\d+-(\d+)\)", shape) if int(last) >= int(oldest)]
        for version in sorted({int(newest), max(replaced, default=int(newest))}):
            encoding = Kafka(name, version, flexible != "NEVER" and version >= int(flexible))
            request = encoding.parse(re.findall(r"\(\d+[-+]\d*\)|\w+|[][{}()]", shape))
            yield f"kafka {name} {version}", encoding.cases(request, partial(sender, node, key, version, encoding.is_flexible))
