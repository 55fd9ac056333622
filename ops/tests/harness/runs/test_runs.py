"""Runs `.ci/full` in a repository whose steps take no time."""
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from ..cluster import wait
from ..script import ROOT
from .steps import RUNS, Kind, read_steps

MAIN = "import sys, pathlib; from harness.runs.command import main; sys.exit(main(pathlib.Path.cwd(), None))"
# Each step notes its name and its seed. The files in `target` decide how it ends.
STEP = """step_{name}() {{ # {kind}, 1 min: a test
    echo "{name} $STEP_SEED" >> target/calls
    [ ! -e target/{name}.script ] || . target/{name}.script
}}
"""
STEPS = {"verdict": {"build": "builds", "first": "waits", "second": "computes", "last": "alone"},
         "search": {"seeds": "computes"}, "publishing": {"size": "alone"}}


class Runs(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.root / ".ci/steps").mkdir(parents=True)
        (self.root / "target").mkdir()
        (self.root / ".gitignore").write_text("/target\n")
        for file in (".ci/common", ".ci/steps/common"):
            shutil.copy(ROOT / file, self.root / file)
        for run, steps in STEPS.items():
            (self.root / ".ci/steps" / run).write_text("".join(STEP.format(name=name, kind=kind) for name, kind in steps.items()))
        self.git("init", "--quiet")
        self.commit()

    def git(self, *words: str) -> str:
        return subprocess.check_output(["git", "-c", "user.name=test", "-c", "user.email=test@localhost", *words], cwd=self.root, text=True)

    def commit(self) -> None:
        self.git("add", "--all")
        self.git("commit", "--quiet", "--allow-empty", "--message", "a change")

    def script(self, step: str, text: str) -> None:
        (self.root / f"target/{step}.script").write_text(text)

    def start(self, *words: str) -> subprocess.Popen[str]:
        (self.root / "target/calls").write_text("")
        return subprocess.Popen([sys.executable, "-c", MAIN, *words], cwd=self.root, env=os.environ | {"PYTHONPATH": str(ROOT / "ops/tests")},
                                stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def full(self, *words: str, code: int = 0) -> str:
        process = self.start(*words)
        output, _ = process.communicate(timeout=120)
        self.assertEqual(process.returncode, code, output)
        return output

    def await_pid(self) -> str:
        file = self.root / "target/pid"
        return wait("the step to name its process", lambda: file.read_text().strip() if file.exists() else None, 120)

    def calls(self) -> list[str]:
        return sorted((self.root / "target/calls").read_text().splitlines())

    def test_the_verdict_runs_each_of_its_steps_with_the_fixed_seed(self) -> None:
        self.assertIn(f"verdict of {self.git('rev-parse', 'HEAD')[:12]}: all green; 4 steps", self.full())
        self.assertEqual(self.calls(), ["build 0", "first 0", "last 0", "second 0"])
        self.assertIn("only the search takes --from", self.full("--from", "7", code=2))

    def test_a_skipped_step_is_no_pass(self) -> None:
        self.script("first", "skip needs root")
        output = self.full(code=1)
        self.assertRegex(output, r"SKIPPED +first .* needs root\n")
        self.assertIn("NOT green; 3 passed, 1 skipped", output)

    def test_a_failed_command_fails_its_step_and_the_others_still_run(self) -> None:
        self.script("first", "echo the reason; false; true")
        output = self.full(code=1)
        self.assertIn("the reason", output)
        self.assertIn("3 passed, 1 failed", output)

    def test_nothing_runs_after_a_failed_build(self) -> None:
        self.script("build", "false")
        self.assertIn("1 failed, 3 not run", self.full(code=1))

    def test_some_steps_are_no_verdict(self) -> None:
        self.assertIn("NOT green; 1 passed, 3 not run", self.full("first"))

    def test_an_interrupted_run_ends_its_processes_and_continues_at_the_same_commit(self) -> None:
        self.script("last", "sleep 600 & echo $! > target/pid; wait")
        process = self.start()
        pid = self.await_pid()
        process.send_signal(signal.SIGTERM)
        self.assertIn("3 passed, 1 stopped", process.communicate(timeout=120)[0])
        wait("its process to end", lambda: not is_running(pid), 120)
        self.script("last", "")
        self.assertIn("all green", self.full("--continue"))
        self.assertEqual(self.calls(), ["build 0", "last 0"])

    def test_a_pass_does_not_count_for_the_next_commit(self) -> None:
        self.full()
        self.commit()
        self.assertIn("4 not run", self.full("--results", code=1))
        self.full("--continue")
        self.assertEqual(len(self.calls()), 4)

    def test_a_repetition_does_not_hide_a_failure(self) -> None:
        self.script("first", "false")
        self.full(code=1)
        self.script("first", "")
        self.assertRegex(self.full("--continue", code=1), r"FLAKY +first")
        self.assertRegex(self.full(code=1), r"FLAKY +first")

    def test_a_step_that_has_passed_need_not_continue(self) -> None:
        self.full("first")
        self.full("first", "--continue")
        self.assertEqual(self.calls(), [])

    def test_a_second_run_is_refused_and_a_killed_runner_leaves_no_step_behind(self) -> None:
        self.script("last", "sh -c 'echo $$ > target/pid; exec sleep 600'")
        process = self.start()
        pid = self.await_pid()
        self.assertIn("another run is under way", self.full(code=2))
        process.kill()
        process.communicate()
        wait("the step to end", lambda: not is_running(pid), 120)
        self.assertRegex(self.full("--results", code=1), r"STOPPED +last")

    def test_the_callers_variables_do_not_change_what_is_tested(self) -> None:
        self.script("first", '[ -z "${CARGO_TARGET_DIR:-}${TEST_SPEED:-}${STEP_RELEASED_a:-}" ]')
        with mock.patch.dict(os.environ, CARGO_TARGET_DIR="other", TEST_SPEED="reported", STEP_RELEASED_a="other"):
            self.full("first")

    def test_changed_files_and_a_given_program_count_for_no_commit(self) -> None:
        self.assertIn("a trial", self.full("--program", sys.executable))
        self.assertIn("a trial", self.full("--released", f"e06956c7={sys.executable}"))
        (self.root / "new.md").write_text("")
        self.assertIn("a trial", self.full())
        self.assertIn("results belong to a commit", self.full("--continue", code=2))
        (self.root / "new.md").unlink()
        self.assertIn("4 not run", self.full("--results", code=1))

    def test_a_change_during_a_step_stops_the_run(self) -> None:
        self.script("build", "touch new.rs")
        self.assertIn("the checkout changed during the step", self.full(code=1))
        self.assertEqual(self.calls(), ["build 0"])

    def test_a_failure_stays_one_if_it_also_changes_the_checkout(self) -> None:
        self.script("seeds", "touch new.rs; false")
        self.assertRegex(self.full("search", code=1), r"FAILED +seeds")
        self.assertIn("command", self.full("--findings"))

    def test_a_finding_has_the_commit_and_the_command_that_repeat_it(self) -> None:
        self.script("seeds", "false")
        self.full("search", code=1)
        first_calls = self.calls()
        commit = self.git("rev-parse", "HEAD").strip()
        self.commit()
        findings = self.full("--findings")
        self.assertIn(f"commit   {commit}", findings)
        self.full(*findings.split("command  .ci/full ")[1].split(), code=1)
        self.assertEqual(self.calls(), first_calls)

    def test_each_run_of_the_project_begins_with_its_build(self) -> None:
        steps = read_steps(ROOT)
        for run in RUNS:
            self.assertEqual(next(step.kind for step in steps if step.run == run), Kind.BUILDS)


def is_running(pid: str) -> bool:
    state = subprocess.run(["ps", "-o", "state=", "-p", pid], capture_output=True, text=True).stdout.strip()
    return state not in ("", "Z")
