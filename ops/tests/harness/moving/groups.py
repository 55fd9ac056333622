"""A whole move under load: ten groups and the producers change sides and go back, while leaders are killed."""
import itertools
import os
import time
from pathlib import Path

from .. import check, wire
from ..cluster import wait
from ..history import same
from .site import FRANZ, JAVA, LIBRDKAFKA, PATIENCE, Site, Writers

GROUPS, PARTITIONS = 10, 6


class Group:
    """A group with one member, which commits when it leaves a side."""

    def __init__(self, site: Site, topic: str, name: str, client: str, protocol: str) -> None:
        self.site, self.topic, self.name, self.client, self.protocol = site, topic, name, client, protocol
        # The records of each stay on a side.
        self.files: list[Path] = []
        # The committed offsets at the end of each stay but the last.
        self.commits: list[list[int]] = []
        self.driver, self.side = site.driver(client, site.there), site.there
        self._join(site.there)

    def _protocol(self, bootstrap: str) -> str:
        return self.protocol if bootstrap == self.site.here or self.site.old.release >= (4, 0) else "classic"

    def _join(self, bootstrap: str) -> None:
        self.files.append(self.site.directory / f"{self.name}.{len(self.files)}.txt")
        self.driver.ask("join", timeout=PATIENCE, topic=self.topic, group=self.name, protocol=self._protocol(bootstrap), file=str(self.files[-1]))

    def read(self) -> int:
        state = self.driver.ask("state")
        check.require(not state.get("failed"), f"{self.name}: {state.get('failed')}")
        return state["read"]

    def leave(self) -> None:
        self.driver.ask("leave", timeout=90)
        self.driver.close()

    def move(self, bootstrap: str) -> float:
        """Returns the seconds from the member's last record on one side to its first on the other."""
        successor = self.site.driver(self.client, bootstrap)
        successor.ask("version")
        if self.client == JAVA:
            # A JVM needs seconds to load its consumer, which is no part of the pause.
            successor.ask("join", timeout=PATIENCE, topic=self.topic, group=f"warm-up-{self.name}", protocol=self._protocol(bootstrap),
                          file=os.devnull)
            wait(f"records for the successor in {self.name}", lambda: successor.ask("state")["read"], PATIENCE)
            successor.ask("leave", timeout=90)
        # A member that has lost its coordinator could not commit.
        before = self.read()
        wait(f"records for {self.name}", lambda: self.read() > before, PATIENCE)
        began = time.monotonic()
        self.driver.ask("leave", timeout=90)
        self.commits.append([wire.Cluster(self.side).committed(self.name, self.topic, partition) for partition in range(PARTITIONS)])
        check.require(max(self.commits[-1]) > 0, f"{self.name} has committed nothing")
        if bootstrap == self.site.there:
            self.site.migrate("group", self.name, "--back")
        former, self.driver, self.side = self.driver, successor, bootstrap
        self._join(bootstrap)
        wait(f"records for {self.name} after its move", self.read, PATIENCE)
        pause = time.monotonic() - began
        former.close()
        return pause

    def stays(self) -> list[list[check.Row]]:
        # The member may be in the middle of a line.
        return [list(check.rows(file.read_text().split("\n")[:-1])) for file in self.files]

    def require_all(self, rows: list[check.Row]) -> int:
        """Requires every record, and that each stay has begun at the commits of the one before. Returns the number of repeated records."""
        wait(f"{self.name} to read everything", lambda: self.read() and len(set(itertools.chain(*self.stays()))) >= len(rows), PATIENCE, every=0.5)
        self.leave()
        stays = self.stays()
        same(sorted(set(itertools.chain(*stays))), rows, self.name)
        for commits, after in zip(self.commits, stays[1:], strict=True):
            for partition, first in {partition: offset for partition, offset, _, _ in reversed(after)}.items():
                committed = commits[partition]
                check.require(first == max(committed, 0), f"{self.name} committed {committed} in partition {partition}, and went on at {first}")
        return sum(map(len, stays)) - len(rows)


def move(site: Site) -> str:
    topic = f"{site.name}-rows"
    site.old.create(topic, PARTITIONS)
    writers = Writers(site, topic, [site.there, site.here])
    clients = [*site.clients, *site.clients, *itertools.islice(itertools.cycle([LIBRDKAFKA, FRANZ]), GROUPS)][:GROUPS]
    protocols = {name: itertools.cycle(["classic", "consumer"]) for name in (LIBRDKAFKA, FRANZ, JAVA)}
    groups = [Group(site, topic, f"{site.name}-{number}", client, next(protocols[client])) for number, client in enumerate(clients)]

    def step(text: str) -> None:
        writers.advance()
        site.say(f"  {text}: {site.verify()} records verified")

    writers.advance()
    site.migrate("start", *site.source())
    site.kill_leaders(topic)
    step("copying")
    for group in groups[:GROUPS // 2]:
        group.move(site.here)

    site.migrate("cutover", "--no-wait", "--quiet", "2s")
    writers.point_to(site.here)
    site.kill_leaders(topic)
    site.await_state("open")
    step("cutover")
    for group in groups[GROUPS // 2:]:
        group.move(site.here)
    site.kill_leaders(topic)
    step("copying back")

    writers.point_to("")
    site.migrate("back", "--no-wait")
    site.kill_leaders(topic)
    site.await_state("copying")
    writers.point_to(site.there)
    step("back")
    for group in groups:
        group.move(site.there)

    site.migrate("cutover", "--no-wait", "--quiet", "2s")
    writers.point_to(site.here)
    step("second cutover")
    writers.stop()
    site.verify()
    rows = site.require_equal(topic)
    writers.require_all(rows)
    repeated = sum(group.require_all(rows) for group in groups)
    site.migrate("finish")
    return site.summary(f"{len(rows)} records once on both sides", f"{GROUPS} groups missed none and repeated {repeated}")
