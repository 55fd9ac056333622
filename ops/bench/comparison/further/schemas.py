"""The measure `schemas`: the same records of 100 bytes go to a topic that checks their schema ids, and to one that does not."""
import subprocess
import time
import urllib.request
from collections.abc import Iterator

from comparison.bench import Bench, Reading, order_of_turns
from comparison.process import Usage
from harness.script import environment

# The first schema of a cluster has the id 1.
LINE = b"\0\0\0\0\1" + b"x" * 95 + b"\n"


def validation(bench: Bench, name: str) -> Iterator[Reading]:
    records, passes = (5000, 2) if bench.is_quick else (500_000, 16)
    with bench.strandline(name) as system:
        cluster = system.cluster
        cluster.cli("topic", "create", "checked", "--partitions=12", "--config=confluent.value.schema.validation=true")
        cluster.cli("topic", "create", "plain", "--partitions=12")
        urllib.request.urlopen(f"http://{cluster.address('http', 1)}/subjects/checked-value/versions", rb'{"schema":"\"string\""}', timeout=60).close()
        file = system.directory / "records.txt"
        file.write_bytes(LINE * records)
        # Pass 0 warms up.
        for number in range(passes + 1):
            for topic in order_of_turns(["plain", "checked"], number):
                before = Usage.of(system.pids())
                began = time.monotonic()
                with file.open("rb") as lines:
                    subprocess.run([*cluster.command, "produce", topic], env=environment(), stdin=lines, capture_output=True, check=True, timeout=300)
                seconds = time.monotonic() - began
                used = Usage.of(system.pids()).since(before)
                if number:
                    yield f"{records} records, {topic}", {"ms": 1000 * seconds, "nodes_ms": 1000 * used.cpu_seconds}
