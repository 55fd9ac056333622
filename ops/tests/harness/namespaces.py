"""Hosts on a private network, each in a network namespace of its own. Needs root, `iproute2` and, for rules, `nftables`.

The namespaces have no names and no link to the machine's network, so runs can be side by side with the same addresses. Only this
process and the processes in a namespace keep it alive: the kernel removes it with its links and rules even after `kill -9`.
"""
import contextlib
import ctypes
import ipaddress
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Self

CLONE_NEWNET = 0x4000_0000
# Python has `os.setns` and `os.unshare` only from 3.12 on.
LIBC = ctypes.CDLL(None, use_errno=True)


def _check(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), f"network namespaces need root, or `unshare --map-root-user --net`: {os.strerror(ctypes.get_errno())}")


def _open_current() -> int:
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


@contextlib.contextmanager
def _returning() -> Iterator[None]:
    """Moves this thread back to its current namespace at the end."""
    home = _open_current()
    try:
        yield
    finally:
        result = LIBC.setns(home, CLONE_NEWNET)
        os.close(home)
        _check(result)


class Host:
    """A network namespace with its own loopback interface. `address` is its address on the first network that it joined."""

    def __init__(self, name: str) -> None:
        self.name, self.address, self.links = name, "127.0.0.1", 0
        with _returning():
            _check(LIBC.unshare(CLONE_NEWNET))
            self.descriptor = _open_current()
        self.path = f"/proc/{os.getpid()}/fd/{self.descriptor}"
        self.run("ip", "link", "set", "lo", "up")

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Moves this thread to the host. Sockets, threads and processes that it creates meanwhile stay there."""
        with _returning():
            _check(LIBC.setns(self.descriptor, CLONE_NEWNET))
            yield

    def command(self, *words: str | Path) -> list[str]:
        """The command line that runs `words` on the host, with the process id of the command itself."""
        return ["nsenter", f"--net={self.path}", *map(str, words)]

    def run(self, *words: str | Path, stdin: str = "", seconds: float = 120) -> str:
        """Runs a command on the host and returns its output; raises RuntimeError if it fails."""
        done = subprocess.run(self.command(*words), input=stdin, capture_output=True, text=True, timeout=seconds)
        if done.returncode:
            raise RuntimeError(f"{self.name}: {' '.join(map(str, words))}: {done.stderr.strip()}")
        return done.stdout

    def set_rules(self, rules: str = "") -> None:
        """Replaces all nftables rules of the host atomically."""
        self.run("nft", "--file", "-", stdin=f"flush ruleset\n{rules}\n")

    def close(self) -> None:
        os.close(self.descriptor)


class Network:
    """A bridge, in a namespace of its own, and the hosts on it. The caller ends the processes that it has started on them."""

    def __init__(self, subnet: str = "10.77.0.0/24") -> None:
        self.subnet = ipaddress.ip_network(subnet)
        self.switch = Host("switch")
        self.switch.run("ip", "-batch", "-", stdin="link add bridge0 type bridge\nlink set bridge0 up\n")
        self.owned = [self.switch]
        self.ports = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        while self.owned:
            self.owned.pop().close()

    def add(self, name: str) -> Host:
        """Creates a host with the subnet's next address: the first has 10.77.0.1."""
        host = Host(name)
        self.owned.append(host)
        host.address = self.attach(host)
        return host

    def attach(self, host: Host) -> str:
        """Gives a host, also one of another network, its next interface (eth0, eth1…) on this bridge. Returns the address."""
        self.ports += 1
        port, link, address = f"port{self.ports}", f"eth{host.links}", str(self.subnet[self.ports])
        host.links += 1
        self.switch.run("ip", "-batch", "-", stdin=f"link add {port} type veth peer name {link} netns {host.path}\n"
                                                   f"link set {port} master bridge0 up\n")
        host.run("ip", "-batch", "-", stdin=f"address add {address}/{self.subnet.prefixlen} dev {link}\nlink set {link} up\n")
        return address
