"""Kills one node while several clients produce at the same time."""
import threading
import time
from typing import TYPE_CHECKING, Any

from . import check
from .cluster import Cluster, wait
from .driver import ClientFailed

if TYPE_CHECKING:
    from .steps import Run


class Killer:
    """Coordinates `parties` clients that start to produce together. When all of them have written something, one node dies,
    another one in each round. A client that failed earlier, or takes no part in the round, calls `absent`."""

    def __init__(self, cluster: Cluster, parties: int, last: int = 0) -> None:
        """`last` is the node that died last, 0 for none."""
        self.cluster, self.node, self.parties = cluster, last, parties
        self.change = threading.Condition()
        self.arrived = {"ready": 0, "halfway": 0}
        self.killed: float | None = None
        self.reached = threading.local()

    @staticmethod
    def load(quick: bool) -> tuple[int, int]:
        """Records, and records per second: long enough that no client finishes before the slowest has started."""
        return (16_000, 1_000) if quick else (30_000, 2_000)

    def begin(self) -> None:
        """Starts a new round: waits for a whole cluster and chooses the next node to die."""
        self.cluster.heal()
        self.node = self.node % 3 + 1
        self.arrived = {"ready": 0, "halfway": 0}
        self.killed = None
        self.reached = threading.local()

    def under(self, run: Run, topic: str, count: int, rate: int, idempotent: bool) -> dict[str, Any]:
        """Has the client produce `count` records while the node dies, and returns its answer."""
        self._reach("ready")
        answer: dict[str, Any] = {}

        def produce() -> None:
            try:
                answer.update(run.driver.ask("produce", timeout=120, topic=topic, partitions=6, codec="none", tag="kill",
                                             count=count, rate=rate, idempotent=idempotent))
            except Exception as error:
                answer["raised"] = error
            answer["ended"] = time.monotonic()
        producing = threading.Thread(target=produce)
        producing.start()

        def begun() -> bool:
            return not producing.is_alive() or sum(check.end_offsets(self.cluster, topic).values()) > 0
        try:
            wait(f"the first records of {topic}", begun, 60)
        finally:
            self._reach("halfway")
        producing.join()
        if "raised" in answer:
            raise answer["raised"]
        check.require(not answer["failed"], f"{answer['failed']} of {count} records failed: {answer.get('why')}")
        check.require(self.killed and answer["ended"] > self.killed, "all records were produced before the node died")
        return answer

    def _reach(self, place: str) -> None:
        """Waits until all parties have arrived; the last one to be halfway kills the node."""
        setattr(self.reached, place, True)
        with self.change:
            self._arrive(place)
            if not self.change.wait_for(lambda: self.arrived[place] >= self.parties, 120):
                raise ClientFailed("the other clients of this round did not arrive")

    def absent(self) -> None:
        """Counts this thread's client as arrived, so that the others do not wait for it."""
        with self.change:
            for place in self.arrived:
                if not getattr(self.reached, place, False):
                    self._arrive(place)

    def _arrive(self, place: str) -> None:
        self.arrived[place] += 1
        if self.arrived["halfway"] == self.parties and self.killed is None:
            self.cluster.kill(self.node)
            self.killed = time.monotonic()
        self.change.notify_all()
