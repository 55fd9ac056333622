"""One secured node with little memory, its users, and the measurement of one request."""
import base64
import contextlib
import http.client
import json
import os
import ssl
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import NamedTuple

from .. import wire
from ..cluster import Cluster
from .shapes import NAME

MEMORY_MIB = 512
PARTITIONS = 12
# Seconds after which a request counts as unanswered.
PATIENCE = 90


class Measurement(NamedTuple):
    response: str
    seconds: float
    processor_seconds: float
    # The longest wait of the second user.
    other_seconds: float
    mib: int


class Node:
    def __init__(self, binary: Path, port: int | None, at_once: int) -> None:
        self.binary, self.port, self.at_once, self.running = binary, port, at_once, contextlib.ExitStack()

    def start(self) -> None:
        """Replaces the node by an empty one."""
        self.stop()
        flags = [f"--memory-limit-bytes={MEMORY_MIB}MiB", "--worker-threads=2", "--group-initial-rebalance-delay-ms=0"]
        self.cluster = self.running.enter_context(Cluster(self.binary, port=self.port, flags=flags, secure=True, size=1, spacing=5))
        admin = self.cluster.login() or {}
        self.ca, self.password, self.process = admin["ca"], admin["password"], Path(f"/proc/{self.cluster.pid(1)}")
        self.trust, self.trust_h2 = ssl.create_default_context(cafile=self.ca), ssl.create_default_context(cafile=self.ca)
        self.trust_h2.set_alpn_protocols(["h2"])
        for user in ("nobody", "other"):
            self.change("/v1/users", {"name": user, "password": self.password})
        self.change("/v1/topics", {"name": "other", "partitions": 1})
        self.cluster.cli("acl", "add", "--user", "other", "--producer", "--topic", "other")
        self.other = self.running.enter_context(contextlib.closing(self.https()))
        self.serve_other()
        self.restore_topic()

    def stop(self) -> None:
        self.running.close()

    def restore_topic(self) -> None:
        path = f"/v1/topics/{NAME.decode()}"
        if self.http("admin", "GET", path)[0] == 404:
            self.change("/v1/topics", {"name": NAME.decode(), "partitions": PARTITIONS})
            wire.Cluster(self.cluster.bootstrap, self.cluster.login()).offsets(NAME.decode(), wire.LATEST)  # waits for the leaders
        # Metadata 10 has the id after the name.
        with contextlib.closing(self.kafka("admin")) as connection:
            described = connection.call(3, 10, b"\0\2" + uuid.UUID(int=0).bytes + bytes([len(NAME) + 1]) + NAME + bytes(5))
        self.topic_id = described.data.partition(NAME)[2][:16]

    def change(self, path: str, document: object) -> bytes:
        status, body = self.http("admin", "POST", path, json.dumps(document).encode())
        assert status < 300, (path, status, body)
        return body

    def authorization(self, user: str) -> str:
        return "Basic " + base64.b64encode(f"{user}:{self.password}".encode()).decode()

    def https(self) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection("127.0.0.1", self.cluster.http_port, timeout=PATIENCE, context=self.trust)

    def http(self, user: str, method: str, path: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> tuple[int, bytes]:
        with contextlib.closing(self.https()) as connection:
            # A refusal may come before the body is sent.
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                connection.request(method, path, body, {"authorization": self.authorization(user), "content-type": "application/json", **(headers or {})})
            response = connection.getresponse()
            return response.status, b"" if "event-stream" in response.getheader("content-type", "") else response.read()

    def kafka(self, user: str) -> wire.Connection:
        return wire.Connection("127.0.0.1", self.cluster.kafka_port, {"ca": self.ca, "user": user, "password": self.password}, PATIENCE)

    def serve_other(self) -> float:
        """Seconds for a write of the second user, which passes the gateway, gRPC and the disk."""
        began = time.monotonic()
        self.other.request("POST", "/v1/topics/other/records", b'{"value":1}', {"authorization": self.authorization("other")})
        response = self.other.getresponse()
        body = response.read()
        if response.status != 200:
            raise RuntimeError(f"the second user got {response.status} {body[:200]!r}")
        return time.monotonic() - began

    def mib(self, name: str) -> int:
        return int((self.process / "status").read_text().partition(f"{name}:")[2].split()[0]) // 1024

    def processor_seconds(self) -> float:
        return sum(map(int, (self.process / "stat").read_text().rpartition(")")[2].split()[11:13])) / os.sysconf("SC_CLK_TCK")

    def measure(self, send: Callable[[], str], most_processor_seconds: float) -> Measurement:
        """Kills the node if it passes its memory, as a container would, or computes for longer than given."""
        def timed() -> tuple[str, float]:
            try:
                response = send()
            except (ConnectionError, ssl.SSLError, wire.Refused):
                response = "closed"
            return response, time.monotonic() - began

        def other_user() -> float:
            longest = self.serve_other()
            while wait(sent, 0.1).not_done:
                longest = max(longest, self.serve_other())
            return longest

        (self.process / "clear_refs").write_text("5")  # resets the peak
        began, used, at_once = time.monotonic(), self.processor_seconds(), self.at_once
        with ThreadPoolExecutor(at_once + 1) as pool:
            sent = [pool.submit(timed) for _ in range(at_once)]
            other = pool.submit(other_user)
            while True:
                is_done = bool(wait([other], 0.05).done) and not wait(sent, 0.05).not_done
                peak, computed = self.mib("VmHWM"), (self.processor_seconds() - used) / at_once
                if peak >= MEMORY_MIB or computed > most_processor_seconds:
                    self.cluster.kill(1)
                    raise RuntimeError(f"killed at {peak} MiB, after {computed:.1f} processor seconds")
                if is_done:
                    return Measurement(sent[0].result()[0], max(one.result()[1] for one in sent) / at_once, computed, other.result(), peak)
