"""The files of a data directory: their kinds, ways to damage them, and the comparison of replicas."""
import contextlib
import os
import random
import re
import urllib.request
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from ..cluster import Cluster

HARMS = ("flip", "zero", "shorten", "delete")
BLOCK = 4096
# No node reads these again.
SET_ASIDE = re.compile(r"^orphaned/|^raft/damaged-|\.tmp$")


def kinds(data: Path) -> dict[str, list[Path]]:
    """All files by kind, the one written last at the end. A kind is a path without its numbers, such as `journal/N.journal`."""
    found = defaultdict(list)
    for directory, _, names in os.walk(data):
        last_segment = max((name for name in names if name.endswith(".log")), default=None)
        for name in names:
            path = Path(directory, name)
            kind = re.sub(r"\b(?=[a-fA-F]*\d)[\da-fA-F]+(-\d+)*\b", "N", str(path.relative_to(data)))
            if name.endswith(".log"):
                kind += ":last" if name == last_segment else ":closed"
            if not SET_ASIDE.search(kind):
                with contextlib.suppress(FileNotFoundError):
                    entry = path.stat().st_mtime_ns, path
                    found[kind].append(entry)
    return {kind: [path for _, path in sorted(entries)] for kind, entries in sorted(found.items())}


def damage(path: Path, harm: str, chance: random.Random) -> str:
    """Damages a file at a byte that is not zero, since journals are mostly padding. Returns a description."""
    if harm == "delete":
        path.unlink()
        return path.name
    content = path.read_bytes()
    block = chance.choice([at for at in range(0, len(content), BLOCK) if content[at:at + BLOCK].strip(b"\0")] or [0])
    at = chance.choice([at for at, byte in enumerate(content[block:block + BLOCK], block) if byte] or [0])
    with open(path, "r+b") as file:
        if harm == "shorten":
            file.truncate(at)
        elif harm == "zero":
            at = file.seek(block)
            file.write(bytes(min(chance.choice([BLOCK, len(content)]), len(content) - block)))
        else:
            file.seek(at)
            file.write(bytes([(content[at] if content else 0) ^ 1 << chance.randrange(8)]))
    return f"{path.name} at {at} of {len(content)}"


def batches(path: Path) -> Iterator[bytes]:
    """The batches of a segment, as far as their lengths lead. A file that the node has just removed has none."""
    with contextlib.suppress(FileNotFoundError):
        content, at = path.read_bytes(), 0
        while length := int.from_bytes(content[at + 8:at + 12]):
            yield content[at:at + 12 + length]
            at += 12 + length


def lacking(cluster: Cluster, node: int) -> list[str]:
    """The logs of which this node lacks a batch that all other replicas have, byte for byte."""
    def held(log: Path) -> set[bytes]:
        # A truncation leaves the removed batches in their file, and the log continues in a new one.
        bases = {path: int(path.name.partition("-")[0]) for path in log.glob("*.log")}
        ends = {path: min((later for later in bases.values() if later > base), default=1 << 63) for path, base in bases.items()}
        return {batch for path, end in ends.items() for batch in batches(path) if int.from_bytes(batch[:8]) < end}

    def is_short(log: Path) -> bool:
        others = [held(other) for each in cluster.nodes if each != node and (other := cluster.data(each) / "logs" / log.name).is_dir()]
        return bool(others) and not set.intersection(*others) <= held(log)
    return [log.name for log in (cluster.data(node) / "logs").iterdir() if log.is_dir() and is_short(log)]


def reports_damage(cluster: Cluster, node: int) -> bool:
    with urllib.request.urlopen(f"http://{cluster.address('http', node)}/metrics", timeout=30) as response:
        values = re.findall(r"^strandline_damaged_(?:partitions|ranges)\S* (\S+)$", response.read().decode(), re.MULTILINE)
    if not values:
        raise RuntimeError(f"node {node} has no metrics of damage")
    return any(map(float, values))
