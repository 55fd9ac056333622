"""Compares the notes of workers with the jobs in a topic and with its dead letters. Times are microseconds since 1970."""
import math
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

from ..check import require

DELIVERY_LIMIT = 5


@dataclass
class Delivery:
    worker: str
    count: int
    # When the worker asked for it. None for members of Kafka's protocol, whose clients fetch ahead.
    asked: int | None
    received: int
    acknowledges: float = math.inf
    confirmed: float = math.inf


@dataclass
class Job:
    partition: int
    offset: int
    key: str
    value: str
    deliveries: list[Delivery] = field(default_factory=list)
    # The time and the delivery count of each dead letter.
    letters: list[tuple[int, int]] = field(default_factory=list)

    @property
    def plan(self) -> str:
        return self.value.split(":")[0]

    @property
    def due(self) -> int:
        return int(self.value.split(":")[3]) * 1000

    @property
    def began(self) -> float:
        return min((each.received for each in self.deliveries), default=math.inf)

    @property
    def ended(self) -> float:
        """The earliest time at which it may have been finished."""
        return min([math.inf, *(each.acknowledges for each in self.answered("a")), *(time for time, _ in self.letters)])

    def answered(self, outcomes: str) -> list[Delivery]:
        return [each for each in self.deliveries if self.plan[:each.count][-1] in outcomes and each.acknowledges < math.inf]

    def confirmed(self, outcomes: str) -> float:
        return min((each.confirmed for each in self.answered(outcomes)), default=math.inf)


Jobs = dict[tuple[int, int], Job]


def add_notes(jobs: Jobs, worker: str, lines: Iterable[str]) -> None:
    asked = None
    for line in lines:
        match line.split(" "):
            case ["asks", time]:
                asked = int(time)
            case ["received" | "acknowledges" | "confirmed" as event, time, partition, offset, count, value]:
                place = int(partition), int(offset)
                require(place in jobs and jobs[place].value == value, f"{worker} got a record that the topic lacks: {line}")
                if event == "received":
                    jobs[place].deliveries.append(Delivery(worker, int(count), asked, int(time)))
                else:
                    setattr(jobs[place].deliveries[-1], event, int(time))


def judge(jobs: Jobs) -> Counter[str]:
    """Checks a queue that has no work left, and counts how its jobs ended."""
    ends: Counter[str] = Counter()
    previous: dict[str, Job] = {}
    for _, job in sorted(jobs.items()):
        require(job.ended < math.inf, f"neither accepted nor dead: {job}")
        require(len(job.letters) <= 1, f"several dead letters: {job}")
        require(all(job.answered("x") or count >= DELIVERY_LIMIT for _, count in job.letters), f"dead without a reason: {job}")
        require(job.began >= job.due, f"delivered early: {job}")
        for each in job.deliveries:
            # A member may work on a copy whose lock it has lost, but its acknowledgement must then fail.
            held = each.asked or (each.acknowledges if each.confirmed < math.inf else 0)
            require(held <= job.confirmed("ax"), f"delivered again after it was finished: {job}")
        if before := previous.get(job.key):
            require(before.ended <= job.began, f"out of order: {job} began before the end of {before}")
        previous[job.key] = job
        ends["dead" if job.letters else "accepted" if job.confirmed("a") < math.inf else "accepted without a confirmation"] += 1
    return ends
