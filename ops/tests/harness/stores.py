"""Object stores on the loopback interface, behind a relay that delays and counts their requests."""
import base64
import contextlib
import email.utils
import hmac
import http.client
import os
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Self

from .cluster import wait
from .ports import free_ports
from .server import Server

# Azure requires Base64.
USER, PASSWORD = "tester", "testersecret"


class Store:
    """Runs while the context is entered. Its `program` must be on the PATH."""
    program: str
    installation: str
    location: str
    server: Server
    path = ""
    is_cut_off = False

    def __init__(self, directory: Path, delay: float, yields: bool = False, host: str = "127.0.0.1") -> None:
        """`delay`: seconds that are added to each request. `yields`: server and relay only get processor time that others leave.
        `host`: the address of the relay, for nodes in network namespaces."""
        self.yields = yields
        self.directory, self.delay, self.port = directory, delay, free_ports(1)
        self.listener = socket.create_server((host, 0), backlog=1024)
        # Requests by their method, and the bytes of all responses as "sent".
        self.counts: Counter[str] = Counter()
        self.lock = threading.Lock()
        settings = {"endpoint": f"http://{host}:{self.listener.getsockname()[1]}{self.path}",
                    "access-key-id": USER, "secret-access-key": PASSWORD}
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
        self.server.stop()

    def start(self) -> None:
        """Starts the server, or ends an outage."""
        raise NotImplementedError

    def kill(self) -> None:
        """Begins an outage."""
        self.server.stop()

    def _run(self, command: list[str], is_ready: Callable[[http.client.HTTPConnection], bool]) -> None:
        self.server = Server([*(["chrt", "--idle", "0"] if self.yields else []), "env", *command], self.directory / "server.txt")

        def responds() -> bool:
            self.server.check()
            with contextlib.suppress(OSError), contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=5)) as connection:
                return is_ready(connection)
            return False
        wait(self.program, responds, 120)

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
                while (length := source.recv_into(buffer)) and not self.is_cut_off:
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


class Minio(Store):
    """An S3 server."""
    program, location = "minio", "s3://records/tiered"
    installation = "`micromamba create -p DIR -c conda-forge minio-server` installs it in DIR/bin"

    def start(self) -> None:
        def is_ready(connection: http.client.HTTPConnection) -> bool:
            connection.request("GET", "/minio/health/cluster")
            return connection.getresponse().status == 200
        variables = [f"MINIO_ROOT_USER={USER}", f"MINIO_ROOT_PASSWORD={PASSWORD}", "MINIO_UPDATE=off", "MINIO_CALLHOME_ENABLE=off", "MINIO_BROWSER=off"]
        self._run([*variables, self.program, "server", "data", "--certs-dir", "certs", "--address", f"127.0.0.1:{self.port}"], is_ready)


class Azurite(Store):
    """Microsoft's emulator of Azure Blob Storage."""
    program, location, path = "azurite-blob", "az://records/tiered", f"/{USER}"
    installation = "`npm install --prefix DIR azurite` installs it in DIR/node_modules/.bin"

    def start(self) -> None:
        if not self.is_cut_off:
            self._run([f"AZURITE_ACCOUNTS={USER}:{PASSWORD}", self.program, "--disableTelemetry", "--silent", "--location", "data",
                       "--blobHost", "127.0.0.1", "--blobPort", str(self.port)], self._create_container)
        self.is_cut_off = False

    def kill(self) -> None:
        """Breaks its connections. It saves its index only now and then, so a kill would lose acknowledged objects."""
        self.is_cut_off = True

    def _create_container(self, connection: http.client.HTTPConnection) -> bool:
        headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        # Shared Key signs the method, eleven standard headers that are empty here, Azure's own headers, and the resource.
        lines = ["PUT", *[""] * 11, *(f"{name}:{value}" for name, value in headers.items()), f"/{USER}{self.path}/records", "restype:container"]
        signature = base64.b64encode(hmac.digest(base64.b64decode(PASSWORD), "\n".join(lines).encode(), "sha256")).decode()
        connection.request("PUT", f"{self.path}/records?restype=container", headers=headers | {"Authorization": f"SharedKey {USER}:{signature}"})
        return connection.getresponse().status in (201, 409)
