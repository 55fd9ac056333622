"""The addresses at which a process accepts traffic, from /proc."""
import contextlib
import ipaddress
import os
import struct
from pathlib import Path

TCP_LISTEN = "0A"


def listening_addresses(pid: int) -> list[tuple[ipaddress.IPv4Address | ipaddress.IPv6Address, int]]:
    """Address and port of each listening TCP socket, and of each UDP socket."""
    open_files = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            open_files.add(os.readlink(descriptor))
    found = []
    tables = [Path(f"/proc/{pid}/net/{name}") for name in ("tcp", "tcp6", "udp", "udp6")]
    for table in filter(Path.exists, tables):
        for line in table.read_text().splitlines()[1:]:
            fields = line.split()
            accepts = table.name.startswith("udp") or fields[3] == TCP_LISTEN
            if accepts and f"socket:[{fields[9]}]" in open_files:
                host, port = fields[1].split(":")
                found.append((parse_host(host), int(port, 16)))
    return found


def parse_host(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """The kernel prints an address as words of 32 bits, in the machine's byte order."""
    words = [int(text[start:start + 8], 16) for start in range(0, len(text), 8)]
    return ipaddress.ip_address(struct.pack(f"={len(words)}I", *words))
