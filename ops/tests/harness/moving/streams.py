"""The steps of migrating.md with a Kafka Streams application, and no others."""
import sys
from collections import Counter, defaultdict
from functools import partial

from .. import check
from ..clients import APPLICATIONS
from ..exactly_once.bed import Program, java
from ..history import same
from .site import LIBRDKAFKA, PATIENCE, Site, produce

COUNT = 100


def there_and_back(site: Site) -> str:
    """`Counter.java` moves, goes back, moves, goes back and moves for good. Each key's counts must be 1, 2, 3 and so on."""
    if site.old.release < (2, 5):
        return "left out: exactly_once_v2 needs brokers of 2.5"
    APPLICATIONS.install(sys.stderr)
    source, target, application = (f"{site.name}-{name}" for name in ("source", "counts", "counter"))
    for topic in (source, target):
        site.old.create(topic, 2)
    writers = {side: site.driver(LIBRDKAFKA, side) for side in (site.there, site.here)}
    expected: Counter[str] = Counter()

    def write(side: str) -> None:
        tag = str(expected.total())
        produce(writers[side], source, tag, COUNT)
        expected.update(f"{tag}-{number}"[-2:] for number in range(COUNT))

    def require_exact(rows: list[check.Row]) -> None:
        counts = defaultdict(list)
        for _, _, key, value in rows:
            counts[key].append(int(value))
        for key in counts.keys() | expected.keys():
            same(counts[key], range(1, expected[key] + 1), f"the counts of {key}")

    def run_at(side: str, *, leaves_input: bool = True) -> None:
        """Starts the application with the state that it has, lets it count all input, and stops it."""
        command = partial(java, "applications", "strandline.compat.Counter", side, source, target, application, site.directory / "state")
        program = Program(command, site.directory / "counter.txt")
        site.stack.callback(program.kill)
        write(side)
        site.read(side, target, expected.total())
        program.process.terminate()
        program.process.wait(PATIENCE)
        require_exact(site.read(side, target, expected.total()))
        site.say(f"     {expected.total()} counted {'here' if side == site.here else 'there'}")
        if leaves_input:
            write(side)

    run_at(site.there)
    site.migrate("check", *site.source())
    site.migrate("start", *site.source())
    site.migrate("status")
    site.migrate("verify", "--all")
    for _ in range(2):
        site.migrate("cutover", "--quiet", "2s")
        run_at(site.here)
        site.migrate("back")
        run_at(site.there)
    site.migrate("cutover")
    run_at(site.here, leaves_input=False)
    site.migrate("verify", "--all")
    site.migrate("finish")
    require_exact(site.require_equal(target))
    return f"{expected.total()} records counted exactly, over three cutovers and two ways back"
