"""A connection with several requests in flight, which copies neither batches nor responses."""
import socket
import struct
from contextlib import suppress
from typing import Self

from harness import wire

TIMEOUT_SECONDS = 30
RESPONSE_BYTES_MAX = 64 << 20


class Connection:
    """Fails if the broker is silent for `TIMEOUT_SECONDS`. Closes when its context ends."""

    def __init__(self, address: wire.Address, client_id: str = "thin") -> None:
        self._client_id = wire.text(client_id)
        self._socket = socket.create_connection(address, TIMEOUT_SECONDS)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._buffer = bytearray()
        self._sent = 0
        self._received = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def fileno(self) -> int:
        return self._socket.fileno()

    def wait_without_limit(self) -> None:
        """Removes the timeout. Only `interrupt` ends a wait then."""
        self._socket.settimeout(None)

    def interrupt(self) -> None:
        """Lets the calls of other threads fail."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    @property
    def in_flight(self) -> int:
        """The number of requests without a response."""
        return self._sent - self._received

    def send(self, key: int, version: int, body: bytes, batch: bytes = b"") -> None:
        """Sends a request that consists of `body` and then `batch`."""
        request = struct.pack(">hhi", key, version, self._sent) + self._client_id + body
        length = struct.pack(">i", len(request) + len(batch))
        # MSG_MORE keeps a small request in one packet, so that the broker wakes up once.
        self._socket.sendall(length + request, socket.MSG_MORE if batch else 0)
        if batch:
            self._socket.sendall(batch)
        self._sent += 1

    def receive(self) -> Response:
        """The response to the oldest request in flight. The next call overwrites it."""
        length = int.from_bytes(self._read(4), "big")
        if length > RESPONSE_BYTES_MAX:
            raise wire.Refused(f"a response has {length} bytes, and the limit is {RESPONSE_BYTES_MAX}")
        response = Response(self._read(length))
        correlation_id = response.number("i")
        if correlation_id != self._received:
            raise wire.Refused(f"expected the response to request {self._received}, but received that to {correlation_id}")
        self._received += 1
        return response

    def _read(self, length: int) -> memoryview:
        if len(self._buffer) < length:
            self._buffer = bytearray(length)
        data = memoryview(self._buffer)[:length]
        filled = 0
        while filled < length:
            count = self._socket.recv_into(data[filled:])
            if not count:
                raise wire.Refused("the broker closed the connection")
            filled += count
        return data


class Response:
    """Reads the fields of a response in order. A `form` is a format of the module `struct`."""

    def __init__(self, data: memoryview) -> None:
        self._rest = data

    def take(self, length: int) -> memoryview:
        """The next bytes; none for a negative length, which stands for null."""
        length = max(length, 0)
        if length > len(self._rest):
            raise wire.Refused(f"a response ends {length - len(self._rest)} bytes early")
        taken = self._rest[:length]
        self._rest = self._rest[length:]
        return taken

    def numbers(self, form: str) -> tuple[int, ...]:
        length = struct.calcsize(">" + form)
        return struct.unpack(">" + form, self.take(length))

    def number(self, form: str) -> int:
        return self.numbers(form)[0]

    def enter_topic(self) -> int:
        """Skips to the partitions of the only topic, and returns their number."""
        topics = self.number("i")
        if topics != 1:
            raise wire.Refused(f"a response has {topics} topics instead of one")
        name_length = self.number("h")
        self.take(name_length)
        return self.number("i")
