"""Starts, watches and stops the workers of `host-faults` and of the soak."""
import time
from collections.abc import Callable, Sequence
from typing import Self

from .workload import Worker, Workload


class Runner:
    """`workers` run while the context is entered. A subclass adds the topics, the faults and the final reads."""
    poll_seconds = 0.2

    def __init__(self, workload: Workload, workers: list[Worker]) -> None:
        self.workload = workload
        self.recorder = workload.recorder
        self.workers = workers
        self.started: list[Worker] = []

    def __enter__(self) -> Self:
        self.workload.logs.mkdir()
        self.prepare()
        self.start(self.workers)
        return self

    def __exit__(self, *_: object) -> None:
        self.kill_workers()

    def prepare(self) -> None:
        """Creates the topics."""
        raise NotImplementedError

    def on_node_ended(self, node: int) -> None:
        """Raises an error with the end of the node's log."""
        self.workload.cluster.servers[node].check()

    def watch(self, seconds: float, is_done: Callable[[], bool] = lambda: False) -> bool:
        """Waits for a condition, and returns whether it holds. No node or worker may end by itself meanwhile."""
        until = time.monotonic() + seconds
        while True:
            for node, server in list(self.workload.cluster.servers.items()):
                if server.process.poll() is not None:
                    self.on_node_ended(node)
            for worker in self.started:
                if not worker.thread.is_alive() and not worker.stopping.is_set():
                    raise RuntimeError(f"{worker.name} has ended with the error above")
            if is_done():
                return True
            if time.monotonic() >= until:
                return False
            time.sleep(self.poll_seconds)

    def start(self, workers: Sequence[Worker]) -> None:
        for worker in workers:
            self.started.append(worker)
            worker.thread.start()

    def stop(self, workers: Sequence[Worker]) -> None:
        """Asks the workers to end after their current step."""
        for worker in workers:
            worker.stopping.set()

    def join(self, workers: Sequence[Worker], seconds: float) -> list[Worker]:
        """Waits for the workers to end, and returns those that have not."""
        self.watch(seconds, lambda: not any(worker.thread.is_alive() for worker in workers))
        return [worker for worker in workers if worker.thread.is_alive()]

    def kill_workers(self) -> None:
        self.stop(self.started)
        for worker in self.started:
            while worker.thread.is_alive():
                if process := worker.running_process():
                    process.kill()
                worker.thread.join(0.2)
