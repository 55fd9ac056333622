"""The events. Each returns a description, and raises an error if it has had no effect or the cluster has not coped with it."""
import contextlib
import itertools
import random
import signal
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from ..check import require
from ..cluster import wait
from ..damage import files
from ..hosts.faults import find_leader, names
from ..hosts.history import Recorder
from .cluster import SoakCluster
from .prometheus import Prometheus

KINDS = ("kill", "rolling-restart", "slow-disk", "lost-rack", "flipped-bit", "replacement")
PATIENCE_SECONDS = 150
SLOW_SYNC_MS = 300
EXIT_REMOVED = 7


class Events:
    def __init__(self, cluster: SoakCluster, prometheus: Prometheus, recorder: Recorder, seed: int, period: float) -> None:
        """Failures last for a share of `period`, the seconds between two events."""
        self.cluster = cluster
        self.prometheus = prometheus
        self.recorder = recorder
        self.random = random.Random(seed)
        # A node that is down for 15 minutes loses its replicas, which is the business of `ops/tests/balance`.
        self.period = min(period, 600)
        self.replacements = self.random.randrange(2)

    def draw(self, kinds: list[str], rounds: int | None) -> Iterator[str]:
        """Each kind happens once in a round. Without a number of rounds, there is no end."""
        if not kinds:
            return
        for _ in itertools.count() if rounds is None else range(rounds):
            yield from self.random.sample(kinds, len(kinds))

    def inflict(self, kind: str) -> str:
        return getattr(self, kind.replace("-", "_"))()

    def kill(self) -> str:
        node = self._victim()
        with self._down([node]):
            time.sleep(self.random.uniform(0, self.period / 5))
        return f"node {node} was killed, and started again"

    def rolling_restart(self) -> str:
        for node in self.cluster.members:
            wait(f"`cluster can-stop {node}` to succeed", partial(self.cluster.try_cli, "cluster", "can-stop", str(node)), PATIENCE_SECONDS, every=1)
            code = self.cluster.stop(node)
            self.cluster.start(node)
            require(code == 0, f"node {node} ended with {code} after SIGTERM")
            self.cluster.cli("cluster", "status", f"--wait={PATIENCE_SECONDS}s")
        return f"nodes {names(self.cluster.members)} were restarted"

    def slow_disk(self) -> str:
        node = self._victim()
        order = self.cluster.slow_disks / str(self.cluster.pid(node))
        order.write_bytes(bytes(SLOW_SYNC_MS))
        try:
            before = self.cluster.metrics(node)
            self._await_status(node, "slow", lambda broker: broker["slow"])
            time.sleep(self.period / 3)
            after = self.cluster.metrics(node)
        finally:
            order.unlink()
        seconds, count = (after[name] - before[name] for name in ("journal_flush_duration_seconds_sum", "journal_flush_duration_seconds_count"))
        mean_ms = 1000 * seconds / max(count, 1)
        require(mean_ms > SLOW_SYNC_MS / 2, f"the syncs of node {node} took only {mean_ms:.0f} ms")
        return f"the syncs of node {node} took {mean_ms:.0f} ms, and it was marked as slow"

    def lost_rack(self) -> str:
        rack = self.random.choice(sorted(set(self.cluster.racks.values())))
        nodes = [node for node in self.cluster.members if self.cluster.racks[node] == rack]
        # Without its link, a machine neither closes nor refuses connections.
        for node in nodes:
            self.cluster.set_link(node, "down")
        with self._down(nodes):
            time.sleep(self.period * 0.75)
        return f"rack {rack} (nodes {names(nodes)}) was unreachable and killed, and returned"

    def flipped_bit(self) -> str:
        node = self.random.choice(self.cluster.members)
        chance = random.Random(self.random.random())
        segment = chance.choice(wait(f"a closed segment on node {node}", lambda: self._young_segments(node), PATIENCE_SECONDS, every=2))
        found = self.cluster.metrics(node)["damage_found_total"]
        batches = set(files.batches(segment))
        place = f"{segment.parent.name}/{files.damage(segment, 'flip', chance)}"

        def is_repaired() -> bool:
            return batches <= {batch for path in segment.parent.glob("*.log") for batch in files.batches(path)}

        wait(f"node {node} to find the bit in {place}", lambda: self.cluster.metrics(node)["damage_found_total"] > found, PATIENCE_SECONDS, every=1)
        wait(f"node {node} to repair {place}", is_repaired, PATIENCE_SECONDS, every=1)
        return f"node {node} found and repaired a bit in {place}"

    def replacement(self) -> str:
        """Follows "Another machine takes over" of the manual, for the oldest node. Every other time, its machine has died first."""
        cluster = self.cluster
        old = cluster.members[0]
        self.replacements += 1
        is_dead = self.replacements % 2 == 0
        if is_dead:
            cluster.set_link(old, "down")
            cluster.stop(old, signal.SIGKILL)
            self.recorder.note("down", nodes=[old])
        new = cluster.add_machine(cluster.racks[old])
        cluster.start(new)
        self._set_members({*cluster.members, new})
        self._await_status(new, "up", lambda broker: broker["state"] == "up")
        # The cluster may be healthy before the command returns.
        self.recorder.note("down", nodes=[])
        cluster.cli("cluster", "replace-node", str(old), "--with", str(new))
        self._set_members(set(cluster.members) - {old})
        if not is_dead:
            code = cluster.stop(old, None)
            cluster.set_link(old, "down")
            require(code == EXIT_REMOVED, f"node {old} ended with {code} after its removal")
        replicas = {broker["id"]: broker["replicas"] for broker in cluster.status()["brokers"]}
        require(old not in replicas and replicas[new] > 0, f"after node {new} has replaced node {old}, the replicas are {replicas}")
        return f"node {new} took {replicas[new]} replicas from the {'dead' if is_dead else 'running'} node {old}"

    def _victim(self) -> int:
        """Half of the time, the metadata leader."""
        if self.random.randrange(2):
            return find_leader(self.cluster.metadata_leader)
        return self.random.choice(self.cluster.members)

    @contextlib.contextmanager
    def _down(self, nodes: list[int]) -> Iterator[None]:
        """Kills nodes, waits until the cluster has noticed, and starts them at the end."""
        try:
            self.cluster.crash(nodes)
            self.recorder.note("down", nodes=nodes)
            for node in nodes:
                self._await_status(node, "down", lambda broker: broker["fenced"])
            yield
        finally:
            self.recorder.note("down", nodes=[])
            for node in nodes:
                self.cluster.set_link(node, "up")
                self.cluster.start(node)

    def _await_status(self, node: int, what: str, condition: Callable[[dict[str, Any]], object]) -> None:
        def is_shown() -> bool:
            # The monitor reports a status that fails.
            return any(broker["id"] == node and condition(broker) for broker in self.cluster.try_status().get("brokers", []))
        wait(f"the status to show node {node} as {what}", is_shown, PATIENCE_SECONDS, every=1)

    def _set_members(self, members: set[int]) -> None:
        self.cluster.set_members(members)
        self.prometheus.scrape(self.cluster.addresses("http"))

    def _young_segments(self, node: int) -> list[Path]:
        """The last closed segment of some logs. It stays for minutes, so that no deletion can pass for a repair."""
        young = []
        for topic in ("events", "copies", "jobs"):
            identifier = self.cluster.describe(topic)["id"].replace("-", "")
            for log in sorted(self.cluster.data(node).glob(f"logs/{identifier}-*")):
                segments = sorted(log.glob("*.log"))
                if len(segments) > 1 and is_live(segments[-2], segments[-1]):
                    young.append(segments[-2])
        return young


def is_live(segment: Path, successor: Path) -> bool:
    """Whether all batches of a segment belong to the log. A truncation leaves the removed ones in their file."""
    offsets = [int.from_bytes(batch[:8]) for batch in files.batches(segment)]
    return bool(offsets) and offsets[-1] < int(successor.name.partition("-")[0])
