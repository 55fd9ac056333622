"""A small history for each anomaly, and some that only look wrong. From `ops/tests`: `python3 -m unittest harness.hosts.test_checker`."""
import math
import tempfile
import unittest
from pathlib import Path
from typing import Any

from .checker import check
from .history import FAIL, OK, UNKNOWN, Operation, Recorder, load

P = "events-0"
ASSIGNED, REVOKED = {"assigned": [P]}, {"revoked": [P]}
SESSIONS: dict[str, dict[str, Any]] = {
    "sender": {}, "transactor": {"id": "t"}, "reader": {"assign": {P: 0}}, "final": {"assign": {P: 0}, "final": True},
    "member": {"group": "plain"}, "copier": {"group": "copying", "id": "c"}, "strandline-client": {},
}


class Case(unittest.TestCase):
    """Builds a history of calls, one after the other. A session's name is one of SESSIONS, perhaps with a digit."""

    def setUp(self) -> None:
        self.history: list[Operation] = []

    def call(self, session: str, call: str, outcome: str = OK, response: dict[str, Any] | None = None, **request: Any) -> Operation:
        if session != "script" and call != "open" and all(operation.session != session for operation in self.history):
            party = session.rstrip("0123456789")
            self.call(session, "open", party=party, **SESSIONS[party])
        number = len(self.history)
        self.history.append(Operation(number, session, call, request, number, number + 0.5, outcome, response or {}))
        return self.history[-1]

    def send(self, session: str = "sender", **results: int | str) -> Operation:
        """Each value has its offset, or else its outcome."""
        answers = [{"outcome": OK, "offset": each} if isinstance(each, int) else {"outcome": each} for each in results.values()]
        return self.call(session, "send", OK, {"results": answers}, sends=[{"partition": P, "value": value} for value in results])

    def poll(self, session: str, *rebalances: dict[str, list[str]], **offsets: int) -> Operation:
        records = [{"partition": P, "offset": offset, "value": value.rstrip("_")} for value, offset in offsets.items()]
        return self.call(session, "poll", OK, {"events": [*rebalances, *records]})

    def written(self, **offsets: int) -> None:
        """Records that are sent, and are in the final reads."""
        self.send("sender", **offsets)
        self.poll("final", **offsets)

    def transact(self, outcome: str = OK, commit: bool = True, **results: int) -> None:
        self.call("transactor", "begin")
        self.send("transactor", **results)
        self.call("transactor", "end", outcome, commit=commit, offsets={}, consumed=[])

    def copy(self, session: str, *offsets: int, outcome: str = OK, commit: bool = True) -> None:
        self.call(session, "begin")
        self.call(session, "end", outcome, commit=commit, offsets={P: offsets[-1] + 1}, consumed=[(P, offset) for offset in offsets])

    def commit(self, session: str, offset: int, outcome: str = OK) -> Operation:
        return self.call(session, "commit", outcome, offsets={P: offset})

    def committed(self, session: str, offset: int) -> Operation:
        return self.call(session, "committed", OK, {"offsets": {P: offset}}, of=[P])

    def finds(self, *kinds: str) -> None:
        found = check(self.history)
        self.assertEqual(sorted(found), sorted(kinds), found)


class Records(Case):
    def test_gaps_between_offsets_are_no_anomaly(self) -> None:
        self.written(a=0, b=5)
        self.poll("reader", a=0)
        self.poll("reader", b=5)
        self.finds()

    def test_a_send_with_an_unknown_outcome_may_be_missing_late_or_after_the_final_reads(self) -> None:
        self.send(a=UNKNOWN, b=UNKNOWN, c=UNKNOWN, d=0)
        self.poll("final", d=0, a=1)
        self.poll("reader", d=0, a=1, b=2)
        self.finds()

    def test_an_acknowledged_record_before_the_last_one_read_is_lost(self) -> None:
        self.send(a=0, b=1)
        self.poll("final", b=1)
        self.finds("lost-write")

    def test_a_record_that_was_read_and_then_vanishes_is_lost(self) -> None:
        self.send(a=UNKNOWN, b=1)
        self.poll("reader", a=0)
        self.poll("final", b=1)
        self.finds("lost-write", "poll-skip-external")

    def test_an_acknowledged_record_after_the_last_one_read_is_unseen(self) -> None:
        self.written(a=0)
        self.send(b=1)
        self.finds("unseen-write")

    def test_an_interrupted_run_neither_passes_nor_loses_records(self) -> None:
        self.send(a=0)
        self.finds("no-final-reads")

    def test_a_value_at_two_offsets_is_a_duplicate(self) -> None:
        self.send(a=0)
        self.poll("final", a=0, a_=1)
        self.finds("duplicate")

    def test_two_values_at_one_offset_are_inconsistent(self) -> None:
        self.transact(commit=False, a=0)
        self.written(b=0)
        self.finds("inconsistent-offset")

    def test_a_value_that_nobody_sent_is_an_unwritten_read(self) -> None:
        self.poll("final", a=0)
        self.finds("unwritten-read")

    def test_a_producers_records_must_keep_their_order(self) -> None:
        self.send(a=1, b=0)
        self.poll("final", b=0, a=1)
        self.finds("nonmonotonic-send")

    def test_a_send_with_an_unknown_outcome_must_not_overtake_an_acknowledged_one(self) -> None:
        self.send(a=2, b=UNKNOWN, c=UNKNOWN)
        self.poll("final", c=0, b=1, a=2)
        self.finds("nonmonotonic-send")

    def test_nor_one_that_another_producer_had_completed(self) -> None:
        self.send("sender1", a=1)
        self.send("sender2", b=UNKNOWN)
        self.poll("final", b=0, a=1)
        self.finds("nonmonotonic-send")

    def test_producers_have_an_order_only_if_their_sends_do_not_overlap(self) -> None:
        first, second = self.send("sender1", a=1), self.send("sender2", b=0)
        self.poll("final", b=0, a=1)
        self.finds("nonmonotonic-send")
        first.end = second.end
        self.finds()

    def test_a_poll_that_passes_a_record_skips(self) -> None:
        self.written(a=0, b=1, c=2)
        self.poll("reader1", a=0, c=2)
        self.finds("poll-skip-internal")
        self.poll("reader2", a=0)
        self.poll("reader2", c=2)
        self.finds("poll-skip-internal", "poll-skip-external")

    def test_a_poll_that_goes_back_is_nonmonotonic(self) -> None:
        self.written(a=0, b=1)
        self.poll("reader1", a=0, b=1, b_=1)
        self.finds("nonmonotonic-poll-internal")
        self.poll("reader2", a=0, b=1)
        self.poll("reader2", a=0)
        self.finds("nonmonotonic-poll-internal", "nonmonotonic-poll-external")


class Transactions(Case):
    def test_an_unknown_outcome_allows_all_records_or_none(self) -> None:
        self.transact(UNKNOWN, a=0, b=1)
        self.transact(UNKNOWN, c=3, d=4)
        self.poll("final", c=3, d=4)
        self.finds()

    def test_a_part_of_the_records_is_a_torn_transaction(self) -> None:
        self.transact(UNKNOWN, a=0, b=1)
        self.poll("final", a=0)
        self.finds("torn-transaction")

    def test_a_committed_record_must_appear(self) -> None:
        self.transact(a=0)
        self.written(b=2)
        self.finds("lost-write")

    def test_records_that_are_refused_aborted_or_never_committed_must_not_appear(self) -> None:
        self.send(a=FAIL)
        self.transact(UNKNOWN, commit=False, b=1)
        self.transact(FAIL, c=2)
        self.call("transactor", "begin")
        self.send("transactor", d=3)
        self.poll("final", a=0, b=1, c=2, d=3)
        self.finds("aborted-read")
        self.assertEqual(len(check(self.history)["aborted-read"]), 4)

    def test_a_read_before_the_commit_is_uncommitted(self) -> None:
        self.call("transactor", "begin")
        self.send("transactor", a=0)
        self.poll("final", a=0)
        self.call("transactor", "end", commit=True, offsets={}, consumed=[])
        self.finds("uncommitted-read")


class Offsets(Case):
    def setUp(self) -> None:
        super().setUp()
        self.written(a=0, b=1, c=4)

    def test_a_rebalance_repeats_what_was_not_committed(self) -> None:
        self.poll("member1", ASSIGNED, a=0)
        self.commit("member1", 1)
        self.poll("member1", b=1, c=4)
        self.poll("member2", ASSIGNED, b=1)
        self.poll("member1", REVOKED, ASSIGNED, b=1)
        self.finds()

    def test_a_commit_with_an_unknown_outcome_may_count_or_not_or_later(self) -> None:
        self.poll("member", ASSIGNED, a=0, b=1, c=4)
        self.commit("member", 2, UNKNOWN)
        self.committed("member", 0)
        self.commit("member", 5)
        self.committed("member", 4)
        self.finds()

    def test_an_offset_that_was_replaced_must_not_return(self) -> None:
        self.poll("member", ASSIGNED, a=0, b=1)
        self.commit("member", 1)
        second, read = self.commit("member", 2), self.committed("member2", 1)
        self.finds("offset-went-back")
        second.end = read.end
        self.finds()

    def test_a_new_owner_must_not_start_before_the_committed_offset(self) -> None:
        self.poll("member1", ASSIGNED, a=0)
        self.commit("member1", 1)
        self.poll("member2", ASSIGNED, a=0)
        self.finds("offset-went-back")

    def test_a_new_owner_must_not_start_after_it(self) -> None:
        self.poll("member", ASSIGNED, b=1)
        self.finds("offset-never-committed")
        self.commit("member", 2)
        self.finds("offset-never-committed", "offset-skipped-record")

    def test_the_offsets_of_an_aborted_transaction_must_not_count(self) -> None:
        self.poll("copier", ASSIGNED, a=0)
        self.copy("copier", 0, commit=False)
        self.call("copier", "rewind")
        self.poll("copier", a=0)
        self.finds()
        self.committed("copier", 1)
        self.finds("offset-never-committed")

    def test_a_record_must_be_in_one_committed_transaction(self) -> None:
        self.poll("copier1", ASSIGNED, a=0)
        self.poll("copier2", ASSIGNED, a=0)
        self.copy("copier1", 0, outcome=FAIL)
        self.copy("copier2", 0)
        self.finds()
        self.copy("copier1", 0)
        self.finds("processed-twice")

    def test_a_record_that_was_only_polled_does_not_count_as_copied(self) -> None:
        self.poll("copier", ASSIGNED, a=0, b=1)
        self.copy("copier", 1)
        self.finds("offset-skipped-record")


class Liveness(Case):
    def heal(self) -> None:
        self.call("script", "heal", expected={party: [P] for party in ("sender", "transactor", "reader", "member")})

    def work(self) -> None:
        self.written(a=0)
        self.transact(b=1)
        self.poll("final", b=1)
        self.poll("reader", a=0)
        self.poll("member", ASSIGNED, a=0)

    def test_all_parties_make_progress_after_a_heal(self) -> None:
        self.heal()
        self.work()
        self.commit("member", 1)
        self.call("script", "recovered")
        self.finds()

    def test_a_group_that_does_not_commit_stalls(self) -> None:
        self.heal()
        self.work()
        self.commit("member", 1, UNKNOWN)
        self.call("script", "recovered")
        self.assertRegex(check(self.history)["stall"][0], f": member in {P}$")

    def test_records_from_before_the_heal_are_no_progress(self) -> None:
        self.work()
        self.heal()
        self.written(c=3)
        self.poll("reader", b=1)
        self.call("script", "recovered")
        self.assertIn("reader", check(self.history)["stall"][0])

    def test_the_sdk_may_be_killed_but_must_not_panic(self) -> None:
        self.call("strandline-client1", "poll", UNKNOWN, {"why": "session: the client ended with -9"})
        self.finds()
        self.call("strandline-client2", "poll", UNKNOWN, {"why": "session: the client ended with 101"})
        self.finds("sdk-hang-or-crash")


class Files(unittest.TestCase):
    def test_a_call_that_never_ended_is_loaded_as_unknown(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            recorder = Recorder(path := Path(directory, "history.jsonl"))
            recorder.invoke("sender", "send", {"sends": [{"partition": P, "value": "a"}]})
            noted = recorder.note("heal", expected={})
            recorder.file.close()
            send, heal = load(path)
        self.assertEqual((send.end, send.sends()[0]["outcome"], heal), (math.inf, UNKNOWN, noted))
