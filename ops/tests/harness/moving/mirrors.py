"""Two Strandline clusters: planned switches, and the loss of the primary."""
import json
import subprocess
import time
from typing import Any

from .. import check
from ..cluster import Cluster, wait
from ..history import same
from .site import LIBRDKAFKA, PATIENCE, Site, Writers, produce

NODES = (1, 2, 3)


def mirror(cluster: Cluster, *words: str, of: Cluster | None = None) -> dict[str, Any]:
    primary = ["--from", ",".join(f"127.0.0.1:{of.grpc_port + number}" for number in range(3))] if of else []
    return json.loads(cluster.cli("mirror", *words, *primary, "--json"))


def pair(site: Site, topic: str) -> tuple[Cluster, Cluster]:
    """A primary with a topic, and its mirror."""
    east = site.cluster
    west = site.stack.enter_context(Cluster(east.binary, site.directory / "west", east.kafka_port + 10))
    east.cli("topic", "create", topic, "--partitions", "6", "--config", "message.timestamp.type=LogAppendTime")
    mirror(west, "start", of=east)
    return east, west


def require_equal(primary: Cluster, copy: Cluster, topic: str) -> list[check.Row]:
    mirror(copy, "status", "--wait")
    mirror(copy, "verify", "--all")
    rows = sorted(check.on_disk(primary, topic))
    same(sorted(check.on_disk(copy, topic)), rows, f"the mirror of {topic}")
    return rows


def switches(site: Site) -> str:
    """The clusters change roles four times, each time after a leader was killed on both sides."""
    topic = f"{site.name}-rows"
    primary, copy = pair(site, topic)
    writers, seconds = Writers(site, topic, [primary.bootstrap, copy.bootstrap]), []
    for _ in range(4):
        writers.advance()
        for cluster in (primary, copy):
            cluster.kill(cluster.leader(topic))
            site.faults["leaders killed"] += 1
        writers.point_to("")
        began = time.monotonic()
        mirror(copy, "switch", of=primary)
        seconds.append(time.monotonic() - began)
        primary, copy = copy, primary
        writers.point_to(primary.bootstrap)
        for cluster in (primary, copy):
            cluster.heal(PATIENCE)
    writers.advance()
    writers.stop()
    writers.require_all(rows := require_equal(primary, copy, topic))
    return site.summary(f"{len(rows)} records once on both sides", f"a switch took at most {max(seconds):.1f} s")


def disaster(site: Site) -> str:
    """The primary is killed under load. The records that it alone had must be exactly those that `status` has named."""
    topic = f"{site.name}-rows"
    east, west = pair(site, topic)
    load = subprocess.Popen([east.binary, "bench", "load", "--via", "kafka", "--brokers", east.bootstrap, "--topic", topic, "--rate", "200", "--batch", "10",
                             "--duration", "60s"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    site.stack.callback(load.wait)
    site.stack.callback(load.kill)
    time.sleep(3)
    # A narrow line between the clusters, so that the mirror is behind for certain.
    mirror(west, "resume", "--rate", "100kB")
    time.sleep(5)
    with east.down(*NODES):
        died_ms = time.time() * 1000
        load.kill()
        time.sleep(5)
        asked_ms, status = time.time() * 1000, mirror(west, "status")
        mirror(west, "promote", "--yes")
        produce(site.driver(LIBRDKAFKA, west.bootstrap), topic, "west", 1000)
    east.heal(PATIENCE)

    def records(cluster: Cluster, *words: str) -> list[tuple[int, int, int, str]]:
        lines = (line.split(" ", 3) for line in cluster.cli(*words, "--format", "%p %o %T %v").splitlines())
        return sorted((int(partition), int(offset), int(timestamp), value) for partition, offset, timestamp, value in lines)
    everything = ["consume", topic, "--exit-at-end"]
    had = wait("the old primary's records", lambda: records(east, *everything), 60)
    safe = {each["partition"]: each["safe_offset"] for each in status["topics"][0]["partitions"]}
    announced = [record for record in had if record[1] >= safe[record[0]]]
    check.require(announced, "the mirror was not behind")
    same(sorted(set(had) - set(records(west, *everything))), announced, "the records that the promoted mirror lacks")
    oldest_ms, complete_ms = min(record[2] for record in announced), asked_ms - status["behind_ms"]
    # A record's timestamp is a little older than its acknowledgement.
    check.require(oldest_ms > complete_ms - 1000, f"a lost record is {complete_ms - oldest_ms:.0f} ms older than status had said")

    mirror(east, "rejoin", of=west)
    mirror(east, "verify", "--all")
    same(records(east, *everything), records(west, *everything), "the old primary after its rejoin")
    same(records(east, "mirror", "lost", "--records"), announced, "mirror lost")
    return (f"{len(announced)} of {len(had)} records lost, from exactly the offsets that status had named; it said "
            f"{(died_ms - complete_ms) / 1000:.1f} s, and they span {(died_ms - oldest_ms) / 1000:.1f} s")
