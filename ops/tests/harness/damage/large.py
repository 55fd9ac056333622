"""One bad batch in a large partition: its repair copies at most one segment, and no client fails."""
import itertools
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

from ..check import require
from ..cluster import Cluster, wait
from ..script import environment
from . import files

SEGMENT_BYTES = 64 << 20
# The clients must find the damage before the scrub does.
FLAGS = ["--scrub-bytes-per-second=0"]


def received(cluster: Cluster, node: int) -> dict[str, int]:
    """The bytes that a node has received on each connection with its peers, as the kernel counts them."""
    ports = " or ".join(f"{end} = :{cluster.peer_port + each - 1}" for each in cluster.nodes for end in ("sport", "dport"))
    lines = subprocess.run(["ss", "-HOtinp", ports], capture_output=True, text=True, check=True).stdout.splitlines()
    return {" ".join(line.split()[3:5]): int(found[1]) for line in lines
            if f"pid={cluster.pid(node)}," in line and (found := re.search(r"bytes_received:(\d+)", line))}


def run(cluster: Cluster, mib: int, patience: float) -> list[str]:
    """Returns a line for each client. Each meets a bad batch of its own on the leader."""
    count = mib * 1024
    subprocess.run([*cluster.command, "bench", "produce", "--topic=large", "--partitions=1", "--replication=3", f"--config=segment.bytes={SEGMENT_BYTES}",
                    "--size=1024", f"--records={count}", "--duration=30min"], env=environment(), stdout=subprocess.DEVNULL, check=True)
    kcat = ["kcat", "-b", cluster.bootstrap, "-t", "large"]
    clients = {"kcat": ([*kcat, "-C", "-e", f"-c{count}", "-X", "check.crcs=true", "-f", r"%o\n"], [*kcat, "-P"]),
               "the command line": ([*cluster.command, "consume", "large", "--exit-at-end", "--format=%o"], [*cluster.command, "produce", "large"])}
    return [f"{name}: {read_through_damage(cluster, *commands, count, patience)}" for name, commands in clients.items()]


def read_through_damage(cluster: Cluster, reader: list[str], writer: list[str], count: int, patience: float) -> str:
    def call(command: list[str], text: str = "") -> str:
        done = subprocess.run(command, input=text, env=environment(), capture_output=True, text=True, timeout=10 * patience)
        require(done.returncode == 0, f"{' '.join(command)}: {done.stderr[-300:]}")
        return done.stdout

    cluster.heal(patience)
    node = cluster.leader("large")
    log = max(cluster.data(node).glob("logs/*/*.log"), key=lambda path: path.stat().st_size).parent
    segments, before = sorted(log.glob("*.log")), received(cluster, node)
    require(len(segments) > 2 and before, f"{len(segments)} segments and {len(before)} connections are too few to judge")
    *earlier, batch = itertools.islice(files.batches(segments[0]), 20)
    with open(segments[0], "r+b") as file:
        file.seek(sum(map(len, earlier)) + len(batch) - 10)
        file.write(bytes([batch[-10] ^ 1]))
    with ThreadPoolExecutor() as pool:
        reading = pool.submit(call, reader)
        while not reading.done():
            call(writer, "more\n")
        offsets = list(map(int, reading.result().split()))
    require(len(offsets) >= count and offsets == list(range(len(offsets))), f"{len(offsets)} of {count} records were read, or not in order")

    def is_repaired() -> bool:
        first = list(log.glob(f"{0:020}-*.log"))
        return len(first) == 1 and batch in files.batches(first[0]) and not files.reports_damage(cluster, node)
    wait("the repair", is_repaired, patience, every=0.5)
    cluster.heal(patience)
    copied = sum(total - before.get(connection, 0) for connection, total in received(cluster, node).items())
    replaced = sum(not path.exists() for path in segments)
    result = f"a bad batch of {len(batch)} bytes; node {node} received {copied} bytes from its peers, and replaced {replaced} of {len(segments)} segments"
    require(len(batch) <= copied <= SEGMENT_BYTES and replaced <= 1, result)
    return result
