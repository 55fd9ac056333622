"""Checks that do not rely on the client under test: they read through the project's command line and through `wire`."""
import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

from . import wire
from .cluster import Cluster
from .driver import ClientFailed

# Partition, offset, key and value of a record.
Row = tuple[int, int, str, str]
# By partition: the first and the last offset of a range, or one offset.
Offsets = dict[int, int]


def require(truth: object, message: str) -> None:
    if not truth:
        raise ClientFailed(message)


def expected_key(number: int) -> str:
    return f"k{number % 1000}"


def rows(text: Iterable[str]) -> Iterator[Row]:
    """Parses lines of `partition offset key value`; a value is `tag-number`."""
    for line in text:
        partition, offset, key, value = line.rstrip("\n").split(" ")
        yield int(partition), int(offset), key, value


def on_disk(cluster: Cluster, topic: str) -> list[Row]:
    """Every record of the topic, read by the SDK over gRPC."""
    return list(rows(cluster.cli("consume", topic, "--exit-at-end", "--format", "%p %o %k %v").splitlines()))


def created(cluster: Cluster, topic: str, partitions: int, replicas: int) -> None:
    described = cluster.describe(topic)["partitions"]
    require(len(described) == partitions, f"{len(described)} partitions")
    for partition in described:
        require(len(partition["replicas"]) == replicas, f"replicas {partition['replicas']}")
        require(partition["leader"] in partition["replicas"], f"no leader: {partition}")


def produced(found: Iterable[Row], tag: str, count: int) -> None:
    """Each of `count` records of `tag` is there once, under its key; a key stays in one partition and in order."""
    numbers: Counter[int] = Counter()
    places: dict[str, int] = {}
    last: dict[str, int] = {}
    for partition, offset, key, value in found:
        its_tag, _, digits = value.rpartition("-")
        if its_tag != tag:
            continue
        number = int(digits)
        numbers[number] += 1
        require(key == expected_key(number), f"{value} has the key {key}")
        require(places.setdefault(key, partition) == partition, f"{key} is in two partitions")
        require(last.get(key, -1) < number, f"{value} at {partition}/{offset} follows {key}'s {last.get(key)}")
        last[key] = number
    missing = [n for n in range(count) if n not in numbers]
    require(not missing, f"{len(missing)} of {count} records are missing: {missing[:5]}")
    twice = [n for n, times in numbers.items() if times > 1]
    require(not twice, f"{len(twice)} records are there twice: {twice[:5]}")
    require(len(numbers) == count, f"{len(numbers) - count} unexpected records")


def kept(found: Iterable[Row], tag: str, count: int) -> int:
    """Each of `count` records of `tag` is there. Returns the number of duplicates, which retries without idempotence cause."""
    numbers = Counter(int(value.rpartition("-")[2]) for _, _, _, value in found if value.rpartition("-")[0] == tag)
    missing = [n for n in range(count) if n not in numbers]
    require(not missing, f"{len(missing)} of {count} acknowledged records are lost: {missing[:5]}")
    require(len(numbers) == count, f"{len(numbers) - count} unexpected records")
    return sum(numbers.values()) - count


def compressed(batches: Iterable[wire.Batch], codec: str, begin: Offsets, end: Offsets) -> None:
    """The batches between the offsets `begin` and `end` use this codec, or none: a client may send a batch uncompressed that
    would grow."""
    mine = [b for b in batches if begin[b.partition] <= b.base_offset < end[b.partition]]
    codecs = Counter(batch.codec for batch in mine)
    require(mine and codecs[codec], f"no batch with {codec}: {dict(codecs)}")
    require(set(codecs) <= {codec, "none"}, f"batches with {dict(codecs)}")


def idempotent(batches: list[wire.Batch]) -> None:
    without = [batch for batch in batches if batch.producer_id < 0]
    require(not without, f"{len(without)} of {len(batches)} batches have no producer id")


def consumed(files: Iterable[Path], found: Iterable[Row]) -> int:
    """The members of a group have together read exactly the records `found`. Returns the number of records read again, which is
    allowed when partitions move."""
    truth = {(partition, offset): (key, value) for partition, offset, key, value in found}
    seen: Counter[tuple[int, int]] = Counter()
    for path in files:
        with open(path, encoding="utf-8") as lines:
            for partition, offset, key, value in rows(lines):
                expected = truth.get((partition, offset))
                require(expected == (key, value), f"read {key}={value} at {partition}/{offset}, expected {expected}")
                seen[partition, offset] += 1
    missing = sorted(place for place in truth if place not in seen)
    require(not missing, f"{len(missing)} of {len(truth)} records were not read, the first at {missing[:3]}")
    return sum(seen.values()) - len(seen)


def in_order(path: Path) -> None:
    """A member that keeps its partitions reads each of them in ascending order."""
    last: defaultdict[int, int] = defaultdict(lambda: -1)
    with open(path, encoding="utf-8") as lines:
        for partition, offset, _key, _value in rows(lines):
            require(offset > last[partition], f"{partition}/{offset} was read after {last[partition]}")
            last[partition] = offset


def first_at(cluster: Cluster, topic: str, timestamp: int) -> Offsets:
    """The offset of each partition's first record at or after `timestamp`, -1 if there is none, found by reading all records."""
    first = {p["partition"]: -1 for p in cluster.describe(topic)["partitions"]}
    for line in cluster.cli("consume", topic, "--exit-at-end", "--format", "%p %o %T").splitlines():
        partition, offset, time = map(int, line.split(" "))
        if time >= timestamp and first[partition] < 0:
            first[partition] = offset
    return first


def committed(cluster: Cluster, topic: str, group: str) -> Offsets:
    """The group's committed offsets in one topic, read over gRPC."""
    described = json.loads(cluster.cli("group", "describe", group, "--json"))
    return {p["partition"]: p["committed"] for p in described["partitions"] if p["topic"] == topic and p["committed"] is not None}


def left(cluster: Cluster, topic: str, group: str) -> int:
    """The number of records after the group's committed offsets."""
    done = committed(cluster, topic, group)
    return sum(end - done.get(partition, 0) for partition, end in end_offsets(cluster, topic).items())


def end_offsets(cluster: Cluster, topic: str) -> Offsets:
    return wire.Cluster(cluster.bootstrap, cluster.login()).offsets(topic, wire.LATEST)
