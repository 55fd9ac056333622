"""The measure `dashboard`: a topic's first records, a search, and long lists of topics and groups.

Times are those of the HTTP requests that the page sends, without a browser's rendering. Topics have one replica, because
only leaders are read. The records have just been written, so they are usually in the page cache.
"""
import json
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Any

from comparison.bench import Bench, Reading
from comparison.operations import Committer
from comparison.process import reset_peak, resident_mib
from harness import wire
from harness.cluster import Cluster

TOPIC = "orders"
RECORD_BYTES = 1000
RECORDS_PER_COMMAND = 100_000
# Entries of a page, and the budgets of a request with and without a filter, as in the dashboard's record_search.ts.
PAGE, STEP_MS, MAX_STEP_MS = 50, 500, 5000
LINES = json.dumps([{"sku": f"A{n}", "name": f"article number {n}", "quantity": n, "price": n + 0.5} for n in range(10)])


def order(number: int) -> str:
    """A line with a key and a value. The searched field comes last, so that a search cannot stop early in a record."""
    start, end = f'{{"lines":{LINES},"note":"', f'","customer":{{"name":"buyer-{number:09}","id":{number}}}}}'
    return f"{number}|{start.ljust(RECORD_BYTES - len(end), 'x')}{end}\n"


def request(cluster: Cluster, path: str, body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(f"http://{cluster.address('http', 1)}{path}", data, timeout=60) as response:
        return json.load(response)


def search(cluster: Cluster, terms: str, matches: int, records: int = 0) -> None:
    """Fills one page. It must get `matches` records, after a search of at least `records`."""
    cursor, found, searched = None, 0, 0
    while found < PAGE:
        body = {"filter": terms, "cursor": cursor, "max": PAGE - found, "timeMs": STEP_MS if terms else MAX_STEP_MS}
        response = request(cluster, f"/v1/topics/{TOPIC}/search", body)
        assert not response["unavailable"], response["unavailable"]
        cursor, found, searched = response["cursor"], found + len(response["records"]), searched + response["searched"]
        if response["complete"]:
            break
    assert found == matches and searched >= records, f"'{terms}' has {found} matches in {searched} records"


def first_page(cluster: Cluster, kind: str, count: int) -> None:
    response = request(cluster, f"/v1/cluster/{kind}?search=listed-&size={PAGE}")
    assert (response["total"], len(response[kind])) == (count, min(count, PAGE)), f"{response['total']} of {count} {kind}"


def create_group(kafka: wire.Cluster, group: str) -> None:
    with closing(wire.Connection(*kafka.coordinator(group))) as connection:
        Committer(connection, TOPIC, group).commit()


def repeat(cluster: Cluster, runs: int, row: str, action: Callable[[], None]) -> Iterator[Reading]:
    """The times of `action`, and the resident memory of the node whose gateway serves it."""
    pid = cluster.pid(1)
    reset_peak(pid)
    before_mib = resident_mib(pid)
    times_ms = []
    for _ in range(runs):
        began = time.monotonic()
        action()
        times_ms.append(1000 * (time.monotonic() - began))
    for ms in times_ms:
        yield row, {"ms": ms}
    yield row, {"first_ms": times_ms[0], "peak_growth_mib": resident_mib(pid, peak=True) - before_mib}


def requests(bench: Bench, name: str) -> Iterator[Reading]:
    partitions, records, listed, runs = (4, 500, 20, 2) if bench.is_quick else (100, 1_000_000, 10_000, 3)
    with bench.strandline(name) as system:
        cluster = system.cluster
        kafka = wire.Cluster(cluster.bootstrap)
        kafka.create_topics([TOPIC], partitions, replicas=1)
        for first in range(0, records, RECORDS_PER_COMMAND):
            lines = map(order, range(first, min(first + RECORDS_PER_COMMAND, records)))
            cluster.cli("produce", TOPIC, "--key-separator", "|", stdin="".join(lines))
        yield from repeat(cluster, runs, f"first records of {partitions} partitions", partial(search, cluster, "", PAGE))
        for terms in ("buyer-000000007", "value.customer.id=7", "value.customer.id<1"):
            yield from repeat(cluster, runs, f"search of {records} records for {terms}", partial(search, cluster, terms, 1, records))

        names = [f"listed-{number}" for number in range(listed)]
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(partial(create_group, kafka), names))
        kafka.create_topics(names, replicas=1)
        cluster.heal()
        # The first request also starts the gateway's collector, which both lists share.
        for kind in ("topics", "groups"):
            yield from repeat(cluster, runs, f"list of {listed} {kind}", partial(first_page, cluster, kind, listed))
