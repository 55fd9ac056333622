"""Carries out the steps of one run, side by side where their kind allows it, and records each attempt."""
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from .checkout import clean_commit
from .execution import Outcome, execute
from .findings import file_finding
from .records import Attempt, Records, Result
from .steps import SEARCH, Kind, Step

# Of a failed step's log.
SHOWN_LINES = 25


@dataclass
class Runner:
    root: Path
    # None for a trial: the checkout has changes, or the program is not built from it.
    commit: str | None
    records: Records
    findings: Path
    seed: int
    # The options that repeat a step, as they are typed.
    options: str
    # The options as variables, for the steps.
    variables: dict[str, str]
    # The number of steps of the kind `waits` that run at once.
    lanes: int
    say: Callable[[str], None]
    interrupted: threading.Event = field(default_factory=threading.Event)

    def run(self, steps: list[Step]) -> None:
        for step in of_kind(steps, Kind.BUILDS):
            if self.attempt(step) is not Result.PASSED:
                return
        with ThreadPoolExecutor(self.lanes) as waiting, ThreadPoolExecutor(1) as computing:
            longest_first = sorted(of_kind(steps, Kind.WAITS), key=lambda step: -step.budget_seconds)
            futures = [waiting.submit(self.attempt, step) for step in longest_first]
            futures += [computing.submit(self.attempt, step) for step in of_kind(steps, Kind.COMPUTES)]
            for future in futures:
                future.result()
        for step in of_kind(steps, Kind.ALONE):
            self.attempt(step)

    def attempt(self, step: Step) -> Result:
        if self.interrupted.is_set():
            return Result.NOT_RUN
        number = len(self.records.attempts(step.name)) + 1
        began = time.time()
        log = self.records.log(step.name, number)
        artifacts = self.records.artifacts(step.name, number)
        # This record stays if the runner is killed.
        self.records.add(Attempt(step.name, number, Result.STOPPED, began, 0, "interrupted"))
        self.say(f"begun    {step.name}; {log}")

        variables = self.variables | {"STEP_SEED": str(self.seed), "STEP_ARTIFACTS": str(artifacts)}
        outcome = execute(self.root, step, variables, log, self.interrupted)
        if self.commit is not None and clean_commit(self.root, step.run) != self.commit:
            result = Result.FAILED if outcome.result is Result.FAILED else Result.STOPPED
            outcome = Outcome(result, "the checkout changed during the step")
            self.interrupted.set()
        seconds = time.time() - began
        self.records.add(Attempt(step.name, number, outcome.result, began, seconds, outcome.note))

        self.say(f"{outcome.result:9}{step.name} ({seconds:.0f} s) {outcome.note}")
        if outcome.result is Result.FAILED:
            self.report_failure(step, log, artifacts)
        return outcome.result

    def report_failure(self, step: Step, log: Path, artifacts: Path) -> None:
        last_lines = log.read_text(errors="replace").splitlines()[-SHOWN_LINES:]
        self.say("\n".join([f"the end of {log}:", *(f"    {line}" for line in last_lines)]))
        if step.run == SEARCH and self.commit is not None:
            name = f"{self.commit[:12]}-{step.name}-{self.seed}"
            command = f".ci/full {self.options} {step.name}"
            directory = file_finding(self.findings, name, self.commit, command, log, artifacts)
            self.say(f"filed as {directory}")


def of_kind(steps: list[Step], kind: Kind) -> list[Step]:
    return [step for step in steps if step.kind is kind]
