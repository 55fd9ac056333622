"""The measure `sdk`: the records that the SDK and rust-rdkafka handle in a second of their own processor time.

Both write keyed records to 6 partitions × 3 of one cluster, with idempotence, a linger of 5 ms and no compression, and read them
back one by one, each time as a new process. The SDK's driver must be next to the program: build with `--workspace --bins`.
"""
from collections.abc import Iterator
from contextlib import closing

from comparison import load
from comparison.bench import Bench, Reading, order_of_turns
from harness.clients import CLIENTS, SDK, Client
from harness.cluster import Cluster

PARTITIONS = 6
# The number of records, by the bytes of a value.
LOADS = {100: 2_000_000, 1024: 400_000}


def measure(bench: Bench) -> None:
    clients = {client.name: client for client in CLIENTS}
    with bench.strandline("strandline") as system:
        for number in range(bench.round_count(3)):
            for name in order_of_turns([SDK.name, "rdkafka"], number):
                bench.take(name, "sdk", turn(bench, system.cluster, clients[name], number))


def turn(bench: Bench, cluster: Cluster, client: Client, number: int) -> Iterator[Reading]:
    for size, full_count in LOADS.items():
        count = full_count // 100 if bench.is_quick else full_count
        topic = f"{client.name}-{number}-{size}"
        cluster.cli("topic", "create", topic, "--partitions", str(PARTITIONS), "--replication", "3")
        for path, request in [("produce", "flood"), ("consume", "drain")]:
            before = load.client_seconds()
            with closing(client.connect(cluster, cluster.directory / f"{client.name}.txt")) as driver:
                response = driver.ask(request, timeout=300, topic=topic, bytes=size, count=count, partitions=PARTITIONS)
            if request == "drain" and response["bytes"] != size * count:
                raise RuntimeError(f"{client.name} has read {response}")
            yield f"{path}, {size} B", {"records_per_cpu_s": count / (load.client_seconds() - before)}
        cluster.cli("topic", "delete", topic)
