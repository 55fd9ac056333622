"""An S3 server on the loopback interface, behind a relay that delays and counts its requests."""
import contextlib
import http.client
import os
import socket
import threading
import time
from collections import Counter
from pathlib import Path
from typing import Self

from .cluster import wait
from .script import free_ports
from .server import Server

USER, PASSWORD = "tester", "tester-secret"


class Minio:
    """Runs while the context is entered. `minio` must be on the PATH."""
    location = "s3://records/tiered"

    def __init__(self, directory: Path, delay: float, yields: bool = False) -> None:
        """`delay`: seconds that are added to each request. `yields`: server and relay only get processor time that others leave."""
        self.yields = yields
        self.directory, self.delay, self.port = directory, delay, free_ports(1)
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=1024)
        # Requests by their method, and the bytes of all responses as "sent".
        self.counts: Counter[str] = Counter()
        self.lock = threading.Lock()
        settings = {"endpoint": f"http://127.0.0.1:{self.listener.getsockname()[1]}", "access-key-id": USER, "secret-access-key": PASSWORD}
        self.flags = [f"--remote-log-{key}={value}" for key, value in {"location": self.location, **settings}.items()]
        self.variables = {f"STRANDLINE_REMOTE_LOG_{key.upper().replace('-', '_')}": value for key, value in settings.items()}

    def __enter__(self) -> Self:
        (self.directory / "data/records").mkdir(parents=True)
        self.start()
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        self.kill()

    def start(self) -> None:
        variables = [f"MINIO_ROOT_USER={USER}", f"MINIO_ROOT_PASSWORD={PASSWORD}", "MINIO_UPDATE=off", "MINIO_CALLHOME_ENABLE=off", "MINIO_BROWSER=off"]
        policy = ["chrt", "--idle", "0"] if self.yields else []
        self.server = Server([*policy, "env", *variables, "minio", "server", "data", "--certs-dir", "certs", "--address", f"127.0.0.1:{self.port}"],
                             self.directory / "minio.txt")

        def is_ready() -> bool:
            self.server.check()
            with contextlib.suppress(OSError), contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=5)) as connection:
                connection.request("GET", "/minio/health/cluster")
                return connection.getresponse().status == 200
            return False
        wait("MinIO", is_ready, 120)

    def kill(self) -> None:
        self.server.stop()

    def _accept(self) -> None:
        if self.yields:
            # For this thread and those that it starts.
            os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._relay, args=[self.listener.accept()[0]], daemon=True).start()

    def _relay(self, client: socket.socket) -> None:
        # HTTP/1.1 without pipelining: the first bytes after a response begin a request.
        has_responded = True

        def copy(source: socket.socket, target: socket.socket) -> None:
            nonlocal has_responded
            buffer = memoryview(bytearray(1 << 18))
            with contextlib.suppress(OSError):
                target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while length := source.recv_into(buffer):
                    begins, has_responded = has_responded and source is client, target is client
                    with self.lock:
                        self.counts["sent"] += length if target is client else 0
                        self.counts.update([bytes(buffer[:7]).decode("latin-1").partition(" ")[0]] if begins else [])
                    if begins:
                        time.sleep(self.delay)
                    target.sendall(buffer[:length])
            with contextlib.suppress(OSError):
                target.shutdown(socket.SHUT_RDWR)

        with contextlib.suppress(OSError), client, socket.create_connection(("127.0.0.1", self.port)) as server:
            responses = threading.Thread(target=copy, args=[server, client], daemon=True)
            responses.start()
            copy(client, server)
            responses.join()
