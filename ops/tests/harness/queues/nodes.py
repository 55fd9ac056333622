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
EMPTY_JOBS, WARM_UP = 300, 50
SHORT_JOBS, SHORT_JOB_MS = 100, 10
LONG_JOB_MS = 180_000


def has_noted(queue: Queue, event: str, count: int = 1) -> bool:
    for worker in queue.workers:
        worker.check()
    return sum(worker.log.read_text().count(f"{event} ") for worker in queue.workers) >= count


def rates(queue: Queue, client: str, *mode: str) -> list[float]:
    """Jobs a second of one worker that takes one at a time from a backlog in one partition: empty jobs, and then short ones."""
    queue.send([queue.job(work_ms=work_ms, key="hot") for work_ms in [0] * EMPTY_JOBS + [SHORT_JOB_MS] * SHORT_JOBS])
    queue.start(client, 1, *mode)
    wait(f"the backlog of {queue.name}", partial(has_noted, queue, "confirmed", EMPTY_JOBS + SHORT_JOBS), PATIENCE, every=0.5)
    times = sorted(job.began for job in queue.finish().values())
    return [(len(part) - 1) * 1e6 / (part[-1] - part[0]) for part in (times[WARM_UP:EMPTY_JOBS], times[EMPTY_JOBS:])]


def pace(bed: Bed) -> str:
    """Three nodes must do half as many short jobs as one node. An empty job takes only the time of its acknowledgement, which one node
    does not replicate. So empty jobs must reach half the pace of a single partition on three nodes."""
    single = bed.stack.enter_context(Cluster(bed.cluster.binary, bed.directory / "single", bed.port(0), size=1))
    slow = []
    for client, *mode in TAKING_TURNS:
        three = rates(Queue(bed, f"{client}-three"), client, *mode)
        one_leader = rates(Queue(bed, f"{client}-leader", partitions=1), client, *mode)
        one_node = rates(Queue(bed, f"{client}-one", cluster=single), client, *mode)
        for row in zip((0, SHORT_JOB_MS), three, one_leader, one_node, strict=True):
            bed.say("  {}, jobs of {} ms: {:.0f} a second with three leaders, {:.0f} with one of three, {:.0f} with one node".format(client, *row))
        slow += [client] * (three[0] < one_leader[0] / 2 or three[1] < one_node[1] / 2)
    require(not slow, f"three nodes more than halve the pace of {slow}")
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
