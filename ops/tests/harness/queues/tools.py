"""Kafka's own tools for share groups. Most of them exit with 0 after a refusal, so their effects are read over gRPC."""
import itertools
import json
import re

from .. import check, kafka
from ..check import require
from ..cluster import wait
from ..exactly_once.bed import PATIENCE, Bed
from .jobs import Queue, java


def tools(bed: Bed) -> str:
    queue, runs = Queue(bed, "mail"), itertools.count()

    def tool(name: str, words: str, shows: str = "") -> str:
        command = [*java(), kafka.tool_class(kafka.install(kafka.NEWEST), name), "--bootstrap-server", bed.cluster.bootstrap, *words.split()]
        output = bed.run(f"{next(runs)}-{name}", command, PATIENCE)
        require(re.search(shows, output, re.MULTILINE), f"kafka-{name} {words} does not show {shows}: {output}")
        return output

    def own_settings() -> dict[str, str]:
        return {each["name"]: each["value"] for each in queue.describe()["configs"] if not each["default"]}

    def require_offsets(expected: dict[int, tuple[int, int]]) -> None:
        rows = re.findall(r"^mail +mail +(\d+) +(\d+) +(\d+)", output := tool("share-groups", "--describe --group mail"), re.MULTILINE)
        require({int(partition): (int(start), int(lag)) for partition, start, lag in rows} == expected, f"expected {expected}: {output}")

    before = own_settings()
    timeouts = {"share.session.timeout.ms": "10000", "share.heartbeat.interval.ms": "1000"}
    tool("configs", "--group mail --alter --delete-config share.ordering --add-config " + ",".join(map("=".join, timeouts.items())))
    del before["share.ordering"]
    require(own_settings() == before | timeouts, f"after --alter: {own_settings()}")
    tool("configs", "--group mail --describe --all", "share.partition.max.record.locks=2000")
    tool("configs", "--group later --alter --add-config share.retry.backoff.ms=777")
    tool("configs", "--entity-type groups --describe", "share.retry.backoff.ms=777")

    queue.send([queue.job() for _ in range(60)])
    ends = check.end_offsets(bed.cluster, "mail")
    queue.start("confluent-kafka")
    queue.drain()
    tool("share-groups", "--list --state", "^mail +Stable")
    tool("share-groups", "--describe --group mail --members --verbose", "^mail .* rdkafka .*mail:0,1,2,3,4,5")
    require_offsets({partition: (end, 0) for partition, end in ends.items()})
    queue.kill_workers()
    wait("the member's session to expire", lambda: not queue.describe()["members"], PATIENCE, every=1)
    tool("share-groups", "--describe --group mail --state", "^mail .* Empty +0")
    tool("share-groups", "--reset-offsets --group mail --all-topics --to-earliest --execute")
    require_offsets({partition: (0, end) for partition, end in ends.items()})
    output = tool("console-share-consumer", "--topic mail --group mail --max-messages 60")
    require(queue.sent <= set(output.splitlines()), f"after the reset, the console consumer printed: {output}")
    tool("share-groups", "--delete-offsets --group mail --topic mail")
    require(not queue.describe()["partitions"], "--delete-offsets has left progress")
    tool("share-groups", "--delete --group mail")
    require(not json.loads(bed.cluster.cli("queue", "list", "--json")), "--delete has left the group")
    return f"{next(runs)} commands"
