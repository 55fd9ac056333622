"""All kinds of records, records that the old cluster loses, and records that it should not have got."""
import os
import time

from .. import check, wire
from ..cluster import wait
from ..history import same
from ..transactions import PARTITIONS, Producer
from .site import LIBRDKAFKA, PATIENCE, Site, produce

COUNT = 1000
# Topics by the format of their batches. Brokers with ZooKeeper can still write the old ones.
OLD_FORMATS = {"format0": "0.9.0", "format1": "0.10.2"}


def kinds(site: Site) -> str:
    """Half of the records are there before the link starts."""
    old = site.old
    codecs = [codec for codec in wire.CODECS if codec != "zstd" or old.release >= (2, 1)]
    formats = OLD_FORMATS if old.zookeeper else {}
    topics = {name: f"{site.name}-{name}" for name in ("codecs", "transactions", "trimmed", "compacted", *formats)}
    configs: dict[str, dict[str, object]] = {name: {"message.format.version": version} for name, version in formats.items()}
    configs["compacted"] = {"cleanup.policy": "compact", "segment.ms": 500, "min.cleanable.dirty.ratio": 0}
    for name, topic in topics.items():
        old.create(topic, PARTITIONS if name == "transactions" else 2, configs=configs.get(name))
    drivers = {name: site.driver(name, site.there) for name in site.clients}
    writer = drivers[LIBRDKAFKA]
    transactional = Producer(writer, topics["transactions"])

    def write(half: int) -> None:
        for codec in codecs:
            for name, driver in drivers.items():
                produce(driver, topics["codecs"], f"{name}.{codec}.{half}", COUNT, codec)
            for name in formats if codec != "zstd" else []:
                produce(writer, topics[name], f"{codec}.{half}", COUNT, codec, idempotent=False)
            for name in ("trimmed", "compacted"):
                produce(writer, topics[name], f"{codec}.{half}", COUNT, codec)
        for number in range(half * 10, half * 10 + 10):
            transactional.write(topics["transactions"], range(number * 100, number * 100 + 100), "commit" if number % 3 else "abort")

    write(0)
    wire.Cluster(site.there).delete_records(topics["trimmed"], 777)
    checked = site.migrate("check", *site.source())
    check.require(len(checked["topics"]) == len(topics), f"check names the topics {checked['topics']}")
    site.migrate("start", *site.source())
    write(1)
    wire.Cluster(site.there).delete_records(topics["trimmed"], 1234)
    compared = site.verify()
    wait("the log start to follow", lambda: set(wire.Cluster(site.here).offsets(topics["trimmed"], wire.EARLIEST).values()) == {1234}, 60, every=0.3)

    compacted = topics.pop("compacted")
    newest = {key: value for _, _, key, value in sorted(check.on_disk(site.cluster, compacted))}
    same(sorted(newest.values()), sorted(f"{codecs[-1]}.1-{number}" for number in range(COUNT)), compacted)
    fields = ["timestamp", "key", *(["partition", "offset", "headers"] if old.release >= (2, 7) else [])]
    words = ["--include" if old.release >= (3, 0) else "--whitelist", "|".join(topics.values()), "--from-beginning", "--timeout-ms", "60000",
             "--isolation-level", "read_committed", *(word for name in fields for word in ("--property", f"print.{name}=true")),
             "--max-messages", str(count := sum(len(site.require_equal(topic)) for topic in topics.values()))]
    there, here = (sorted(line for line in old.tool("console-consumer", *words, to=side).splitlines() if "\t" in line) for side in (site.there, site.here))
    check.require(len(there) == count, f"kafka-console-consumer printed {len(there)} of {count} records")
    # Format 2 cannot say that a record has no kind of timestamp.
    same(here, sorted(line.replace("NO_TIMESTAMP", "CreateTime:-1") for line in there), "kafka-console-consumer")
    return f"{compared} records verified: {', '.join([*codecs, 'transactions', 'compaction', 'a log start above 0', *formats])}"


def loss(site: Site) -> str:
    """The old cluster is killed, and loses the second half of a partition as in a power failure."""
    old, topic = site.old, f"{site.name}-rows"
    old.create(topic, replicas=1, configs={"min.insync.replicas": 1})
    writer = site.driver(LIBRDKAFKA, site.there)
    for number in range(10):
        produce(writer, topic, f"before.{number}", 100)
    site.migrate("start", *site.source())
    before = site.require_equal(topic)
    segment = old.data(old.leader(topic)) / f"{topic}-0" / f"{0:020}.log"
    # The link must also notice a log that has grown beyond the copy's end again.
    site.migrate("pause")
    old.kill(*old.nodes)
    os.truncate(segment, segment.stat().st_size // 2)
    old.start(*old.nodes)
    old.leader(topic)
    kept = wire.Cluster(site.there).offsets(topic, wire.LATEST)[0]
    check.require(0 < kept < len(before), f"the old cluster has kept {kept} records")
    produce(writer, topic, "after", COUNT)
    site.migrate("resume")
    site.verify()
    rows = site.require_equal(topic)
    same(rows[:kept], before[:kept], "the records that the old cluster has kept")
    check.produced(rows, "after", COUNT)
    same(check.rows(site.cluster.cli("migrate", "lost", "--records", "--format", "%p %o %k %v").splitlines()), before[kept:], "migrate lost")
    return f"{len(before) - kept} of {len(before)} records cut on both sides, and listed"


def is_fenced(site: Site, topic: str) -> bool:
    # Kafka 2.0 prints "Deny".
    return "DENY" in site.old.tool("acls", "--list", "--topic", topic).upper()


def way_back(site: Site) -> str:
    """Transactions here go back at equal offsets. A producer that has stayed there is noticed, and its records are recovered."""
    topic, strayed = f"{site.name}-transactions", f"{site.name}-strayed"
    site.old.create(topic, PARTITIONS)
    site.old.create(strayed)
    there, here = (site.driver(LIBRDKAFKA, side) for side in (site.there, site.here))
    produce(there, strayed, "there", 100)
    Producer(there, f"{topic}-there").write(topic, range(100), "commit")
    site.migrate("start", *site.source())
    site.migrate("cutover", "--quiet", "1s", strayed)
    site.migrate("cutover", "--fence", topic)
    check.require(is_fenced(site, topic), "the old cluster has no rule that denies writes")
    producer = Producer(here, f"{topic}-here")
    for number in range(1, 11):
        producer.write(topic, range(number * 100, number * 100 + 100), "commit" if number % 3 else "abort")
    site.verify()
    check.require(len(site.require_equal(topic)) == 800, "the committed records are not all there")
    site.migrate("back", topic)
    check.require(not is_fenced(site, topic), "the rule has stayed in the old cluster")
    Producer(there, f"{topic}-there").write(topic, range(2000, 2100), "commit")
    site.verify()
    check.require(len(site.require_equal(topic)) == 900, "the records after the way back are not all there")

    produce(there, strayed, "stray", 10)
    began = time.monotonic()

    def has_stopped() -> bool:
        try:
            return site.migrate("status")["stopped"]
        except RuntimeError as error:
            return strayed in str(error) or "stopped" in str(error)
    wait("the stray records to be noticed", has_stopped, PATIENCE, every=0.3)
    noticed = time.monotonic() - began
    same(site.cluster.cli("migrate", "strays", strayed, "--format", "%v").split(), (f"stray-{number}" for number in range(10)), "migrate strays")
    # The second call must add nothing.
    for _ in range(2):
        site.migrate("strays", strayed, "--add")
    check.produced(check.on_disk(site.cluster, strayed), "stray", 10)
    return f"transactions went back at equal offsets; 10 stray records noticed after {noticed:.1f} s, and added"
