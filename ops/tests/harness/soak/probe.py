"""A client without a past, by which the status is judged.

An application may still wait for a machine that has vanished when the cluster has long recovered. The probe opens new connections for
each attempt, goes where the cluster sends it, and repeats no request. So it fails only if the cluster does not serve a new client.
"""
import contextlib
import ssl
import struct
import time
from collections.abc import Iterator

from .. import batches, wire
from ..clients import Client
from ..hosts.history import FAIL, OK, UNKNOWN
from ..hosts.workload import Workload
from ..wire import Address, Refused, text
from .commands import CommandWorker
from .topics import ARCHIVE, EVENTS, JOBS, PROBES, topic_of
from .workload import pad

# For a connection and for a response, as the applications have it.
TIMEOUT_SECONDS = 8
TIMEOUT_MS = TIMEOUT_SECONDS * 1000
# The number of names that serve in turn as group and transactional id. They spread over all coordinators.
NAMES = 16
PRODUCE, METADATA, OFFSET_COMMIT, OFFSET_FETCH, FIND_COORDINATOR, JOIN_GROUP, LEAVE_GROUP, SYNC_GROUP = 0, 3, 8, 9, 10, 11, 13, 14
INIT_PRODUCER_ID, ADD_PARTITIONS_TO_TXN, END_TXN = 22, 24, 26
# The types of keys in FindCoordinator.
GROUP, TRANSACTION = 0, 1
# An attribute of a batch.
TRANSACTIONAL = 0x10
NULL_TEXT = struct.pack(">h", -1)
ONE_ELEMENT = struct.pack(">i", 1)


class WrongResult(Exception):
    """A response contradicts what the cluster has acknowledged."""


class Probe(CommandWorker):
    """Writes and reads the applications' partitions, commits a transaction, and commits an offset as a member of a group."""
    role = "probe"

    def __init__(self, workload: Workload) -> None:
        super().__init__(workload, Client("wire", [], []))
        login = workload.cluster.login()
        self.tls = ssl.create_default_context(cafile=login["ca"])
        self.tls.load_cert_chain(login["certificate"], login["key"])
        # They choose the name and the first node. A failed attempt is repeated with the same ones, so that it cannot evade a fault.
        self.successes = 0
        self.failed_bootstraps = 0

    def step(self) -> None:
        recorder = self.workload.recorder
        operation = recorder.invoke(self.name, "probe", {})
        try:
            with contextlib.closing(Attempt(self.tls)) as attempt:
                self._use_cluster(attempt)
        except Refused as error:
            recorder.complete(operation, FAIL, {"why": str(error)})
            return
        except WrongResult as error:
            recorder.complete(operation, FAIL, {"why": str(error), "is_wrong": True})
            return
        self.successes += 1
        recorder.complete(operation, OK, {})

    def _use_cluster(self, attempt: Attempt) -> None:
        self._bootstrap(attempt)
        for partition in EVENTS + ARCHIVE + JOBS:
            self._write_and_read(attempt, partition)
        name = f"probe-{self.successes % NAMES}"
        partition = PROBES[self.successes % len(PROBES)]
        with doing(f"the transaction of {name}"):
            offset = attempt.transact(name, partition)
        with doing(f"the group {name}"):
            attempt.commit_as_member(name, partition, offset + 1)

    def _bootstrap(self, attempt: Attempt) -> None:
        addresses = wire.Cluster(self.workload.cluster.bootstrap).bootstrap
        address = addresses[(self.successes + self.failed_bootstraps) % len(addresses)]
        try:
            with doing(f"the bootstrap at {address[0]}"):
                attempt.bootstrap(address)
        except Refused:
            # The list may name a dead machine.
            self.failed_bootstraps += 1
            raise

    def _write_and_read(self, attempt: Attempt, partition: str) -> None:
        """The applications read these records too, so the history needs them."""
        number = next(self.values)
        name = f"a:0:{self.name}/{number}:0" if partition in JOBS else f"{self.name}:{number}"
        value = str(pad(partition, name)).encode()
        recorder = self.workload.recorder
        operation = recorder.invoke(self.name, "send", {"sends": [{"partition": partition, "value": name}]})
        result: dict[str, object] = {"outcome": UNKNOWN}
        try:
            with doing(f"the write to {partition}"):
                offset = attempt.produce(partition, batches.batch([(None, value)]))
            result = {"outcome": OK, "offset": offset}
        finally:
            recorder.complete(operation, OK, {"results": [result]})
        with doing(f"the read of {partition}"):
            attempt.read(partition, offset, value, only_committed=False)


class Attempt:
    """The connections and the metadata of one attempt. All requests have versions without flexible fields."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        self.tls = tls
        self.connections: dict[Address, wire.Connection] = {}
        # By partition.
        self.leaders: dict[str, Address] = {}

    def close(self) -> None:
        for connection in self.connections.values():
            connection.close()

    def bootstrap(self, address: Address) -> None:
        self.first = self._connect(address)
        all_topics = struct.pack(">i", -1)
        response = self.first.call(METADATA, 1, all_topics)
        brokers = {}
        for _ in range(response.take("i")):
            node = response.take("i")
            brokers[node] = (response.text(), response.take("i"))
            _rack = response.text()
        _controller = response.take("i")
        for _ in range(response.take("i")):
            _error = response.take("h")
            topic = response.text()
            _is_internal = response.take("b")
            for _ in range(response.take("i")):
                _error, number, leader = response.take("hii")
                # The replicas, and those in sync.
                response.skip_array("i")
                response.skip_array("i")
                if leader in brokers:
                    self.leaders[f"{topic}-{number}"] = brokers[leader]

    def produce(self, partition: str, batch: bytes, transactional_id: bytes = NULL_TEXT) -> int:
        """Returns the offset, once all replicas in sync have the batch."""
        body = transactional_id + struct.pack(">hi", -1, TIMEOUT_MS) + only(partition) + sized(batch)
        response = self._leader(partition).call(PRODUCE, 3, body)
        skip_to_partition(response)
        check("Produce", response)
        return response.take("q")

    def read(self, partition: str, offset: int, value: bytes, only_committed: bool) -> None:
        """A committed record appears only when its marker has been written."""
        until = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < until:
            found = self._leader(partition).fetch(topic_of(partition), number_of(partition), offset, 1, only_committed)
            if found and value in found[0].body:
                return
            if found:
                raise WrongResult(f"offset {offset} of {partition} has another record than the one that was acknowledged")
        raise Refused(f"offset {offset} cannot be read")

    def transact(self, name: str, partition: str) -> int:
        """Commits one record, reads it, and returns its offset."""
        coordinator = self._coordinator(name, TRANSACTION)
        response = coordinator.call(INIT_PRODUCER_ID, 1, text(name) + struct.pack(">i", 4 * TIMEOUT_MS))
        skip_throttle(response)
        check("InitProducerId", response)
        producer, epoch = response.take("qh")
        identity = text(name) + struct.pack(">qh", producer, epoch)

        response = coordinator.call(ADD_PARTITIONS_TO_TXN, 1, identity + only(partition))
        skip_throttle(response)
        skip_to_partition(response)
        check("AddPartitionsToTxn", response)

        value = f"{name}:{epoch}".encode()
        batch = batches.batch([(None, value)], producer=producer, epoch=epoch, sequence=0, attributes=TRANSACTIONAL)
        offset = self.produce(partition, batch, text(name))

        response = coordinator.call(END_TXN, 1, identity + struct.pack(">?", True))
        skip_throttle(response)
        check("EndTxn", response)
        self.read(partition, offset, value, only_committed=True)
        return offset

    def commit_as_member(self, name: str, partition: str, offset: int) -> None:
        """The member is static, so it replaces the one that a failed attempt has left behind."""
        coordinator = self._coordinator(name, GROUP)
        group = instance = text(name)
        timeouts = struct.pack(">ii", 4 * TIMEOUT_MS, TIMEOUT_MS)
        protocols = text("probe") + ONE_ELEMENT + text("none") + sized(b"")
        response = coordinator.call(JOIN_GROUP, 5, group + timeouts + text("") + instance + protocols)
        skip_throttle(response)
        check("JoinGroup", response)
        generation = response.take("i")
        _protocol = response.text()
        _leader = response.text()
        member = text(response.text())
        identity = group + struct.pack(">i", generation) + member + instance

        response = coordinator.call(SYNC_GROUP, 3, identity + ONE_ELEMENT + member + sized(partition.encode()))
        skip_throttle(response)
        check("SyncGroup", response)

        response = coordinator.call(OFFSET_COMMIT, 7, identity + only(partition) + struct.pack(">qi", offset, -1) + NULL_TEXT)
        skip_throttle(response)
        skip_to_partition(response)
        check("OffsetCommit", response)

        response = coordinator.call(OFFSET_FETCH, 1, group + only(partition))
        skip_to_partition(response)
        committed = response.take("q")
        _metadata = response.text()
        check("OffsetFetch", response)
        if committed != offset:
            raise WrongResult(f"the group {name} has the offset {committed} after a commit of {offset}")

        response = coordinator.call(LEAVE_GROUP, 3, group + ONE_ELEMENT + member + instance)
        skip_throttle(response)
        check("LeaveGroup", response)

    def _coordinator(self, name: str, key_type: int) -> wire.Connection:
        response = self.first.call(FIND_COORDINATOR, 1, text(name) + struct.pack(">b", key_type))
        skip_throttle(response)
        check("FindCoordinator", response)
        _message = response.text()
        _node = response.take("i")
        return self._connect((response.text(), response.take("i")))

    def _leader(self, partition: str) -> wire.Connection:
        if partition not in self.leaders:
            raise Refused("Metadata names no leader")
        return self._connect(self.leaders[partition])

    def _connect(self, address: Address) -> wire.Connection:
        if address not in self.connections:
            host, port = address
            with doing(f"the connection to {host}"):
                connection = self.connections[address] = wire.Connection(host, port, timeout=TIMEOUT_SECONDS)
                connection.socket = self.tls.wrap_socket(connection.socket, server_hostname=host)
        return self.connections[address]


@contextlib.contextmanager
def doing(step: str) -> Iterator[None]:
    """Names the step in its errors."""
    try:
        yield
    except (OSError, Refused) as error:
        raise Refused(f"{step}: {error}") from error


def number_of(partition: str) -> int:
    return int(partition.rpartition("-")[2])


def only(partition: str) -> bytes:
    """A list of one topic with one partition, up to the partition's number."""
    return ONE_ELEMENT + text(topic_of(partition)) + ONE_ELEMENT + struct.pack(">i", number_of(partition))


def sized(data: bytes) -> bytes:
    return struct.pack(">i", len(data)) + data


def skip_throttle(response: wire.Reader) -> None:
    response.take("i")


def skip_to_partition(response: wire.Reader) -> None:
    """Skips the part of a response that corresponds to `only`."""
    response.take("i")
    response.text()
    response.take("ii")


def check(request: str, response: wire.Reader) -> None:
    if error := response.take("h"):
        raise Refused(f"{request}: error {error}")
