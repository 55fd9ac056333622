"""The page of results hides no failure. From `ops/tests`: `python3 -m unittest harness.test_report`."""
import tempfile
import unittest
from pathlib import Path
from typing import Any
from unittest import mock

from . import pauses, report
from .steps import STEPS


def results(**cells: tuple[str, str]) -> dict[str, Any]:
    """Of one client, whose other steps pass."""
    passed = {step: {"kind": "ok", "note": None} for step, _ in STEPS}
    chosen = {step: {"kind": kind, "note": note} for step, (kind, note) in cells.items()}
    return {"clients": {"sarama": {"version": "1", "count": 100, "cells": passed | chosen}}}


class Page(unittest.TestCase):
    def test_a_failure_of_any_step_is_shown(self) -> None:
        for step, _ in STEPS:
            page = report.page(results(**{step: ("fail", "timeout")}))
            self.assertIn("timeout", page.partition("## What failed")[2].partition("## Notes")[0], step)
            self.assertEqual("**FAIL**" in page, step not in report.FOR_ONE_CLIENT, step)

    def test_a_feature_with_a_missing_step_is_not_a_yes(self) -> None:
        found = results(offsets=("na", "only as a member"))
        del found["clients"]["sarama"]["cells"]["gzip"]
        self.assertIn("| sarama | 1 | not run | yes | yes | yes | yes | partly | yes |", report.page(found))

    def test_a_stall_stands_only_in_the_table_of_pauses(self) -> None:
        found = results(kill=("ok", "stall 4.8 s, 13 written again"))
        self.assertIn("(13 written again)", report.page(found))
        self.assertNotIn("4.8 s", report.page(found))
        self.assertIn("| sarama | 2 000 | 4.8 s |  |  |", pauses.table(found, []))

    def test_the_stored_results_give_the_page_that_a_run_has_written(self) -> None:
        found = results()
        cells = {"version": {"sarama": "1"}, "register": {"sarama": "ok"}, "evolve": {"sarama": "ok"}}
        found["registry"] = {"when": "2027-01-01", "cells": cells, "shared": {}}
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.enterContext(mock.patch.multiple(report, PAGE=folder / "RESULTS.md", CELLS=folder / "results.json"))
        self.enterContext(mock.patch.object(pauses, "write"))
        report.save(found)
        self.assertEqual(report.PAGE.read_text(), report.page(report.load()))

    def test_the_published_page_is_made_from_the_stored_results(self) -> None:
        self.assertEqual(report.PAGE.read_text(), report.page(report.load()))
