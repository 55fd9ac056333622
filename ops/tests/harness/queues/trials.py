"""Workers of all clients: alone, slow, and together under faults."""
import itertools
import random
import statistics
import time
from collections import Counter
from collections.abc import Callable
from functools import partial

from ..check import require
from ..cluster import Cluster, wait
from ..exactly_once.bed import NODES, PATIENCE, Bed, Program, Repeater
from ..moving.mirrors import mirror
from .jobs import CLIENTS, PLANS, Queue
from .judge import DELIVERY_LIMIT, Jobs, judge

SHORT_LOCK_MS = 5000
# In each round of faults. A round without any freezes a worker.
KILLED_NODES = [1, 1, 0, 1, 2, 1, 3]


def verdict(jobs: Jobs) -> str:
    return f"{len(jobs)} jobs: " + ", ".join(f"{count} {end}" for end, count in judge(jobs).most_common())


def workers(bed: Bed) -> str:
    """Without faults, each job gets exactly the deliveries of its plan."""
    for client in CLIENTS:
        queue = Queue(bed, client)
        queue.send([*map(queue.job, PLANS), *queue.mixed(300)])
        queue.start(client)
        queue.start(client)
        for job in (jobs := queue.finish()).values():
            counts = [each.count for each in sorted(job.deliveries, key=lambda each: each.received)]
            require(counts == list(range(1, 1 + (DELIVERY_LIMIT if job.plan == "r" else len(job.plan)))), f"unplanned deliveries: {job}")
        require(not any(worker.errors() for worker in queue.workers), f"{client}: {[worker.errors() for worker in queue.workers]}")
        bed.say(f"  {client}: {verdict(jobs)}")
    return ", ".join(CLIENTS)


def slow(bed: Bed) -> str:
    """Two workers ask for one job at a time. A client that fetches from all three nodes at once holds the third job for too long,
    which is only reported. No lock may expire in `record_limit` mode, with the SDK, or over HTTP."""
    for client, *mode in map(str.split, [*CLIENTS, "java record_limit", "franz-go record_limit"]):
        queue = Queue(bed, "-".join([client, *mode]), SHORT_LOCK_MS)
        queue.start(client, 1, *mode)
        queue.start(client, 1, *mode)
        expired = work_slowly(queue)
        require(not expired or not (mode or client in ("sdk", "http")), f"{queue.name}: {expired} locks expired")
    return "all jobs finished"


def work_slowly(queue: Queue) -> int:
    """Sends single short jobs, and then a heap of long ones. Returns the number of their locks that expired."""
    feed = Repeater(queue.bed, lambda _: queue.send([queue.job(work_ms=20)]))
    await_progress(queue.workers, feed)
    feed.stop()
    queue.drain()
    sent = {}
    for job in (queue.job() for _ in range(9)):
        sent[job["value"]] = time.time()
        queue.send([job])
        time.sleep(random.uniform(0.3, 0.8))
    queue.drain()
    queue.send(long := [queue.job(work_ms=SHORT_LOCK_MS * 4 // 10) for _ in range(12)])
    judge(jobs := queue.finish())
    by_value = {job.value: job for job in jobs.values()}
    waits_ms = [by_value[value].began / 1000 - at * 1000 for value, at in sent.items()]
    expired = sum(max(each.count for each in by_value[job["value"]].deliveries) - 1 for job in long)
    queue.bed.say(f"  {queue.name}: {expired} locks of {len(long)} jobs expired; "
                  f"idle workers got a job after {statistics.median(waits_ms):.0f} ms, at most {max(waits_ms):.0f}")
    return expired


def await_progress(programs: list[Program], feed: Repeater) -> None:
    """Waits until each worker has one more confirmed acknowledgement."""
    def has_worked(worker: Program, size: int) -> bool:
        feed.check()
        worker.check()
        with open(worker.log, "rb") as log:
            log.seek(size)
            return b"confirmed " in log.read()
    for worker, size in [(worker, worker.log.stat().st_size) for worker in programs]:
        wait(f"{worker.log.stem} to finish a job", partial(has_worked, worker, size), PATIENCE, every=0.2)


def torment(bed: Bed, queue: Queue) -> None:
    """Sends up to 30 jobs a second, through each round of faults and for at least `bed.minutes`. After each round, every worker must work again."""
    feed = Repeater(bed, lambda _: queue.send(queue.mixed(3)))
    await_progress(queue.workers, feed)
    until, victims = time.monotonic() + bed.minutes * 60, itertools.cycle(queue.workers)
    for rounds_done, nodes in enumerate(itertools.cycle(KILLED_NODES), 1):
        time.sleep(random.uniform(0, 4))
        bed.restart_program(next(victims))
        if nodes:
            bed.restart_nodes(random.sample(NODES, nodes))
        else:
            bed.freeze_program(random.choice(queue.workers), SHORT_LOCK_MS / 1000 + 2)
        await_progress(queue.workers, feed)
        if rounds_done >= len(KILLED_NODES) and time.monotonic() > until:
            break
    feed.stop()


def move(queue: Queue, target: Cluster, transfer: Callable[[], object]) -> Jobs:
    """Continues in `target`. The queue then has a job in backoff, delayed jobs, finished ones behind these, and untouched ones."""
    route, pause = f"queues/{queue.name}/{queue.name}", 60
    queue.send([queue.job("ra")])
    [held] = queue.post(f"{route}/receive?wait_ms=30000&lock_ms=600000")["events"]
    # No dead letters: one that is on its way during the move may be written twice.
    feed = Repeater(queue.bed, lambda number: queue.send([queue.job(plan, 20, f"key-{number % 5}") for plan in ("a", "ra")]))
    queue.restart_workers()
    await_progress(queue.workers, feed)
    not_before = time.time() + pause
    queue.post(f"{route}/acknowledge", {"acknowledgements": [{"receipt": held["receipt"], "outcome": "release", "delayMs": pause * 1000}]})
    queue.send([queue.job(delay=pause) for _ in range(30)])
    wait("the workers to pass the delayed jobs", lambda: (queue.describe()["total"] or {}).get("delayed") == 30, pause, every=0.5)
    queue.kill_workers()
    feed.stop()
    queue.send(queue.mixed(200))
    transfer()
    queue.cluster = target
    total = wait("the leaders of the queue", lambda: queue.describe()["total"], PATIENCE, every=0.5)
    queue.bed.say(f"  moved {not_before - time.time():.0f} s before the delays end, with {total}")
    queue.restart_workers()
    queue.send(queue.mixed(100))
    jobs = queue.finish()
    job = jobs[held["partition"], held["offset"]]
    require(job.began / 1e6 >= not_before and all(each.count > 1 for each in job.deliveries), f"its backoff or its count was lost: {job}")
    return jobs


def faults(bed: Bed) -> str:
    queue = Queue(bed, "jobs", SHORT_LOCK_MS)
    for client in CLIENTS:
        queue.start(client)
    torment(bed, queue)
    bed.say(f"  after the faults: {verdict(queue.finish())}")

    backup, restored = str(bed.directory / "backup"), bed.second_cluster()

    def restore() -> None:
        bed.cluster.cli("cluster", "backup", backup)
        bed.cluster.__exit__()
        restored.cli("cluster", "restore", backup)
    jobs = move(queue, restored, restore)
    bed.say(f"  after a restore: {verdict(jobs)}")

    copy = bed.stack.enter_context(Cluster(restored.binary, bed.directory / "mirror", bed.port(0)))
    mirror(copy, "start", of=restored)
    jobs = move(queue, copy, lambda: mirror(copy, "switch", of=restored))
    bed.say(f"  deliveries: {dict(Counter(each.worker for job in jobs.values() for each in job.deliveries))}")
    return bed.summary(f"after a switch: {verdict(jobs)}")
