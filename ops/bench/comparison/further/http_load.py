"""The measure `http`: `strandline bench load` against the gateways of three nodes, with one record or event in each request."""
from collections.abc import Iterator
from typing import Any

from comparison import load
from comparison.bench import Bench, Reading
from comparison.systems import Strandline

# Low, so that four times as much can be sent.
RATE_LIMIT = 5000
SEARCH_SECONDS_MAX = 900


def requests(bench: Bench, name: str) -> Iterator[Reading]:
    with bench.strandline(name) as system:
        yield "/produce, closed loop", load.request_figures(send(bench, system, 500, "max"))
        search = send(bench, system, 2000, 10_000, options=["--find-limit"])
        limit = search["limit"]["requests_per_second"]
        if not limit:
            raise RuntimeError("the search found no rate that holds")
        yield "/produce, the highest rate that holds", {"asked_per_s": limit} | load.request_figures(search)
        yield "/produce at half of it", load.request_figures(send(bench, system, 2000, int(limit) // 2, seconds=30))
        yield "/produce, 8 000 clients that never wait, one gateway", load.request_figures(send(bench, system, 8000, "max", seconds=30, gateways=1))
        yield "/register_event, closed loop", load.request_figures(send(bench, system, 500, "max", options=["--path", "register"]))
    with bench.strandline(name, flags=[f"--http-client-rate={RATE_LIMIT}", "--http-client-burst=500"]) as system:
        for row, rate in {f"/produce just below a limit of {RATE_LIMIT}/s": RATE_LIMIT - 100, "/produce at four times that limit": 4 * RATE_LIMIT}.items():
            yield row, load.request_figures(send(bench, system, 1000, rate, seconds=20, gateways=1))
    with bench.strandline(name) as system:
        yield "/api/events, closed loop", load.request_figures(send(bench, system, 300, "max", options=["--path", "ingest"]))


def send(bench: Bench, system: Strandline, connections: int, rate: int | str, seconds: int = 10, gateways: int = 3,
         options: list[str] | None = None) -> dict[str, Any]:
    """Returns the report of the client."""
    urls = ",".join(f"http://{system.cluster.address('http', node)}" for node in system.cluster.nodes[:gateways])
    size = ["--concurrency", connections, "--warmup", "2s", "--duration", f"{seconds}s"]
    if bench.is_quick:
        size = ["--concurrency", connections // 20, "--warmup", "200ms", "--duration", "1s"]
    return load.run([bench.binary, "--json", "--bootstrap", system.grpc, "bench", "load", "--url", urls, "--data-dir", system.data,
                     "--rate", rate, *size, *(options or [])], SEARCH_SECONDS_MAX)
