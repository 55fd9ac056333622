"""Installs the other systems and the clients that put load on all of them.

The ecosystems' own tools fetch them by name and pinned version (the manifests in `clients/`) into the cache directory of
`ops/tests`. An installation made from the same files is reused.
"""
import hashlib
import re
import shutil
import subprocess
from pathlib import Path

from harness.clients import cache

SOURCES = Path(__file__).resolve().parent / "clients"
STEPS = {
    "librdkafka": ["./build"],
    "kafka": ["mvn", "--batch-mode", "--quiet", "package"],
    "loopback": ["cc", "-O2", "-Wall", "-Wextra", "-shared", "-fPIC", "-o", "loopback.so", "loopback.c"],
    "nats": ["go", "build", "-o", "bin/", ".", "github.com/nats-io/nats-server/v2"],
}


def home(part: str) -> Path:
    return cache() / "compare" / part


def install(part: str) -> None:
    source, target, step = SOURCES / part, home(part), STEPS[part]
    digest = hashlib.sha256(repr(step).encode())
    for path in sorted(source.iterdir()):
        digest.update(path.name.encode() + b"\0" + path.read_bytes())
    stamp = target / ".installed"
    if stamp.exists() and stamp.read_text() == digest.hexdigest():
        return
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target)
    done = subprocess.run(step, cwd=target, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=900)
    if done.returncode:
        raise SystemExit(f"{part} cannot be installed: {' '.join(step)}: {(done.stdout + done.stderr).strip()[-2000:]}")
    stamp.write_text(digest.hexdigest())


def version(part: str) -> str:
    """The version that the manifest pins."""
    name, before = {
        "librdkafka": ("build", "confluent-kafka-go/v2@v"),
        "kafka": ("pom.xml", "<kafka.version>"),
        "nats": ("go.mod", "nats-server/v2 v"),
    }[part]
    found = re.search(re.escape(before) + r"([\d.]+)", (SOURCES / part / name).read_text())
    assert found, f"{name} names no version"
    return found[1]
