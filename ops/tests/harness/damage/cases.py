"""One cluster that goes through many cases: write, stop, damage one file, start, compare."""
import random
import shutil
import signal
import subprocess
import time
from collections import Counter
from pathlib import Path

from .. import check
from ..check import require
from ..cluster import Cluster, paused, wait
from . import files

STOPS = ("kill-all", "kill-one", "clean", "running")
# The kind and the harm of the case that takes a whole directory back.
DIRECTORY, OLDER = "directory", "older"
FLAGS = ["--raft-snapshot-entries=50"]
# The workload must produce these kinds. All others that it produces are damaged too.
EXPECTED = ("meta", "checkpoint", "high-watermarks", "runs", ".journal", ".log:last", ".log:closed", ".index", ".keys", ".due", ".raftlog", "scrub")
# After their repair, these files equal another one.
TWINS = [("meta", "meta.copy"), ("checkpoint", "checkpoint.copy"), ("logs/directory.id", "journal/directory.id")]
# The options of `topic create` and of `produce`.
TOPICS = {"plain": (["--partitions=3"], []),
          "keyed": (["--partitions=1", "--config=dedup.key=key", "--config=delivery.delay.max.ms=86400000"], ["--delay=1h"])}
RECORDS = 30


class Cases:
    def __init__(self, cluster: Cluster, stop: str, patience: float) -> None:
        self.cluster, self.how, self.patience = cluster, stop, patience
        self.values: list[str] = []
        # Partition, offset and value of the records that were read before, by topic.
        self.seen: dict[str, set[str]] = {topic: set() for topic in TOPICS}
        self.committed: check.Offsets = {}

    def prepare(self) -> None:
        for topic, (options, _) in TOPICS.items():
            self.cluster.cli("topic", "create", topic, "--replication=3", "--config=segment.bytes=8192", *options)

        def has_all_kinds() -> bool:
            self.write()
            found = [files.kinds(self.cluster.data(node)) for node in self.cluster.nodes]
            return all(any(kind.endswith(end) for kind in kinds) for kinds in found for end in EXPECTED) and \
                all(any(kind.startswith("raft/snapshots/") for kind in kinds) for kinds in found)
        wait(f"a snapshot, and files of the kinds {EXPECTED}", has_all_kinds, 3 * self.patience)

    def write(self) -> None:
        """Writes records to all partitions, and commits offsets."""
        values = [f"{number:07}".ljust(100, "x") for number in range(len(self.values), len(self.values) + RECORDS)]
        for topic, (_, options) in TOPICS.items():
            self.cluster.cli("produce", topic, "--key-separator=:", *options, stdin="".join(f"{value[:7]}:{value}\n" for value in values))
        self.values += values
        self.cluster.cli("consume", "plain", "--group=readers", "--exit-at-end", *(f"--partition={number}" for number in range(3)))
        self.committed = check.committed(self.cluster, "plain", "readers")
        require(sum(self.committed.values()) == len(self.values), f"the group has committed {self.committed} of {len(self.values)} records")

    def stop(self, node: int, how: str) -> None:
        nodes = {"kill-all": list(self.cluster.nodes), "running": []}.get(how, [node])
        # All at once, so that none outlives another.
        for each in nodes:
            self.cluster.servers[each].check()
            self.cluster.kill(each, signal.SIGTERM if how == "clean" else signal.SIGKILL)
        for each in nodes:
            self.cluster.stop(each, None)

    def start(self, chance: random.Random) -> None:
        for node in chance.sample(self.cluster.nodes, len(self.cluster.nodes)):
            if node not in self.cluster.servers:
                self.cluster.start(node)
        self.cluster.heal(self.patience)

    def run(self, kind: str, harm: str, node: int, chance: random.Random) -> str | None:
        """Returns what it has damaged, or None if the node had no such file. Raises an error if the case fails."""
        data, older = self.cluster.data(node), self.cluster.directory / "older"
        if kind == DIRECTORY:
            self.snapshot(node, older)
        self.write()
        if kind.endswith(EXPECTED):
            # The case before may have deleted a file that a node writes only from time to time.
            wait(kind, lambda: kind in files.kinds(data), self.patience)
        self.stop(node, self.how)
        if kind == DIRECTORY:
            shutil.rmtree(data)
            older.rename(data)
            done = "before the last records"
        elif paths := files.kinds(data).get(kind):
            done = files.damage(chance.choice(paths) if kind.startswith("logs/") else paths[-1], harm, chance)
        else:
            require(not kind.endswith(EXPECTED), "the node has no such file")
            done = None
        try:
            self.start(chance)
            self.judge(node)
            if self.how == "running":
                # Only a start reads some of the files.
                self.write()
                self.stop(node, "kill-one")
                self.start(chance)
                self.judge(node)
        except Exception as error:
            raise RuntimeError(f"{done}: {error}") from error
        return done

    def snapshot(self, node: int, to: Path) -> None:
        with paused(self.cluster.servers[node].process):
            # System calls that are under way still end.
            time.sleep(0.1)
            subprocess.run(["cp", "--archive", self.cluster.data(node), to], check=True)

    def judge(self, node: int) -> None:
        for topic in TOPICS:
            rows = self.cluster.cli("consume", topic, "--exit-at-end", "--format=%p %o %v").splitlines()
            require(Counter(row.split()[2] for row in rows) == Counter(self.values), f"{topic} has {len(rows)} records, not the {len(self.values)} written")
            require(self.seen[topic] <= set(rows), f"records of {topic} have changed their offsets")
            self.seen[topic] = set(rows)
        committed = check.committed(self.cluster, "plain", "readers")
        require(committed == self.committed, f"the committed offsets are {committed}, not {self.committed}")

        def has_twins() -> bool:
            try:
                return all(len({(self.cluster.data(node) / name).read_bytes() for name in names}) == 1 for names in TWINS)
            except FileNotFoundError:
                return False
        wait("the node's segments to have all batches", lambda: not files.lacking(self.cluster, node), self.patience, every=0.2)
        wait("the node to report no damage", lambda: not files.reports_damage(self.cluster, node), self.patience, every=0.2)
        wait("both copies of the node's small files", has_twins, self.patience, every=0.2)
        self.cluster.heal(self.patience)
