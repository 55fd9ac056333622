"""Record batches as producers write them (format 2), with any field chosen freely."""
import base64
import struct
import time
from collections.abc import Sequence

Record = tuple[bytes | None, bytes | None]


def _table() -> list[int]:
    table = []
    for byte in range(256):
        value = byte
        for _ in range(8):
            value = value >> 1 ^ (0x82F63B78 if value & 1 else 0)
        table.append(value)
    return table


TABLE = _table()


def crc32c(data: bytes) -> int:
    value = 0xFFFFFFFF
    for byte in data:
        value = TABLE[(value ^ byte) & 255] ^ value >> 8
    return value ^ 0xFFFFFFFF


def varint(number: int) -> bytes:
    rest, out = (number << 1 ^ number >> 63) & 0xFFFFFFFFFFFFFFFF, bytearray()
    while rest > 127:
        out.append(rest & 127 | 128)
        rest >>= 7
    return bytes([*out, rest])


def field(data: bytes | None) -> bytes:
    return varint(-1) if data is None else varint(len(data)) + data


def batch(records: Sequence[Record], timestamp: int | None = None, producer: int = -1, epoch: int = -1, sequence: int = -1,
          attributes: int = 0, deltas: Sequence[int] | None = None) -> bytes:
    """`timestamp` in ms since 1970, by default now; `deltas` are the records' offsets within the batch."""
    at = int(time.time() * 1000) if timestamp is None else timestamp
    body = b""
    for delta, (key, value) in zip(deltas or range(len(records)), records, strict=True):
        record = b"\0" + varint(0) + varint(delta) + field(key) + field(value) + varint(0)
        body += varint(len(record)) + record
    checked = struct.pack(">hiqqqhii", attributes, len(records) - 1, at, at, producer, epoch, sequence, len(records)) + body
    rest = struct.pack(">ibI", -1, 2, crc32c(checked)) + checked
    return struct.pack(">qi", 0, len(rest)) + rest


def text(data: bytes) -> str:
    """Bytes as the JSON of a request has them."""
    return base64.b64encode(data).decode()
