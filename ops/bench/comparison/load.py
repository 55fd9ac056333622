"""Puts load on a running system, and measures what it achieved and what it cost."""
import json
import resource
import statistics
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from comparison.install import home
from comparison.process import Usage, forget_unchanged, use_memory
from comparison.systems import System
from harness.cluster import wait

PARTITIONS, REPLICAS = 12, 3
# Memory of a producer for records that are not acknowledged yet. librdkafka would otherwise take 1 GB or 100 000 records.
BUFFER = ("-X", "queue.buffering.max.kbytes=65536", "-X", "queue.buffering.max.messages=1000000")
# The share of bytes from disk that still counts as reading from memory.
FROM_DISK_MAX = 0.05
# Records a second.
LATENCY_RATE = 500
Figures = dict[str, float]


def run(command: Sequence[object], seconds: float = 0) -> dict[str, Any]:
    """The JSON that a client prints. It must end a minute after the `seconds` of its load."""
    words = [str(word) for word in command]
    what = f"{Path(words[0]).name} {' '.join(words[1:4])}"
    try:
        done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=seconds + 60)
    except subprocess.TimeoutExpired as late:
        raise RuntimeError(f"{what}: did not end within {late.timeout:.0f} s") from None
    if done.returncode:
        raise RuntimeError(f"{what}: {done.stderr.strip()[-500:]}")
    return json.loads(done.stdout)


def librdkafka(mode: str, system: System, topic: str, *words: object) -> list[object]:
    """The command of a client for Kafka's protocol."""
    return [home("librdkafka") / "load", mode, system.addresses, topic, *words]


def await_ready(system: System) -> None:
    """Waits until all nodes take part: only then can a topic have three replicas."""
    def takes_topics() -> bool:
        system.pids()
        try:
            with topic(system, "ready"):
                return True
        except RuntimeError:
            return False
    wait("the nodes to take a topic with three replicas", takes_topics, 120, every=0.2)


@contextmanager
def topic(system: System, name: str, partitions: int = PARTITIONS, config: str | None = None) -> Iterator[str]:
    """A topic with all replicas in sync, deleted at the end. `config` is KEY=VALUE, or several with commas between them."""
    keys = [word for setting in config.split(",") for word in ("-c", setting)] if config else []
    run(librdkafka("create", system, name, "-p", partitions, "-R", REPLICAS, *keys))
    yield name
    delete_topic(system, name)


def delete_topic(system: System, name: str) -> None:
    try:
        run(librdkafka("delete", system, name))
    except RuntimeError as error:
        # A busy Kafka sometimes responds so to a deletion. If the topic does remain, its next creation fails.
        if "Unknown topic" not in str(error):
            raise


def throughput(system: System, command: Sequence[object], seconds: float) -> Figures:
    """Runs a producer, and relates processor time of client and nodes and the bytes written to the bytes of the records."""
    nodes, client = Usage.of(system.pids()), client_seconds()
    found = run(command, seconds)
    used = Usage.of(system.pids()).since(nodes)
    client_used = client_seconds() - client
    gigabytes = found["bytes"] / 1e9
    return {
        "mb_per_s": found["bytes"] / found["seconds"] / 1e6,
        "cpu_s_per_gb": (used.cpu_seconds + client_used) / gigabytes,
        "nodes_s_per_gb": used.cpu_seconds / gigabytes,
        "client_s_per_gb": client_used / gigabytes,
        "written_per_byte": used.written / (found["bytes"] * REPLICAS),
    }


def request_figures(report: dict[str, Any]) -> Figures:
    """The main figures of a report of `strandline bench load`. A refusal's time counts from when it was due, and from when it was sent."""
    figures = {"per_s": report["requests_per_second"], "mb_per_s": report["bytes_per_second"] / 1e6}
    figures |= {outcome: report["requests"][outcome] for outcome in ("refused", "failed", "not_reached") if report["requests"][outcome]}
    figures |= {f"{percentile}_ms": report["latency_ms"][percentile] for percentile in ("p50", "p99", "p999")}
    for name, summary in {"refusal_due": report["refused_latency_ms"], "refusal_sent": report["refused_service_ms"]}.items():
        if summary:
            figures |= {f"{name}_p50_ms": summary["p50"], f"{name}_p99_ms": summary["p99"]}
    if report["cpu"]["cluster_us_per_request"] is not None:
        figures["nodes_us_per_request"] = report["cpu"]["cluster_us_per_request"]
    return figures


def client_seconds() -> float:
    """Processor time of all clients that have ended."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return children.ru_utime + children.ru_stime


def produce(system: System, name: str, size: int, seconds: float) -> Figures:
    return throughput(system, librdkafka("produce", system, name, "-s", size, "-t", seconds, *BUFFER), seconds)


def consume(system: System, name: str, records: int) -> Figures:
    """Reads up to `records` from the start. `from_disk` is the share that the nodes read from disk."""
    before = Usage.of(system.pids())
    found = run(librdkafka("consume", system, name, "-n", records, "-t", 30), 30)
    if not found["records"]:
        raise RuntimeError("no records arrived")
    read = Usage.of(system.pids()).since(before).read
    return {"mb_per_s": found["bytes"] / found["seconds"] / 1e6, "from_disk": read / found["bytes"]}


def consume_from_memory(system: System, name: str, records: int) -> Figures:
    """Some kernels take pages that nobody has read out of the page cache. A pass that needed the disk is therefore repeated."""
    found = consume(system, name, records)
    return consume(system, name, records) if found["from_disk"] > FROM_DISK_MAX else found


def consume_from_disk(system: System, name: str, records: int) -> Figures:
    """The files must have left the page cache. Records have 1 KiB; readahead and the client need as much memory again."""
    use_memory(records * 2048)
    return consume(system, name, records)


def latency(system: System, name: str, seconds: float, warm: float = 1) -> Figures:
    """Single records of 100 bytes. The first `warm` seconds count only for the processor time."""
    before = Usage.of(system.pids())
    found = run(librdkafka("latency", system, name, "-s", 100, "-r", LATENCY_RATE, "-w", warm, "-t", seconds + warm), seconds)
    used = Usage.of(system.pids()).since(before)
    writes = LATENCY_RATE * (seconds + warm)
    return {"p50_ms": found["p50_ms"], "p99_ms": found["p99_ms"], "nodes_ms_per_write": 1000 * used.cpu_seconds / writes}


def latency_after_bulk(system: System, name: str, bulk_seconds: float, seconds: float) -> Figures:
    """Single records from the moment in which a producer at full speed has ended."""
    produce(system, name, 1024, bulk_seconds)
    return latency(system, name, seconds, warm=0)


def beside_reader(system: System, old: str, records: int, producer: Callable[[], Figures]) -> Figures:
    """Runs a `producer` while a consumer reads the topic `old` again and again, each time from the disk. That topic must have been
    written back. The figures are the producer's, with the consumer's beside them."""
    began, ended = time.time(), threading.Event()

    def read() -> list[Figures]:
        passes: list[Figures] = []
        while not (passes and ended.is_set()):
            forget_unchanged(system.directory, began)
            passes.append(consume(system, old, records))
        return passes

    with ThreadPoolExecutor(1) as pool:
        reader = pool.submit(read)
        try:
            found = producer()
        finally:
            ended.set()
    # Processor time would include the consumer's.
    for figure in ("cpu_s_per_gb", "nodes_s_per_gb", "client_s_per_gb", "nodes_ms_per_write"):
        found.pop(figure, None)
    return found | {f"reader_{name}": statistics.mean(each[name] for each in reader.result()) for name in ("mb_per_s", "from_disk")}
