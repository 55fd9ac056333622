"""Workers on three nodes: their pace beside empty nodes, and long jobs through a rolling restart."""
import signal
import time
from functools import partial

from ..check import require
from ..cluster import Cluster, wait
from ..exactly_once.bed import NODES, PATIENCE, Bed
from .jobs import CLIENTS, Queue

# The clients that ask one node at a time.
TAKING_TURNS = (("confluent-kafka",), ("java", "record_limit"), ("franz-go", "record_limit"))
BACKLOG, WARM_UP = 400, 50
LONG_JOB_MS = 180_000


def has_noted(queue: Queue, event: str, count: int = 1) -> bool:
    for worker in queue.workers:
        worker.check()
    return sum(worker.log.read_text().count(f"{event} ") for worker in queue.workers) >= count


def rate(queue: Queue, client: str, *mode: str) -> float:
    """Jobs a second of one worker that takes one at a time from a backlog in one partition."""
    queue.send([queue.job(key="hot") for _ in range(BACKLOG)])
    queue.start(client, 1, *mode)
    wait(f"the backlog of {queue.name}", partial(has_noted, queue, "confirmed", BACKLOG), PATIENCE, every=0.5)
    times = sorted(job.began for job in queue.finish().values())[WARM_UP:]
    return (len(times) - 1) * 1e6 / (times[-1] - times[0])


def pace(bed: Bed) -> str:
    """A cluster of one node also saves its progress without replication, so that comparison is only reported."""
    single = bed.stack.enter_context(Cluster(bed.cluster.binary, bed.directory / "single", bed.port(0), size=1))
    slow = []
    for client, *mode in TAKING_TURNS:
        three = rate(Queue(bed, f"{client}-three"), client, *mode)
        one_leader = rate(Queue(bed, f"{client}-leader", partitions=1), client, *mode)
        one_node = rate(Queue(bed, f"{client}-one", cluster=single), client, *mode)
        bed.say(f"  {client}: {three:.0f} jobs a second with three leaders, {one_leader:.0f} with one of three, {one_node:.0f} with one node")
        slow += [client] * (three < one_leader / 2)
    require(not slow, f"empty nodes more than halve the pace of {slow}")
    return "empty nodes hold no worker up"


def restart(bed: Bed) -> str:
    """Each client works on one job, and an idle worker beside it would get a second delivery. Only the SDK renews its lock."""
    queues = []
    for number, (client, *mode) in enumerate(map(str.split, [*CLIENTS, "java record_limit", "franz-go record_limit"])):
        queues.append(queue := Queue(bed, "-".join([client, *mode]), 30_000 if client == "sdk" else 2 * LONG_JOB_MS, partitions=3))
        queue.start(client, 1, *mode)
        queue.send([{**queue.job(), "partition": number % 3}])
        wait(f"the first job of {queue.name}", partial(has_noted, queue, "confirmed"), PATIENCE, every=0.5)
    for number, queue in enumerate(queues):
        queue.send([{**queue.job(work_ms=LONG_JOB_MS), "partition": number % 3}])
    ends = time.monotonic() + LONG_JOB_MS / 1000
    for queue in queues:
        wait(f"the long job of {queue.name}", partial(has_noted, queue, "received", 2), PATIENCE, every=0.2)
        queue.start("http", 1)
    for node in NODES:
        bed.fault("nodes stopped", node)
        bed.cluster.kill(node, signal.SIGTERM)
        bed.cluster.heal(PATIENCE)
    require(time.monotonic() < ends, "the jobs ended before the last restart")
    time.sleep(ends + 20 - time.monotonic())
    failed = [queue.name for queue in queues if has_noted(queue, "received", 3) or queue.describe()["total"]["lag"]]
    note = bed.summary(f"each of {len(queues)} jobs ran once")
    require(not failed, f"the jobs of {failed} ran again or are unfinished")
    return note
