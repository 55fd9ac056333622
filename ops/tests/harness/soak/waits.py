"""The longest time without progress that the timeouts of an application's client explain. `ops/tests/soak.md` has the table.

A machine that vanishes sends no error, so a client leaves it only after a timeout, however soon the cluster has recovered.
"""
from typing import NamedTuple

from ..hosts.workload import Worker
from .cluster import RACKS
from .commands import PRODUCE_SECONDS, SCANNED, Producer, QueueWorker, Scanner
from .probe import Probe
from .workload import CLIENTS, Copier, Member, Transactor

# The machines of the largest rack. A client tries the addresses that it knows one after the other.
DEAD_MACHINES = max(map(RACKS.count, RACKS))
# From the end of a process until the next one connects. A JVM needs most of it.
START_SECONDS = 15
# An application may need this many steps for one success, because it aborts some transactions on purpose.
STEPS = 3
# For the probe, which has no past. No event takes a majority away.
PROBE_SECONDS = 120


class Timeouts(NamedTuple):
    """In seconds, as the drivers and the workers of the queue set them, or by default."""
    request: float
    connection: float
    # Of a group. With KIP-848, it is the nodes' `group.consumer.session.timeout.ms`.
    session: float = 45


# Java adds up to 20 % to the timeout of a connection.
JAVA_JITTER = 1.2
# It asks other nodes while a request or a connection waits.
SDK = Timeouts(request=4, connection=4, session=10)
OF_DRIVERS = {
    CLIENTS["sdk"].name: SDK,
    # `socket.timeout.ms` and `fetch.wait.max.ms`.
    CLIENTS["confluent-kafka"].name: Timeouts(request=8 + 4, connection=8),
    CLIENTS["java"].name: Timeouts(request=8, connection=8 * JAVA_JITTER),
    # `ProduceRequestTimeout` and `RequestTimeoutOverhead`.
    CLIENTS["franz-go"].name: Timeouts(request=10 + 5, connection=10),
}
OF_QUEUE_WORKERS = {
    "sdk": SDK,
    "confluent-kafka": Timeouts(request=15, connection=15),
    "java": Timeouts(request=30, connection=10 * JAVA_JITTER),
    # It repeats a request at the same node, and waits for that connection too.
    "franz-go": Timeouts(request=10 + 10, connection=10),
}


def limit_of(worker: Worker) -> int:
    """Returns the seconds for which a worker may make no progress."""
    if isinstance(worker, Probe):
        return PROBE_SECONDS
    longest_pause = 2 * worker.workload.pause
    return round(timeouts_in_a_row(worker, longest_pause) + STEPS * longest_pause)


def timeouts_in_a_row(worker: Worker, longest_pause: float) -> float:
    if isinstance(worker, QueueWorker):
        # It needs its group's coordinator and a leader, and never starts again.
        return detour(OF_QUEUE_WORKERS[worker.client_name], peers=2)
    if isinstance(worker, Scanner):
        # A topic waits for the reads of the others, and its own may be repeated. Each read is a new process.
        return (len(SCANNED) + 1) * (detour(SDK, peers=1) + longest_pause)
    if isinstance(worker, Producer):
        return PRODUCE_SECONDS + detour(SDK, peers=1) + restart(SDK, clients=1)
    timeouts = OF_DRIVERS[worker.client.name]
    if isinstance(worker, Copier):
        # It needs a leader and two coordinators. Its producer and its consumer bootstrap one after the other.
        return detour(timeouts, peers=3) + max(restart(timeouts, clients=2), timeouts.session)
    if isinstance(worker, Member):
        return detour(timeouts, peers=2) + max(restart(timeouts, clients=1), timeouts.session)
    peers = 2 if isinstance(worker, Transactor) else 1
    return detour(timeouts, peers) + restart(timeouts, clients=1)


def detour(timeouts: Timeouts, peers: int) -> float:
    """A request to each peer times out, and the client asks each dead machine for metadata before it asks a living one."""
    return peers * timeouts.request + DEAD_MACHINES * timeouts.connection


def restart(timeouts: Timeouts, clients: int) -> float:
    """The application has given up or was fenced. Each new client tries the dead bootstrap addresses first."""
    return START_SECONDS + clients * DEAD_MACHINES * timeouts.connection
