"""Each check of the soak accepts a correct history, and catches a fault that is planted in it."""
import json
import tempfile
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock
from xml.etree import ElementTree

from ..hosts.history import FAIL, OK, UNKNOWN
from ..hosts.workload import Workload
from . import page
from .health import ANY
from .judge import HISTORY, Judge, JudgedRecorder, replay
from .ledger import HORIZON_SECONDS
from .resources import MIB
from .topics import ARCHIVE, EVENTS, JOBS, RETENTION_SECONDS
from .waits import PROBE_SECONDS, limit_of
from .workload import JAVA, Copier, Sender, pad, unpad

SENDER, READER, MEMBER, COPIER = (f"client.{role}.1#1" for role in ("sender", "reader", "member", "copier"))


class ClockedRecorder(JudgedRecorder):
    time = 0.0
    jump = 0.0

    def now(self) -> float:
        self.time += 0.001
        return self.time

    def clock(self) -> float:
        return self.time + self.jump


class HistoryCase(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.judge = Judge(lambda _: None)
        self.recorder = ClockedRecorder(self.directory / HISTORY, self.judge)
        self.addCleanup(self.recorder.file.close)

    def expect(self, *kinds: str) -> None:
        self.assertEqual(set(self.judge.findings.counts), set(kinds), self.judge.findings.evidence)

    def call(self, session: str, call: str, response: dict[str, Any] | None = None, outcome: str = OK, **request: Any) -> None:
        self.recorder.complete(self.recorder.invoke(session, call, request), outcome, response or {})

    def send(self, value: str | None, offset: int | None, partition: str = "events-0", outcome: str = OK, **fields: str) -> None:
        self.call(SENDER, "send", {"results": [{"outcome": outcome, "offset": offset}]}, sends=[{"partition": partition, "value": value, **fields}])

    def poll(self, value: str, offset: int, session: str = READER) -> None:
        self.call(session, "poll", {"events": [{"partition": "events-0", "offset": offset, "value": value}]})

    def scan(self, topic: str, *records: tuple[str, int], **fields: Any) -> None:
        events = [{"partition": f"{topic}-0", "offset": offset, "value": value, **fields} for value, offset in records]
        self.call("client.consume.1", "scan", {"events": events}, topic=topic)

    def status(self, healthy: bool = True, leaderless: int = 0) -> None:
        self.call("script", "status", {"healthy": healthy, "leaderless": leaderless, "unserved": []})


class Records(HistoryCase):
    def transact(self, commit: bool, outcome: str = OK) -> None:
        self.call(SENDER, "begin")
        self.send("a", 0)
        self.send("b", 1)
        self.call(SENDER, "end", outcome=outcome, commit=commit, consumed=[])

    def test_a_skipped_record_is_lost(self) -> None:
        self.send("a", 0)
        self.send("b", 1)
        self.poll("b", 1)
        self.expect("lost-write")

    def test_a_loss_is_found_if_the_acknowledgement_comes_after_the_read(self) -> None:
        late = self.recorder.invoke("other.sender.1#1", "send", {"sends": [{"partition": "events-0", "value": "a"}]})
        self.send("b", 1)
        self.poll("b", 1)
        self.expect()
        self.recorder.complete(late, OK, {"results": [{"outcome": OK, "offset": 0}]})
        self.expect("lost-write")

    def test_a_record_at_the_end_must_be_read(self) -> None:
        self.recorder.note("readers", parties={"client.reader": EVENTS})
        self.send("a", 0)
        self.send("given up", None, outcome=UNKNOWN)
        self.poll("a", 0)
        self.assertFalse(self.judge.has_open_work())
        self.send("b", 1)
        self.recorder.note("finished")
        self.expect("unseen-write")

    def test_an_offset_is_acknowledged_once(self) -> None:
        self.send("a", 0)
        self.send("b", 0)
        self.expect("inconsistent-offset")

    def test_a_record_at_two_offsets_is_a_duplicate(self) -> None:
        self.send("a", None)
        self.poll("a", 0)
        self.expect()
        self.poll("a", 1)
        self.expect("duplicate")

    def test_a_reader_gets_an_offset_once(self) -> None:
        self.send("a", 0)
        self.poll("a", 0)
        self.poll("a", 0)
        self.expect("read-twice")

    def test_consume_prints_an_offset_once(self) -> None:
        self.send("a", 0)
        self.scan("events", ("a", 0), ("a", 0))
        self.expect("read-twice")

    def test_consume_may_lack_only_expired_records(self) -> None:
        self.send("a", 0)
        self.poll("a", 0)
        self.recorder.jump += RETENTION_SECONDS
        self.send("b", 1)
        self.poll("b", 1)
        self.scan("events", ("b", 1))
        self.expect()
        self.scan("events", ("a", 0))
        self.expect("lost-write")

    def test_the_records_of_a_producer_keep_their_order(self) -> None:
        self.send("a", 1)
        self.send("b", 0)
        self.poll("b", 0)
        self.poll("a", 1)
        self.expect("out-of-order")

    def test_an_aborted_record_is_never_read(self) -> None:
        self.transact(commit=False)
        self.send("c", 3)
        self.poll("c", 3)
        self.expect()
        self.poll("a", 0, MEMBER)
        self.expect("aborted-read")

    def test_a_transaction_with_an_unknown_outcome_is_read_whole(self) -> None:
        self.transact(commit=True, outcome=UNKNOWN)
        self.poll("b", 1)
        self.expect("lost-write")

    def test_each_byte_of_a_value_counts(self) -> None:
        value = str(pad("events-0", "a"))
        self.send("a", 0)
        self.poll(unpad("events-0", value), 0)
        self.expect()
        self.poll(unpad("events-0", value[:-1] + "x"), 0, MEMBER)
        self.expect("unwritten-read")

    def test_a_group_reads_again_only_what_it_has_not_committed(self) -> None:
        self.send("a", 0)
        for expected in [[], [], ["offset-went-back"]]:
            if expected:
                self.call(MEMBER, "commit", offsets={"events-0": 1})
            self.call(MEMBER, "poll", {"events": [{"assigned": ["events-0"]}]})
            self.poll("a", 0, MEMBER)
            self.expect(*expected)

    def test_a_copier_commits_a_record_once(self) -> None:
        self.send("a", 0)
        for commit, expected in [(False, []), (True, []), (True, ["processed-twice"])]:
            self.call(COPIER, "begin")
            self.call(COPIER, "end", commit=commit, consumed=[("events-0", 0)])
            self.expect(*expected)

    def test_old_records_are_forgotten_and_must_be_deleted(self) -> None:
        for number in range(100):
            self.send(str(number), 2 * number)
            self.poll(str(number), 2 * number)
            self.recorder.time += HORIZON_SECONDS / 10
            self.recorder.note("sample", processes={})
        ledger = self.judge.ledger
        self.assertLessEqual(max(len(ledger.entries), len(ledger.stored["events-0"]), len(ledger.skipped), len(self.recorder.completed)), 10)
        self.expect()
        self.scan("events", ("0", 0), *((str(number), 2 * number) for number in range(95, 100)))
        self.expect("not-deleted")


class Keys(HistoryCase):
    def setUp(self) -> None:
        super().setUp()
        self.send("old", 0, "state-0", key="k")

    def test_a_key_has_its_last_value(self) -> None:
        self.send("new", 1, "state-0", key="k")
        self.send("given up", None, "state-0", UNKNOWN, key="k")
        self.scan("state", ("old", 0), ("new", 1), key="k")
        self.scan("state", ("given up", 2), key="k")
        self.expect()
        self.scan("state", ("old", 0), key="k")
        self.expect("stale-key")

    def test_a_deleted_key_does_not_return(self) -> None:
        self.send(None, 1, "state-0", key="k")
        self.scan("state")
        self.expect()
        self.scan("state", ("old", 0), key="k")
        self.expect("stale-key")

    def test_a_key_does_not_vanish(self) -> None:
        self.scan("state")
        self.expect("stale-key")


class Queue(HistoryCase):
    def deliver(self, value: str, time: int = 1) -> None:
        for event in ("received", "acknowledges", "confirmed"):
            self.recorder.note("worked", party="client.worker", line=f"{event} {time} 0 0 1 {value}")

    def test_a_job_that_is_never_delivered_is_lost(self) -> None:
        self.send("a:0:1:0", 0, "jobs-0")
        self.send("a:0:2:0", 1, "jobs-0")
        self.deliver("a:0:1:0")
        self.recorder.note("finished")
        self.assertEqual(self.judge.findings.counts, {"lost-job": 1})

    def test_a_rejected_job_needs_its_dead_letter(self) -> None:
        self.send("x:0:1:0", 0, "jobs-0")
        self.deliver("x:0:1:0")
        self.assertTrue(self.judge.has_open_work())
        for _ in range(2):
            self.scan("dlq.jobs", ("x:0:1:0", 0), time_ms=1, origin={"partition": 0, "offset": 0, "delivery.count": 1})
        self.recorder.note("finished")
        self.expect()

    def test_an_accepted_job_does_not_return(self) -> None:
        self.send("a:0:1:0", 0, "jobs-0")
        self.deliver("a:0:1:0")
        self.deliver("a:0:1:0", time=2)
        self.recorder.note("finished")
        self.expect("wrong-delivery")


class Status(HistoryCase):
    def setUp(self) -> None:
        super().setUp()
        self.recorder.note("expect", parties={"wire.probe": [ANY]}, limits={"wire.probe": PROBE_SECONDS})

    def serve(self, partitions: list[str], seconds: int, probe: str = OK, **status: Any) -> None:
        """An application writes to `partitions` on the connections that it has."""
        for _ in range(seconds // 5):
            self.probe(probe, seconds=5)
            for partition in partitions:
                self.send(str(self.recorder.count), None, partition)
            self.status(**status)

    def probe(self, outcome: str, seconds: float) -> None:
        attempt = self.recorder.invoke("wire.probe.1", "probe", {})
        self.recorder.time += seconds
        self.recorder.complete(attempt, outcome, {} if outcome == OK else {"why": "the group probe-1: JoinGroup: error 16"})

    def test_a_healthy_cluster_serves_a_new_client(self) -> None:
        self.serve(EVENTS + ARCHIVE + JOBS, 200)
        self.serve(EVENTS + ARCHIVE + JOBS, 30, probe=FAIL, healthy=False)
        self.serve(EVENTS + ARCHIVE + JOBS, 15, probe=FAIL)
        self.expect()
        self.serve(EVENTS + ARCHIVE + JOBS, 15, probe=FAIL)
        self.assertEqual(self.judge.findings.counts, {"false-healthy": 1})
        self.assertIn("JoinGroup: error 16", str(self.judge.findings.evidence))

    def test_one_wrong_result_of_the_probe_is_a_loss(self) -> None:
        attempt = self.recorder.invoke("wire.probe.1", "probe", {})
        self.recorder.complete(attempt, FAIL, {"why": "the group probe-1 has the offset 3 after a commit of 9", "is_wrong": True})
        self.serve([], 5)
        self.expect("lost-write")

    def test_single_failures_of_the_probe_do_not_contradict_the_status(self) -> None:
        for _ in range(3):
            self.serve([], 5)
            self.probe(FAIL, seconds=30)
            self.status()
        self.expect()

    def test_the_wait_of_an_application_is_judged_by_its_limit_and_not_by_the_status(self) -> None:
        limits = {"client.copier": 107, "client.sender": 45}
        self.recorder.note("expect", parties={"client.copier": EVENTS, "client.sender": EVENTS}, limits=limits)
        self.serve(EVENTS, 105)
        self.expect()
        self.serve(EVENTS, 5)
        self.assertEqual(self.judge.findings.counts, {"stall": 1})
        self.serve(EVENTS[1:], 50, healthy=False)
        self.assertEqual(self.judge.findings.counts, {"stall": 2})

    def test_a_stall_is_found_if_it_ends_before_the_next_status(self) -> None:
        self.probe(OK, seconds=PROBE_SECONDS + 1)
        self.expect("stall")

    def test_slowness_is_only_listed_if_speed_is_not_judged(self) -> None:
        self.recorder.note("about", is_speed_judged=False)
        self.serve([], 130, probe=FAIL)
        self.recorder.note("alerts", firing=[{"alertname": "StrandlineUnderMinIsr", "severity": "critical"}], scraped=4)
        self.expect()
        self.assertEqual([line.split()[0] for line in self.judge.findings.unjudged], ["false-healthy", "stall", "critical-alert"])
        self.recorder.note("alerts", firing=[{"alertname": "StrandlineRecordsLost", "severity": "critical"}], scraped=4)
        self.recorder.note("down", nodes=[1])
        self.status()
        self.expect("critical-alert", "false-healthy")

    def test_a_cluster_with_a_dead_node_is_not_healthy(self) -> None:
        self.recorder.note("down", nodes=[1])
        self.status()
        self.expect("false-healthy")

    def test_an_outage_that_no_client_notices_is_false(self) -> None:
        self.serve(EVENTS + ARCHIVE + JOBS, 30, healthy=False, leaderless=1)
        self.expect("false-outage")

    def test_an_honest_status_excuses_no_stall(self) -> None:
        self.serve([], 130, probe=FAIL, healthy=False, leaderless=1)
        self.expect("stall")

    def test_only_a_critical_alert_is_a_finding(self) -> None:
        self.recorder.note("alerts", firing=[{"alertname": "StrandlineNodeDown", "severity": "warning"}], scraped=4)
        self.expect()
        self.recorder.note("alerts", firing=[{"alertname": "StrandlineUnderMinIsr", "severity": "critical"}], scraped=4)
        self.expect("critical-alert")


class Limits(unittest.TestCase):
    def test_the_limits_follow_from_the_timeouts(self) -> None:
        workload = Workload(Mock(), Mock(), Path(), seed=1, pause=2)
        # A request, two connections, a start, two connections again, and three pauses.
        self.assertEqual(limit_of(Sender(workload, JAVA)), round(8 + 2 * 9.6 + 15 + 2 * 9.6 + 12))
        self.assertEqual(limit_of(Copier(workload, JAVA)), round(3 * 8 + 2 * 9.6 + 15 + 4 * 9.6 + 12))


class Growth(HistoryCase):
    def is_flat(self, resource: str, value: Callable[[int], float], minutes: int = 60, life: int = 60) -> bool | None:
        """`value` gets the age of the process in minutes."""
        for minute in range(minutes):
            self.recorder.time += 60
            self.recorder.note("sample", processes={f"process {minute // life}": {resource: value(minute % life)}})
        return self.judge.resources.judge(self.recorder.time, self.judge.findings)[resource]["flat"]

    def test_growth_in_the_first_quarter_and_a_sawtooth_are_flat(self) -> None:
        self.assertTrue(self.is_flat("disk", lambda age: (10 * min(age, 14) + 30 * (age % 3)) * MIB))
        self.expect()

    def test_a_leak_is_found(self) -> None:
        self.assertFalse(self.is_flat("metadata", lambda age: 20_000 + 500 * age))
        self.expect("growth")

    def test_restarts_hide_no_leak(self) -> None:
        self.assertFalse(self.is_flat("heap", lambda age: (30 + age) * MIB, life=15))
        self.expect("growth")

    def test_a_slow_leak_is_found_if_no_process_restarts(self) -> None:
        self.assertFalse(self.is_flat("heap", lambda age: (41 + 0.06 * age) * MIB, minutes=80, life=80))
        self.expect("growth")

    def test_memory_that_levels_off_is_flat(self) -> None:
        self.assertTrue(self.is_flat("heap", lambda age: (41 + 0.06 * min(age, 50)) * MIB, minutes=80, life=80))

    def test_open_files_may_grow_until_retention_deletes(self) -> None:
        self.assertTrue(self.is_flat("files", lambda age: 100 + 40 * min(age, 6), life=15))

    def test_open_files_that_grow_for_longer_are_a_leak(self) -> None:
        self.assertFalse(self.is_flat("files", lambda age: 100 + 10 * age, life=15))

    def test_a_short_run_is_not_called_flat(self) -> None:
        self.assertIsNone(self.is_flat("threads", lambda _: 10, minutes=8))


class Results(HistoryCase):
    def test_an_idle_run_does_not_pass(self) -> None:
        self.recorder.time = 3600
        self.recorder.note("finished")
        self.assertEqual(list(self.judge.conclude()["findings"]), ["too-little-work"])
        self.assertIn("no sample of metadata", str(self.judge.findings.evidence))

    def test_a_short_run_does_not_pass_without_the_probe(self) -> None:
        self.recorder.note("about", is_speed_judged=False)
        self.recorder.note("finished")
        self.assertIn("no attempts of the probe that succeeded", str(self.judge.conclude()["findings"]))

    def test_the_history_of_a_killed_run_gives_the_same_figures_and_a_page(self) -> None:
        self.recorder.note("about", build="strandline <test>", seed=1)
        self.call("script", "event", kind="kill")
        self.send("a", 0)
        self.poll("a", 1)
        self.status()
        self.recorder.note("sample", processes={"process": {"threads": 10}})
        again = Judge(lambda _: None)
        replay(self.directory / HISTORY, again)
        page.write(self.directory, again, again.conclude())
        self.assertEqual(json.loads((self.directory / "figures.json").read_text()), json.loads(json.dumps(self.judge.conclude())))
        words = "".join(ElementTree.parse(self.directory / "soak.svg").getroot().itertext())
        self.assertIn("strandline <test>", words)
        self.assertIn("FAILED: lost-write, duplicate, incomplete", words)
