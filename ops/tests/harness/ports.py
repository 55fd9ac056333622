"""Free ports on the loopback interface, which no other test gets, in this process or another.

A process claims blocks of ports until it ends. The claim is a UDP socket with the block's first number. The tests in
ops/cli/tests and ops/tests/browser claim the same blocks. These lie below the range that the kernel gives to connections.
"""
import os
import socket
import threading

FIRST_PORT = 10_000
BLOCK_PORTS = 100
BLOCKS = 220

_lock = threading.Lock()
_claims: list[socket.socket] = []
_unused = range(0)


def free_ports(count: int) -> int:
    """Returns the first of `count` consecutive free ports. Raises RuntimeError if all blocks are claimed."""
    global _unused
    with _lock:
        while True:
            if len(_unused) < count:
                _unused = claim_blocks((count + BLOCK_PORTS - 1) // BLOCK_PORTS)
            ports = _unused[:count]
            _unused = _unused[count:]
            if all(is_free(port) for port in ports):
                return ports[0]


def claim_blocks(count: int) -> range:
    """Claims so many consecutive blocks, and returns their ports."""
    starts = BLOCKS - count + 1
    for attempt in range(starts):
        first = FIRST_PORT + (os.getpid() + attempt) % starts * BLOCK_PORTS
        ports = range(first, first + count * BLOCK_PORTS)
        claims = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(count)]
        try:
            for claim, port in zip(claims, ports[::BLOCK_PORTS], strict=True):
                claim.bind(("127.0.0.1", port))
        except OSError:
            for claim in claims:
                claim.close()
            continue
        _claims.extend(claims)
        return ports
    raise RuntimeError(f"found no {count * BLOCK_PORTS} consecutive free ports; run fewer tests at once")


def is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
