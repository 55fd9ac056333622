"""The rules that keep the published comparison fair. From `ops/bench`: `PYTHONPATH=../tests python3 -m unittest comparison.test_fairness`."""
import tempfile
import unittest
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest import mock

from comparison import page
from comparison.bench import Aim, Bench, Reading
from comparison.commits import CommitsRun
from comparison.further.lifecycle import require_same_lines
from comparison.measures import Plan, Round, Turns, compiling_share
from comparison.results import OTHERS, Results, Spread, Verdict, build_of
from comparison.sick import SickRun
from comparison.thin.consumer import offset_after
from comparison.thin.producers import random_batch
from harness.wire import Refused

PRODUCE = next(each for each in OTHERS if (each.measure, each.figure, each.theirs) == ("produce-1k", "mb_per_s", "kafka"))
P99 = next(each for each in OTHERS if (each.measure, each.figure, each.theirs) == ("latency", "p99_ms", "kafka"))
VERSIONS = {"strandline": "1.0 (abc123)", "kafka": "4.4.0", "librdkafka": "2.14.1"}


def produced(ours: float, theirs: float, measure: str = "produce-1k") -> Round:
    return {measure: {"strandline": {"mb_per_s": ours}, "kafka": {"mb_per_s": theirs}}}


def results(*rounds: Round, cold: tuple[Round, ...] = ()) -> Results:
    return Results("2027-01-01", "a small machine", VERSIONS, list(rounds), cold_rounds=list(cold))


def round_with_turns(*turns: tuple[float, float, float]) -> Round:
    """Runs Kafka's part of a round without Kafka. A turn is its MB/s, its p99 and the share of its compilers."""
    runner = Turns(Bench(Path("unused"), 0, {}), Plan(), {"produce"})
    runner.compiled = mock.Mock()
    remaining = iter(turns)

    def measure(*_: object) -> None:
        mb_per_s, p99_ms, _share = next(remaining)
        runner.found.setdefault("produce-1k", {})["kafka"] = {"mb_per_s": mb_per_s}
        runner.found.setdefault("latency", {})["kafka"] = {"p99_ms": p99_ms}

    with (mock.patch.object(runner, "through_kafka_protocol", measure), mock.patch("comparison.measures.say"),
          mock.patch("comparison.jvm.Compilers") as compilers):
        compilers.return_value.share.side_effect = [share for _, _, share in turns]
        found = runner.round(["kafka"])
    assert not runner.bench.failures, runner.bench.failures
    found["produce-1k"]["strandline"] = {"mb_per_s": 185}
    found["latency"]["strandline"] = {"p99_ms": 10}
    return found


class Verdicts(unittest.TestCase):
    def test_a_win_needs_ranges_that_are_apart(self) -> None:
        self.assertEqual(results(produced(200, 100), produced(210, 110)).verdict(PRODUCE), Verdict.BETTER)
        self.assertEqual(results(produced(110, 100), produced(210, 200)).verdict(PRODUCE), Verdict.EQUAL)

    def test_one_win_and_one_loss_are_about_equal(self) -> None:
        self.assertEqual(results(produced(1020, 1228), produced(1017, 619)).verdict(PRODUCE), Verdict.EQUAL)

    def test_ranges_that_touch_as_printed_are_about_equal(self) -> None:
        self.assertEqual(results(produced(185.4, 184.8), produced(185.4, 169)).verdict(PRODUCE), Verdict.EQUAL)

    def test_overlapping_ranges_do_not_hide_a_loss_in_every_round(self) -> None:
        self.assertEqual(results(produced(1405, 1660), produced(1064, 1335)).verdict(PRODUCE), Verdict.WORSE)

    def test_a_higher_latency_is_worse(self) -> None:
        self.assertEqual(results(round_with_turns((100, 5, 0.01))).verdict(P99), Verdict.WORSE)

    def test_rounds_that_disagree_widely_have_no_winner(self) -> None:
        self.assertEqual(results(produced(100, 200), produced(1200, 200)).verdict(PRODUCE), Verdict.UNCLEAR)

    def test_the_readme_shows_a_lost_row(self) -> None:
        found = results(produced(200, 100) | produced(90, 100, "bulk-consume"))
        self.assertIn("| 90.0 MB/s | 100 MB/s | worse (0.90 ×) |", page.headline(found))

    def test_the_readme_has_at_most_five_rows(self) -> None:
        self.assertLessEqual(len(page.HEADLINE_ROWS), 5)


class TurnsOfKafka(unittest.TestCase):
    def test_a_fast_cold_turn_counts(self) -> None:
        found = results(round_with_turns((227, 20, 0.11), (231, 20, 0.12), (185, 20, 0.08)))
        self.assertEqual(found.theirs(PRODUCE), Spread(231, 231, 231))
        self.assertEqual(found.verdict(PRODUCE), Verdict.WORSE)

    def test_a_slow_cold_turn_does_not_lower_the_result(self) -> None:
        self.assertEqual(results(round_with_turns((90, 20, 0.3), (185, 20, 0.08))).theirs(PRODUCE), Spread(185, 185, 185))

    def test_the_best_latency_is_the_lowest(self) -> None:
        self.assertEqual(results(round_with_turns((90, 5, 0.3), (185, 20, 0.08))).theirs(P99), Spread(5, 5, 5))

    def test_every_turn_is_stored_with_the_share_of_its_compilers(self) -> None:
        found = results(round_with_turns((227, 20, 0.11), (90, 20, 0.12), (185, 20, 0.08)), cold=(produced(1, 2),))
        with tempfile.TemporaryDirectory() as directory:
            found.save(Path(directory) / "comparison.json")
            stored = Results.load(Path(directory) / "comparison.json")
        turns = {name: (stored.rounds[0]["produce-1k"][name]["mb_per_s"], jvm["compiling_share"]) for name, jvm in stored.rounds[0]["jvm"].items()}
        self.assertEqual(turns, {"kafka#1": (227, 0.11), "kafka#2": (90, 0.12), "kafka": (185, 0.08)})
        self.assertEqual(compiling_share(stored.rounds[0]), 0.08)
        self.assertEqual(stored.cold_rounds, [produced(1, 2)])

    def test_a_cold_round_counts_for_both_systems_if_kafka_was_fast(self) -> None:
        found = results(produced(185, 180), cold=(produced(195, 230),))
        self.assertEqual(found.theirs(PRODUCE), Spread(205, 180, 230))
        self.assertEqual(found.ours(PRODUCE), Spread(190, 185, 195))
        self.assertIn("warming up in 1 of the rounds", " ".join(page.headline(found).split()))

    def test_a_cold_round_counts_if_strandline_was_slower_still(self) -> None:
        found = results(produced(200, 180), cold=(produced(100, 170),))
        self.assertEqual(found.ours(PRODUCE), Spread(150, 100, 200))
        self.assertEqual(found.verdict(PRODUCE), Verdict.EQUAL)

    def test_a_cold_round_counts_for_neither_system_if_kafka_was_slow(self) -> None:
        found = results(produced(185, 180), cold=(produced(225, 90),))
        self.assertEqual(found.theirs(PRODUCE), Spread(180, 180, 180))
        self.assertEqual(found.ours(PRODUCE), Spread(185, 185, 185))

    def test_cold_rounds_alone_can_give_a_loss_but_no_win(self) -> None:
        self.assertEqual(results(cold=(produced(185, 230),)).verdict(PRODUCE), Verdict.WORSE)
        found = results(cold=(produced(185, 90),))
        self.assertEqual(found.verdict(PRODUCE), Verdict.AHEAD_OF_COLD)
        for text in (page.headline(found), page.sections(found)):
            self.assertIn("warming up in every round", " ".join(text.split()))

    def test_a_cold_kafka_removes_no_round_of_another_system(self) -> None:
        with_nats = next(each for each in OTHERS if each.theirs == "nats")
        won: Round = {"in-flight": {"strandline": {"mb_per_s": 130}, "nats": {"mb_per_s": 60}}}
        lost: Round = {"in-flight": {"strandline": {"mb_per_s": 50}, "nats": {"mb_per_s": 60}}}
        self.assertEqual(results(won, cold=(lost,)).ours(with_nats), Spread(90, 50, 130))

    def test_a_run_lists_turns_and_rounds_that_do_not_count(self) -> None:
        text = page.rounds_table(results(round_with_turns((227, 20, 0.11), (120, 20, 0.12), (170, 20, 0.08)), cold=(produced(225, 101),)))
        self.assertIn("| Round 1 | Cold round 1 |", text)
        self.assertIn("| Produce, 1 KiB records | Strandline | MB/s | 185 | 225 |", text)
        self.assertIn("| Produce, 1 KiB records | Kafka | MB/s | 227, 120, 170 | 101 |", text)
        self.assertIn("| Kafka | % | 11.0, 12.0, 8.00 |", text)


class Costs(unittest.TestCase):
    def costing(self, ours: float, theirs: float) -> Round:
        return {"bulk-produce": {"strandline": {"nodes_s_per_gb": ours, "client_s_per_gb": 0.5}, "kafka": {"nodes_s_per_gb": theirs}}}

    def test_results_without_these_measures_have_no_section(self) -> None:
        self.assertEqual(page.costs_section(results(produced(200, 100))), "")

    def test_the_nodes_and_the_client_have_separate_rows(self) -> None:
        text = page.tables(results(self.costing(4, 12)))
        self.assertIn("nodes' CPU time | 4.00 s/GB | 12.0 s/GB |", text)
        self.assertIn("client's CPU time | 0.50 s/GB |", text)

    def test_a_cold_round_counts_only_if_kafka_did_well(self) -> None:
        found = results(self.costing(4, 12), cold=(self.costing(4, 10), self.costing(4, 30)))
        self.assertIn("| 11.0 s/GB (10.0 to 12.0) |", page.costs_section(found))

    def test_the_page_judges_the_nodes_time_and_small_writes_beside_bulk(self) -> None:
        beside: Round = {"beside-bulk": {"strandline": {"p99_ms": 200}, "kafka": {"p99_ms": 100}}}
        text = page.sections(results(produced(200, 100) | self.costing(4, 12) | beside))
        self.assertIn("| 4.00 s/GB | 12.0 s/GB | better (3.00 ×) |", text)
        self.assertIn("p99 | 200 ms | 100 ms | worse (0.50 ×) |", text)

    def test_the_page_leaves_out_a_minor_row_unless_it_is_lost(self) -> None:
        self.assertEqual(page.costs_section(results(produced(200, 100, "beside-bulk"))), "")
        self.assertIn("worse (0.50 ×)", page.costs_section(results(produced(100, 200, "beside-bulk"))))

    def test_a_batch_that_is_cut_off_does_not_count_as_read(self) -> None:
        batch = memoryview(random_batch(3, 100))
        self.assertEqual(offset_after(batch, 0), 3)
        self.assertEqual(offset_after(batch[:-1], 0), 0)

    def test_a_repeated_batch_fails_the_measurement(self) -> None:
        with self.assertRaisesRegex(Refused, "expected a batch at offset 3"):
            offset_after(memoryview(2 * random_batch(3, 100)), 0)


class Page(unittest.TestCase):
    RUN = SickRun("strandline", VERSIONS["strandline"], "2027-01-01", "a small machine", "healthy", 8, 1, 2, 2)
    COMMITS = CommitsRun("strandline", VERSIONS["strandline"], "2027-01-01", "a small machine", nodes=3, seconds=10, per_s=20_000, p50_ms=9,
                         p99_ms=20, failed_requests=0, cores=1, compiling_cores=0, nodes_us=50, busiest_node_us=20, median_node_us=15, build="second")

    def text(self, *sick: SickRun) -> str:
        return " ".join(page.sections(replace(results(produced(200, 100)), sick=list(sick))).split())

    def test_the_build_and_the_machine_stand_once(self) -> None:
        self.assertEqual(self.text(self.RUN).count("abc123"), 1)
        self.assertEqual(self.text(self.RUN).count("a small machine"), 1)

    def test_new_rounds_keep_only_the_tables_of_their_build(self) -> None:
        run = replace(self.RUN, build="first")
        stored = replace(results(), build="first", sick=[run], commits=[self.COMMITS])
        first = replace(results(), build="first").with_tables_of(stored)
        self.assertEqual((first.sick, first.commits), ([run], []))
        second = replace(results(), build="second").with_tables_of(stored)
        self.assertEqual((second.sick, second.commits), ([], [self.COMMITS]))

    def test_a_table_of_another_build_names_it_even_if_the_version_is_the_same(self) -> None:
        found = replace(results(produced(200, 100)), build="first", commits=[self.COMMITS])
        self.assertIn("measured with Strandline 1.0 (abc123).", " ".join(page.commits_section(found).split()))

    def test_commits_of_a_cold_kafka_are_marked(self) -> None:
        self.assertNotIn("compiled", page.commits_table([replace(self.COMMITS, system="kafka", compiling_cores=0.04)]))
        self.assertIn("still compiled", page.commits_table([replace(self.COMMITS, system="kafka", compiling_cores=0.06)]))

    def test_a_program_that_was_built_again_during_the_run_is_refused(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            binary = Path(directory) / "strandline"
            binary.write_bytes(b"first")
            stored = replace(results(), build=build_of(binary))
            stored.require_build(binary)
            binary.write_bytes(b"second")
            with self.assertRaisesRegex(SystemExit, "is another build"):
                stored.require_build(binary)

    def test_a_table_of_another_kafka_or_machine_says_so(self) -> None:
        self.assertIn("with Kafka 4.5.0", self.text(replace(self.RUN, system="kafka", version="4.5.0")))
        self.assertIn("a large machine", self.text(replace(self.RUN, machine="a large machine")))

    def test_kafka_is_discussed_only_above_a_table_with_kafka(self) -> None:
        self.assertNotIn("Kafka", self.text(self.RUN).partition("## With one sick node")[2])
        self.assertIn("| Kafka |", self.text(self.RUN, replace(self.RUN, system="kafka", version="4.4.0")))


class FurtherMeasures(unittest.TestCase):
    def bench(self) -> Bench:
        self.enterContext(mock.patch("comparison.bench.say"))
        return Bench(Path("unused"), 0, {}, systems=["strandline", "kafka", "nats"])

    def test_each_chosen_system_comes_first_in_some_round(self) -> None:
        turns = [name for _, name in self.bench().turns(["strandline", "before", "kafka"], 2)]
        self.assertEqual(turns, ["strandline", "kafka", "kafka", "strandline"])

    def test_a_turn_that_fails_is_reported_and_keeps_its_earlier_readings(self) -> None:
        def turn() -> Iterator[Reading]:
            yield "row", {"ms": 1}
            raise TimeoutError

        bench = self.bench()
        bench.take("kafka", "queues", turn())
        self.assertEqual(bench.readings, {"row": {"ms": {"kafka": [1]}}})
        self.assertEqual(bench.failures, ["kafka: queues: TimeoutError()"])

    def test_an_aim_judges_the_median_or_every_round(self) -> None:
        readings = {"row": {"ms": {"strandline": [1.0, 2.0, 9.0], "kafka": [4.0]}}}
        verdicts = {Aim("≤", 3): "≤ 3: met", Aim("≤", 3, holds_in_every_round=True): "≤ 3: MISSED", Aim("≥", 1, "kafka"): "≥ 1 × Kafka: MISSED"}
        for aim, verdict in verdicts.items():
            self.assertIn(f"| 2.00 (1.00 to 9.00) | 4.00 | 0.50 | {verdict} |", page.readings_table(readings, {("row", "ms"): aim}))
        self.assertNotIn("Aim", page.readings_table(readings, {("row", "ms"): Aim("≥", 1, "before")}))

    def test_a_lost_duplicated_or_reordered_record_fails_the_kills(self) -> None:
        first, second, other = lines = ["a:1 x", "a:2 ", "b:3 y"]
        require_same_lines(lines, [other, first, second])
        for read in ([first, other], [*lines, other], [second, first, other]):
            with self.assertRaises(RuntimeError):
                require_same_lines(lines, read)
