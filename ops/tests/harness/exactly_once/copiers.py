"""Applications that consume, transform and produce while nodes and they themselves are killed."""
import itertools
import random
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from .. import check
from ..clients import PYTHON3, home
from ..history import History, contents, same
from .bed import NODES, Bed, Feed, Program, java

COPIERS: dict[str, list[str | Path]] = {
    "kafka-clients": java("java", "strandline.compat.Copier"),
    "confluent-kafka": [PYTHON3, home("python") / "copier.py"],
    "franz-go": [home("go") / "bin/copier"],
}
# Longer than the copiers' session (6 s) and their transactions' time-out (10 s).
FREEZE = 13


def torment(bed: Bed, feed: Feed, programs: Sequence[Program], outputs: Sequence[History]) -> None:
    """Brings about each round of faults once, and further ones until `bed.minutes` have passed. After each, all outputs must grow again."""
    def freeze() -> None:
        # The program wakes up as a zombie: others have its partitions, and its transaction has expired.
        bed.freeze_program(random.choice(programs), FREEZE)

    def client() -> None:
        bed.restart_program(random.choice(programs))

    def nodes(count: int) -> None:
        bed.restart_nodes(random.sample(NODES, count))

    one, two, three = (partial(nodes, count) for count in (1, 2, 3))
    plan: list[list[Callable[[], None]]] = [[one], [client], [client, one], [freeze], [two], [one, client], [three], [client, client]]
    rounds = itertools.cycle(plan)
    until, reported = time.monotonic() + bed.minutes * 60, time.monotonic()
    for rounds_done in itertools.count():
        for output in outputs:
            bed.advance(output, feed.repeater.check)
        if rounds_done >= len(plan) and time.monotonic() > until:
            return
        if time.monotonic() > reported + 60:
            reported = time.monotonic()
            bed.say(f"  {len(outputs[-1].committed)} records so far, {bed.faults.total()} faults")
        for fault in next(rounds):
            time.sleep(random.uniform(0, 2))
            fault()


def copiers(bed: Bed) -> str:
    """A chain of three groups with two copiers each. Every topic must be an exact copy of the first, partition by partition."""
    topics = ["copiers-source", *(f"copiers-{name}" for name in COPIERS)]
    bed.topics(*topics)
    feed = Feed(bed, topics[0])

    def command(name: str, source: str, target: str, slot: int) -> list[str | Path]:
        # With its predecessor's id a copier fences it; with another one, the open transaction must expire.
        return [*COPIERS[name], bed.cluster.bootstrap, source, target, target, f"{target}-{slot}-{random.randrange(2)}"]
    programs = [bed.program(f"{name}-{slot}", partial(command, name, source, target, slot))
                for name, (source, target) in zip(COPIERS, itertools.pairwise(topics), strict=True) for slot in (1, 2)]
    outputs = [History(bed.cluster, topic) for topic in topics[1:]]
    torment(bed, feed, programs, outputs)
    source = feed.stop()
    for output in outputs:
        bed.reach(output, len(source))
        same(contents(output.settle()), contents(source), output.topic)
        # Nothing that was read during the faults has changed since.
        again = History(bed.cluster, output.topic).update()
        same(sorted(again.committed), sorted(output.committed), f"{output.topic} read again")
    return bed.summary(f"{len(source)} records copied exactly, three times", f"{sum(output.markers for output in outputs)} markers",
                       f"{sum(len(output.aborted) for output in outputs)} aborted records")


def streams(bed: Bed) -> str:
    """Two instances of `Counter.java`. Each key's counts must be 1, 2, 3 and so on up to its number of committed records."""
    source, target = "streams-source", "streams-counts"
    bed.topics(source, target)
    feed = Feed(bed, source)
    programs = [bed.program(f"streams-{slot}", partial(java, "applications", "strandline.compat.Counter", bed.cluster.bootstrap,
                                                      source, target, "streams", bed.directory / f"state-{slot}")) for slot in (1, 2)]
    output = History(bed.cluster, target)
    torment(bed, feed, programs, [output])
    expected = Counter(value[-2:] for _, _, _, value in feed.stop())
    bed.reach(output, expected.total())
    counts = defaultdict(list)
    for _, _, key, value in output.settle():
        counts[key].append(int(value))
    check.require(counts.keys() == expected.keys(), f"keys that differ: {counts.keys() ^ expected.keys()}")
    for key, count in expected.items():
        same(counts[key], range(1, count + 1), f"the counts of {key}")
    return bed.summary(f"{expected.total()} records counted exactly", f"{len(output.aborted)} aborted counts")
