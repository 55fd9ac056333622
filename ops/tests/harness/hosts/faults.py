"""The faults. Each is in effect while its context is entered, and raises an error if it cannot show that."""
import contextlib
import itertools
import random
import signal
import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager

from ..cluster import paused, wait
from ..damage import files
from .cluster import CLIENTS, HostCluster
from .workload import EVENTS, Copier, Member, Transactor, Worker

# Packets from the first host do not reach the second.
Link = tuple[int, int]
# Yields a description.
Fault = AbstractContextManager[str]
PROBE_PORT = 7


def between(these: Iterable[int], those: Iterable[int]) -> set[Link]:
    return {link for one, other in itertools.product(these, those) for link in [(one, other), (other, one)]}


def names(nodes: Iterable[int]) -> str:
    return ",".join(map(str, sorted(nodes)))


def find_leader(ask: Callable[[], int | None]) -> int:
    """After a fault there may be none for a while, and no node that answers."""
    def found() -> int | None:
        try:
            return ask()
        except RuntimeError:
            return None
    return wait("a leader", found, 180, every=1)


class Faults:
    """Draws sets of faults. The same seed gives the same kinds, nodes and durations, unless a fault aims at a leader."""

    def __init__(self, cluster: HostCluster, workers: list[Worker], seed: int) -> None:
        self.cluster, self.random = cluster, random.Random(seed)
        self.victims = [worker for worker in workers if isinstance(worker, Transactor | Member | Copier)]
        # The node whose files may still be damaged. Until it is whole, no other one is damaged.
        self.damaged: int | None = None
        # Each gets the nodes in a random order.
        self.network: dict[str, Callable[[list[int]], Fault]] = {
            "partition-majority": lambda n: self.partition(between(n[:2], n[2:]), f"{names(n[:2])} | {names(n[2:])}"),
            "partition-bridge": lambda n: self.partition(between(n[:2], n[3:]), f"{names(n[:2])} | {names(n[3:])}, both reach {n[2]}"),
            "partition-ring": lambda n: self.partition({link for at in range(5) for link in between([n[at]], [n[at - 2]])}, f"neighbours in {n}"),
            "partition-one-way": lambda n: self.partition(set(itertools.product(n[2:], n[:2])), f"{names(n[:2])} do not hear {names(n[2:])}"),
            "partition-leader": lambda _: self.isolate(self.partition_leader()),
            "partition-metadata-leader": lambda _: self.isolate(find_leader(cluster.metadata_leader)),
            "partition-responses": lambda n: self.partition({(node, CLIENTS) for node in n[:2]}, f"the clients do not hear {names(n[:2])}"),
        }
        self.processes: dict[str, Callable[[list[int]], Fault]] = {
            "kill-one": lambda n: self.kill(n[:1]),
            "kill-several": lambda n: self.kill(n[:self.random.randint(2, 4)]),
            "kill-all": self.kill,
            "damage-one": lambda n: self.damage(n[:1], self.random.random()),
            "damage-after-kill-all": lambda n: self.damage(n, self.random.random()),
            "kill-client": lambda _: self.disturb_client(signal.SIGKILL),
            "pause-leader": lambda _: self.pause([self.partition_leader()]),
            "pause-metadata-leader": lambda _: self.pause([find_leader(cluster.metadata_leader)]),
            "pause-several": lambda n: self.pause(n[:self.random.randint(2, 4)]),
            "pause-client": lambda _: self.disturb_client(signal.SIGSTOP),
        }
        self.kinds = self.network | self.processes

    def sets(self) -> Iterator[list[tuple[str, Fault, float]]]:
        """Yields faults with their kinds and the seconds until the next step. The faults of a set overlap, and end together.

        Every kind starts a set before any does so again. Half of the sets add a fault of the other family.
        """
        while True:
            for first in self.random.sample(list(self.kinds), len(self.kinds)):
                second = self.random.choice(list(self.processes if first in self.network else self.network))
                yield [(kind, self.kinds[kind](self.random.sample(self.cluster.nodes, len(self.cluster.nodes))), self.random.choice([1, 3, 6, 12]))
                       for kind in [first, second][:self.random.randint(1, 2)]]

    def partition_leader(self) -> int:
        number = self.random.randrange(len(EVENTS))
        return find_leader(lambda: self.cluster.leader("events", number))

    def isolate(self, node: int) -> Fault:
        return self.partition(between([node], set(self.cluster.nodes) - {node}), f"{node} reaches only the clients")

    @contextlib.contextmanager
    def partition(self, cut: set[Link], description: str) -> Iterator[str]:
        self.drop(cut)
        yield description
        self.drop(set())

    def drop(self, cut: set[Link]) -> None:
        """Drops the packets of exactly these links, and checks every link with a datagram."""
        hosts = self.cluster.hosts
        for number, host in hosts.items():
            rules = "".join(f"ip saddr {hosts[source].address} drop; " for source, target in sorted(cut) if target == number)
            host.set_rules(f"table ip faults {{ chain input {{ type filter hook input priority 0; {rules}}}; }}")
        expected = set(itertools.permutations(hosts, 2)) - cut
        wait(f"exactly these links to be cut: {sorted(cut)}", lambda: self.working_links() == expected, 30)

    def working_links(self) -> set[Link]:
        hosts, links = self.cluster.hosts, set()
        with contextlib.ExitStack() as stack:
            probes = {}
            for number, host in hosts.items():
                with host.entered():
                    probes[number] = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
                probes[number].bind((host.address, PROBE_PORT))
            for source, target in itertools.permutations(hosts, 2):
                probes[source].sendto(bytes([source]), (hosts[target].address, PROBE_PORT))
            for target, probe in probes.items():
                with contextlib.suppress(BlockingIOError):
                    while True:
                        links.add((probe.recv(1)[0], target))
        return links

    @contextlib.contextmanager
    def kill(self, nodes: list[int]) -> Iterator[str]:
        self.cluster.crash(nodes)
        yield names(nodes)
        for node in nodes:
            self.cluster.start(node)

    @contextlib.contextmanager
    def damage(self, nodes: list[int], seed: float) -> Iterator[str]:
        """Kills nodes, and damages a file of one of them."""
        node = self.damaged = self.damaged or nodes[0]
        with self.kill(nodes if node in nodes else [node]):
            chance, kinds = random.Random(seed), files.kinds(self.cluster.data(node))
            # Most kinds are small files and caches.
            [kind] = chance.choices(list(kinds), [8 if kind.endswith((".journal", ".log:last", ".raftlog")) else 1 for kind in kinds])
            harm = chance.choice(files.HARMS)
            yield f"{harm} {kind} of {node}: {files.damage(kinds[kind][-1], harm, chance)}"

    def await_repair(self, seconds: float) -> None:
        if node := self.damaged:
            wait(f"the segments of node {node} to have all batches", lambda: not files.lacking(self.cluster, node), seconds, every=1)
            self.damaged = None

    @contextlib.contextmanager
    def pause(self, nodes: list[int]) -> Iterator[str]:
        with contextlib.ExitStack() as stack:
            for node in nodes:
                self.cluster.servers[node].check()
                if not stack.enter_context(paused(self.cluster.servers[node].process)):
                    self.cluster.servers[node].check()
            yield names(nodes)

    def disturb_client(self, how: signal.Signals) -> Fault:
        worker = self.random.choice(self.victims)

        @contextlib.contextmanager
        def fault() -> Iterator[str]:
            # A worker may be between two sessions.
            while True:
                process = wait(f"a process of {worker.name}", worker.running_process, 60)
                with paused(process) as is_stopped:
                    if is_stopped:
                        if how == signal.SIGKILL:
                            process.kill()
                            process.wait(60)
                        yield worker.name
                        return
        return fault()
