"""The judge notices each kind of fault. Run in ops/tests: python3 -m unittest harness.queues.test_judge"""
import unittest
from collections import Counter

from ..driver import ClientFailed
from .judge import Job, add_notes, judge

VALUES = ["x:0:0:1", "a:0:1:1"]


def notes(offset: int, time: int, events: str = "received acknowledges confirmed") -> list[str]:
    return [f"{event} {time + step} 0 {offset} 1 {VALUES[offset]}" for step, event in enumerate(events.split())]


def run(lines: list[str], letters: int = 1) -> Counter[str]:
    """Two jobs of one key, due at 1000. The first has its dead letter at 2000."""
    jobs = {(0, offset): Job(0, offset, "key", value) for offset, value in enumerate(VALUES)}
    jobs[0, 0].letters = [(2000, 1)] * letters
    add_notes(jobs, "worker", lines)
    return judge(jobs)


GOOD = notes(0, 1000) + notes(1, 3000)


class JudgeTest(unittest.TestCase):
    def test_a_member_may_work_on_a_stale_copy(self) -> None:
        self.assertEqual(run(GOOD + notes(1, 4000, "received acknowledges")), {"dead": 1, "accepted": 1})

    def test_each_fault_is_named(self) -> None:
        for message, lines, letters in [
            ("neither accepted nor dead", GOOD[:4], 1),
            ("neither accepted nor dead", GOOD, 0),
            ("several dead letters", GOOD, 2),
            ("dead without a reason", notes(1, 3000), 1),
            ("early", notes(0, 999) + notes(1, 3000), 1),
            ("out of order", notes(0, 1000) + notes(1, 1999), 1),
            ("again", GOOD + notes(1, 4000), 1),
            ("again", [*GOOD, "asks 3500", *notes(1, 4000, "received")], 1),
            ("the topic lacks", [*GOOD, "received 4000 0 1 1 other"], 1),
        ]:
            with self.subTest(message), self.assertRaisesRegex(ClientFailed, message):
                run(lines, letters)
