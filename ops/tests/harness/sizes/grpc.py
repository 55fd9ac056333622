"""The methods of the .proto files, and as much of HTTP/2 (RFC 9113) as one call needs."""
import re
import socket
import struct
from collections.abc import Callable, Iterator
from functools import partial

from ..batches import batch
from ..script import ROOT
from .node import PATIENCE, Node
from .shapes import NAME, TOPIC_ID, Case, Encoding, Field, Pieces, size_of, varint, with_topic_id

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
FRAME_BYTES, FIRST_WINDOW, WINDOW = 16_384, 65_535, 1 << 30
# Values that get a request past its first checks. Other numbers are 0.
NUMBERS = {"leader_epoch": -1, "last_fetched_epoch": -1, "generation": -1, "max_bytes": 1 << 20, "max_records": 10, "session_timeout_ms": 10_000,
           "rebalance_timeout_ms": 100, "transaction_timeout_ms": 10_000, "resource": 1, "pattern": 1, "operation": 2, "permission": 1, "outcome": 1,
           "lock_ms": 1000, "version": 1}
TEXTS = {"topic_id": TOPIC_ID, "batches": batch([(None, b"1")]), "principal": b"User:usual", "host": b"*", "schema_type": b"AVRO", "text": b'"string"',
         **dict.fromkeys(("member_id", "instance_id", "metadata", "rule_set", "format", "guid", "authorization", "after", "mechanism"), b"")}
# A node would connect to these or open them. They stay empty, and `bootstrap` names only the node itself.
LEFT_OUT = ("token_url", "file")


class Protobuf(Encoding):
    longest_list, longest_text = 100_000, 1 << 20

    def __init__(self, service: str) -> None:
        self.frame = (64 if service in ("Strandline", "Transactions") else 4) << 20

    def number(self, of: Field, value: int) -> bytes:
        return bytes([value & 127 | 128, value >> 7 & 127 | 128, value >> 14])

    def wrap(self, of: Field, content: Pieces, count: int) -> Pieces:
        if not of.wire:
            return content
        return [varint(int(of.wire) << 3) if of.kind == "number" else varint(int(of.wire) << 3 | 2) + varint(size_of(content)), *content]


def fields(node: Node, messages: dict[str, str], message: str) -> Iterator[Field]:
    for label, kind, name, number in re.findall(r"(repeated )?(map<[^>]*>|\w+) (\w+) = (\d+)", messages[message]):
        if name in LEFT_OUT:
            continue
        if name == "bootstrap":
            one = Field("fixed", usual=node.cluster.bootstrap.encode())
        elif kind.startswith("map<"):
            one = Field("struct", parts=[Field("text", "key", b"retention.ms", wire="1"),
                                         Field("text" if "string>" in kind else "number", "value", b"9", wire="2")])
        elif kind in messages:
            one = Field("struct", parts=list(fields(node, messages, kind)))
        elif kind in ("string", "bytes"):
            one = Field("text", usual=b"" if (message, name) == ("ProduceRequest", "transactional_id") else TEXTS.get(name, NAME))
        else:
            one = Field("number", usual=varint(NUMBERS.get(name, 0)))
        if label and one.kind == "number":
            yield Field("list", name, parts=[one], wire=number)
        elif label or kind.startswith("map<"):
            one.wire = number
            yield Field("list", name, parts=[one])
        elif kind != "RegistryCaller":  # only gateways may name a caller
            one.name, one.wire = name, number
            yield one


def call(node: Node, path: str, is_stream: bool, user: str, message: Pieces) -> str:
    """Returns after the first message of the response."""
    with node.trust_h2.wrap_socket(socket.create_connection(("127.0.0.1", node.cluster.grpc_port), PATIENCE), server_hostname="127.0.0.1") as link, \
            link.makefile("rb") as incoming:
        def write(kind: int, flags: int, stream: int, payload: bytes) -> None:
            link.sendall(len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload)

        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        link.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        write(SETTINGS, 0, 0, struct.pack(">HI", 4, WINDOW))
        write(WINDOW_UPDATE, 0, 0, WINDOW.to_bytes(4))
        headers = {":method": "POST", ":scheme": "https", ":path": path, ":authority": "127.0.0.1", "content-type": "application/grpc",
                   "te": "trailers", "authorization": node.authorization(user)}
        write(HEADERS, 4, 1, "".join(f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in headers.items()).encode())
        sent, windows, response = 0, [FIRST_WINDOW, FIRST_WINDOW], bytearray()
        unsent = [memoryview(piece) for piece in reversed(message)]
        while len(response) < 5 + int.from_bytes(response[1:5]):
            while unsent and (size := min(FRAME_BYTES, min(windows) - sent, len(unsent[-1]))) > 0:
                piece = unsent.pop()
                if size < len(piece):
                    unsent.append(piece[size:])
                write(DATA, int(not unsent and not is_stream), 1, bytes(piece[:size]))
                sent += size
            if len(head := incoming.read(9)) < 9:
                return "closed"
            (kind, flags, stream), payload = struct.unpack(">BBI", head[3:]), incoming.read(int.from_bytes(head[:3]))
            if kind == DATA:
                response += payload
            elif kind == WINDOW_UPDATE:
                windows[stream] += int.from_bytes(payload)
            elif kind == SETTINGS and not flags:
                windows[1] += dict(struct.iter_unpack(">HI", payload)).get(4, FIRST_WINDOW) - FIRST_WINDOW
                write(SETTINGS, 1, 0, b"")
            elif kind == PING and not flags:
                write(PING, 1, 0, payload)
            elif kind in (RST_STREAM, GOAWAY) or (kind == HEADERS and flags & 1):
                return "refused"
    return f"{len(response)} bytes " + b" ".join(re.findall(rb"[ -~]{12,}", response[:100])).decode()


def sender(node: Node, path: str, is_stream: bool, user: str, body: Pieces) -> Callable[[], str]:
    return partial(call, node, path, is_stream, user, with_topic_id([size_of(body).to_bytes(5), *body], node.topic_id))


def requests(node: Node) -> Iterator[tuple[str, Iterator[Case]]]:
    files = [path.read_text() for path in sorted((ROOT / "client/wire/proto").glob("*.proto"))]
    source = " ".join(re.sub("//.*", "", "\n".join(text for text in files if "package strandline.v1;" in text)).split())
    messages = dict(re.findall(r"message (\w+) \{((?:[^{}]|\{[^{}]*\})*)\}", source))
    for service, methods in re.findall(r"service (\w+) \{(.*?)\}", source):
        for method, stream, message in re.findall(r"rpc (\w+)\((stream )?(\w+)\)", methods):
            request = Field("struct", parts=list(fields(node, messages, message)))
            yield f"grpc {method}", Protobuf(service).cases(request, partial(sender, node, f"/strandline.v1.{service}/{method}", bool(stream)))
