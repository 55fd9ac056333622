"""Installs the other systems and the clients that put load on all of them.

The ecosystems' own tools fetch them by name and pinned version (the manifests in `clients/`) into the cache directory of
`ops/tests`. An installation made from the same files is reused.
"""
import re
import sys
from pathlib import Path

from harness import kafka
from harness.clients import GO, PYTHON, RUST, Ecosystem, cache

SOURCES = Path(__file__).resolve().parent / "clients"
STEPS = {
    "crowd": ["go", "build", "-o", "bin/", "."],
    "librdkafka": ["./build"],
    "loopback": ["cc", "-std=gnu23", "-O2", "-Wall", "-Wextra", "-shared", "-fPIC", "-o", "loopback.so", "loopback.c"],
    "nats": ["go", "build", "-o", "bin/", ".", "github.com/nats-io/nats-server/v2"],
    "sick-node": ["cc", "-std=gnu23", "-O2", "-Wall", "-Wextra", "-shared", "-fPIC", "-o", "slow_disk.so", "slow_disk.c"],
}
# Clients that the tests use too.
SHARED = {"go": GO, "rdkafka": RUST}


def home(part: str) -> Path:
    return cache() / "compare" / part


def install(part: str) -> None:
    if part == "sick-node":
        PYTHON.install(sys.stderr)
    if part == "kafka":
        kafka.install(kafka.NEWEST)
    elif part in SHARED:
        SHARED[part].install(sys.stderr)
    else:
        Ecosystem(part, [STEPS[part]], f"compare/{part}", SOURCES).install(sys.stderr)


def version(part: str) -> str:
    """The version that the manifest pins."""
    if part == "kafka":
        return kafka.NEWEST
    name, before = {
        "librdkafka": ("build", "confluent-kafka-go/v2@v"),
        "nats": ("go.mod", "nats-server/v2 v"),
    }[part]
    found = re.search(re.escape(before) + r"([\d.]+)", (SOURCES / part / name).read_text())
    assert found, f"{name} names no version"
    return found[1]
