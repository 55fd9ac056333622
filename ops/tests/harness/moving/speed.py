"""The time of a move, the lag of the copy and the pauses of clients. Needs a quiet machine. Both clusters keep three replicas."""
import itertools
import os
import subprocess
import time

from .. import check, wire
from ..cluster import wait
from . import groups
from .site import PATIENCE, Site, Writers

PARTITIONS, SIZE, BATCH = 12, 1000, 100
SECONDS = 30
# With these settings, a topic under full load does not fill the disk.
SHORT = {"retention.bytes": 20 << 20, "segment.bytes": 20 << 20, "file.delete.delay.ms": 0}


def load(site: Site, topic: str, rate: str, seconds: int) -> subprocess.Popen[bytes]:
    command = [site.cluster.binary, "bench", "load", "--via", "kafka", "--brokers", site.there, "--topic", topic, "--rate", rate, "--batch", str(BATCH),
               "--size", str(SIZE), "--duration", f"{seconds}s"]
    with open(site.directory / "load.txt", "a") as log:
        process = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT)
    site.stack.callback(process.kill)
    return process


def count(bootstrap: str, topic: str) -> int:
    return sum(wire.Cluster(bootstrap).offsets(topic, wire.LATEST).values())


def speed(site: Site) -> str:
    """The disk needs six times the records' size."""
    topic = f"{site.name}-rows"
    site.old.create(topic, PARTITIONS, configs={"file.delete.delay.ms": 0})
    while (records := count(site.there, topic)) * SIZE < site.gigabytes * 1e9:
        load(site, topic, "max", 3).wait(PATIENCE)
    os.sync()

    began = time.monotonic()
    site.migrate("check", *site.source())
    site.migrate("start", *site.source(), "--no-wait")
    wait("the topic", lambda: topic in site.cluster.cli("topic", "list"), PATIENCE, every=0.2)
    wait("the first pass", lambda: count(site.here, topic) >= records, 60 * site.gigabytes + PATIENCE, every=0.5)
    copied = time.monotonic() - began
    site.migrate("verify")
    verified = time.monotonic() - began
    site.migrate("cutover")
    site.migrate("finish")
    size, finished = records * SIZE / 1e6, time.monotonic() - began
    site.old.tool("topics", "--delete", "--topic", topic)
    return (f"{size / 1000:.1f} GB checked and copied in {copied:.0f} s ({size / copied:.0f} MB/s), verified after {verified:.0f} s, "
            f"finished after {finished:.0f} s")


def full_load(site: Site) -> float:
    """Records a second without a link. The fastest turn counts: the first ones warm the brokers up."""
    topic, turns = f"without-{site.name}", []
    site.old.create(topic, PARTITIONS, configs=SHORT)
    for _ in range(6):
        before = count(site.there, topic)
        load(site, topic, "max", 5).wait(PATIENCE)
        turns.append((count(site.there, topic) - before) / 5)
    site.old.tool("topics", "--delete", "--topic", topic)
    os.sync()
    return max(turns)


def lag(site: Site) -> str:
    topic, full = f"{site.name}-rows", full_load(site)
    site.old.create(topic, PARTITIONS, configs={"file.delete.delay.ms": 0})
    site.migrate("start", *site.source())
    there, here = wire.Cluster(site.there), wire.Cluster(site.here)

    # Each sample is the time until the new cluster shows all records that the old one showed at its beginning.
    lags: list[float] = []
    pending: list[tuple[float, dict[int, int]]] = []
    process = load(site, topic, str(round(full / 2 / BATCH)), SECONDS)
    while (is_running := process.poll() is None) or pending:
        if is_running:
            pending.append((time.monotonic(), there.offsets(topic, wire.LATEST)))
        copied = here.offsets(topic, wire.LATEST)
        while pending and all(copied[partition] >= end for partition, end in pending[0][1].items()):
            lags.append(time.monotonic() - pending.pop(0)[0])
        check.require(not pending or time.monotonic() - pending[0][0] < PATIENCE, "the copy does not catch up")
        time.sleep(0.1)
    lags.sort()
    half = count(site.there, topic) * SIZE / 1e6 / SECONDS
    site.old.tool("topics", "--delete", "--topic", topic)
    return (f"full load {full * SIZE / 1e6:.0f} MB/s; lag at {half:.0f} MB/s: p50 {lags[len(lags) // 2]:.2f} s, "
            f"p99 {lags[len(lags) * 99 // 100]:.2f} s of {len(lags)} samples")


def pauses(site: Site) -> str:
    """A group of each client and protocol moves, and then the producers, with the default quiet time."""
    topic = f"{site.name}-rows"
    site.old.create(topic, groups.PARTITIONS)
    writers = Writers(site, topic, [site.there, site.here])
    site.migrate("start", *site.source())
    found = []
    for client, protocol in itertools.product(site.clients, ["classic", "consumer"]):
        group = groups.Group(site, topic, f"{site.name}-{client}-{protocol}", client, protocol)
        found.append(f"{client} {protocol} {group.move(site.here):.1f} s")
        group.leave()
    writers.longest_waits()
    site.migrate("cutover", "--no-wait")
    writers.point_to(site.here)
    writers.advance()
    writers.stop()
    waits = ", ".join(f"{client} {seconds:.1f} s" for client, seconds in writers.longest_waits().items())
    return f"producers: {waits}; groups: {', '.join(found)}"
