"""Runs the container image with bubblewrap, and does what an engine does around it: names, published ports and `exec`."""
import contextlib
import json
import os
import re
import shutil
import signal
import socket
import stat
import subprocess
import tarfile
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ..cluster import wait
from ..namespaces import Host
from ..script import ROOT

USER = 65532
# Time for anything that takes a moment on an idle machine.
SOON = 180.0


@contextlib.contextmanager
def work_directory() -> Iterator[Path]:
    """A temporary directory that the image's user can enter. After a failure, prints the ends of the logs in it."""
    with tempfile.TemporaryDirectory(prefix="strandline-containers-") as name:
        work = Path(name)
        work.chmod(0o755)
        (work / "logs").mkdir()
        try:
            yield work
        except Exception:
            for log in sorted((work / "logs").iterdir(), key=lambda log: log.stat().st_mtime)[-8:]:
                print(f"--- {log.name}", *(line[:240] for line in log.read_text().splitlines()[-12:]), sep="\n")
            raise


@dataclass
class Image:
    """The files of an image, and its `config` as an engine reads it."""

    root: Path
    config: dict[str, Any]

    @staticmethod
    def build(program: Path, work: Path) -> Image:
        """Builds the image with ops/package/image, and unpacks the archive."""
        built = subprocess.run([ROOT / "ops/package/image", program, work], stdout=subprocess.PIPE, text=True, check=True)
        return Image.unpack(Path(built.stdout.strip()), work)

    @staticmethod
    def unpack(path: Path, work: Path) -> Image:
        with tarfile.open(path) as archive:
            def read(name: str) -> bytes:
                member = archive.extractfile(name)
                assert member, name
                return member.read()

            manifest, = json.loads(read("manifest.json"))
            image = Image(work / "image", json.loads(read(manifest["Config"]))["config"])
            image.root.mkdir()
            for layer in manifest["Layers"]:
                subprocess.run(["tar", "--extract", "--numeric-owner", "--directory", image.root], input=read(layer), check=True)
        return image

    def copy(self, root: Path) -> Image:
        subprocess.run(["cp", "--archive", "--link", self.root, root], check=True)
        return Image(root, self.config)

    def with_program(self, name: str) -> Image:
        """Another image that also has a program of this machine."""
        image, program = self.copy(self.root.with_name(f"image-{name}")), shutil.which(name)
        assert program, f"{name} is missing"
        shutil.copy(program, image.root / "usr/bin")
        libraries = subprocess.run(["ldd", program], capture_output=True, text=True).stdout
        for library in re.findall(r"/\S+", libraries):
            target = image.root / os.path.normpath(library).lstrip("/")
            if not target.exists():
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(library, target)
        return image


class Names:
    """A hosts file, which stands for the DNS of a network."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.addresses: dict[str, str] = {}
        path.touch(0o644)
        self.set({})

    def set(self, addresses: Mapping[str, str]) -> None:
        self.addresses = dict(addresses)
        text = "".join(f"{address} {name}\n" for name, address in {"localhost": "127.0.0.1", **addresses}.items())
        # The file is mounted, so it must stay the same one. Readers must not find it empty.
        with open(self.path, "r+") as file:
            file.write(text.ljust(self.path.stat().st_size, "\n"))

    def add(self, name: str, address: str) -> None:
        self.set(self.addresses | {name: address})


@dataclass
class Options:
    """The options of `docker run`. The root is always read-only, and a user other than root has no capabilities."""

    arguments: Sequence[str] = ()
    entrypoint: Sequence[str] | None = None
    variables: Mapping[str, str] = field(default_factory=dict)
    # By path in the container: the directory, and whether it is read-only.
    mounts: Mapping[str, tuple[Path, bool]] = field(default_factory=dict)
    user: int | None = None
    open_files: int | None = None


def new_volume(directory: Path, image: Image, mount_point: str) -> Path:
    """Creates a volume unless it exists. As in Docker, it takes the owner and the mode of the image's directory."""
    if not directory.exists():
        directory.mkdir(parents=True)
        with contextlib.suppress(FileNotFoundError):
            original = (image.root / mount_point.lstrip("/")).stat()
            os.chown(directory, original.st_uid, original.st_gid)
            directory.chmod(stat.S_IMODE(original.st_mode))
    return directory


class Container:
    """A process 1 in the image's root. It ends with the thread that started it. Its host name is the name of `host`."""

    def __init__(self, image: Image, host: Host, names: Names, options: Options) -> None:
        work, config = image.root.parent, image.config
        directory = Path(tempfile.mkdtemp(dir=work, prefix="container-"))
        directory.chmod(0o755)
        root = image.copy(directory / "root").root
        self.host, self.log = host, work / "logs" / f"{host.name}.txt"
        self.user = int(config["User"].partition(":")[0]) if options.user is None else options.user
        self.variables = dict(pair.split("=", 1) for pair in config["Env"]) | {"HOSTNAME": host.name, **options.variables}
        self.health_check: list[str] = config["Healthcheck"]["Test"]

        mounts = {path: (new_volume(directory / "volumes" / path.lstrip("/"), image, path), False) for path in config["Volumes"]}
        (root / "etc/hosts").touch()
        sandbox: list[str | Path] = ["--ro-bind", root, "/", "--dev", "/dev", "--proc", "/proc", "--ro-bind", names.path, "/etc/hosts"]
        for path, (source, read_only) in (mounts | dict(options.mounts)).items():
            (root / path.lstrip("/")).mkdir(parents=True, exist_ok=True)
            sandbox += ["--ro-bind" if read_only else "--bind", source, path]
        for name, value in self.variables.items():
            sandbox += ["--setenv", name, value]
        if options.entrypoint is None:
            command = [*config["Entrypoint"], *(options.arguments or config.get("Cmd") or [])]
        else:
            command = [*options.entrypoint, *options.arguments]

        limit = ["prlimit", f"--nofile={options.open_files}"] if options.open_files else []
        report, reporter = os.pipe()
        with open(self.log, "a") as log, open(report) as reported:
            self.process = subprocess.Popen(
                host.command(*limit, "setpriv", f"--reuid={self.user}", f"--regid={self.user}", "--clear-groups", "bwrap", "--die-with-parent",
                             "--unshare-pid", "--as-pid-1", "--unshare-uts", "--hostname", host.name, "--chdir", config["WorkingDir"],
                             "--info-fd", str(reporter), "--clearenv", *sandbox, "--", *command),
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, pass_fds=[reporter], cwd="/")
            os.close(reporter)
            self.pid: int = json.load(reported)["child-pid"]
        wait(f"the start of {host.name}", self._has_entered, SOON)

    def _has_entered(self) -> bool:
        try:
            return Path(f"/proc/{self.pid}/comm").read_text() != "bwrap\n"
        except OSError:
            return True

    @property
    def exit_code(self) -> int | None:
        return self.process.poll()

    def exec(self, *command: str, seconds: float = SOON) -> subprocess.CompletedProcess[str]:
        """Runs a command as `docker exec` does: with the container's variables, not those of its process 1."""
        enter = [shutil.which("nsenter") or "nsenter", f"--target={self.pid}", "--mount", "--pid", "--uts", "--net", "--root", "--wd",
                 f"--setuid={self.user}", f"--setgid={self.user}"]
        return subprocess.run([*enter, *command], env=self.variables, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=seconds)

    def is_healthy(self) -> bool:
        if self.exit_code is not None:
            raise RuntimeError(f"{self.host.name} has ended with {self.exit_code}")
        kind, *command = self.health_check
        return self.exec(*(command if kind == "CMD" else ["sh", "-c", *command])).returncode == 0

    def signal(self, number: int) -> None:
        if self.exit_code is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def stop(self, seconds: float = SOON) -> int:
        """Sends SIGTERM, and SIGKILL after `seconds`. Returns the exit code."""
        self.signal(signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(seconds)
        self.signal(signal.SIGKILL)
        return self.process.wait()


class Forwarder:
    """A published port. It accepts connections on one host, and connects from another one to the address that `target` returns."""

    def __init__(self, front: Host, address: tuple[str, int], back: Host, target: Callable[[], tuple[str, int] | None]) -> None:
        self.back, self.target = back, target
        with front.entered():
            self.listener = socket.create_server(address)
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=[self.listener.accept()[0]], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError):
            if target := self.target():
                with self.back.entered():
                    server = socket.create_connection(target)
                with server:
                    responses = threading.Thread(target=self._copy, args=[server, client], daemon=True)
                    responses.start()
                    self._copy(client, server)
                    responses.join()

    @staticmethod
    def _copy(source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        # Closing alone would not end the `accept` of the other thread.
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
