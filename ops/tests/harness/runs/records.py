"""The results of steps. Each commit and run has its own directory, so a result never counts for another commit."""
import dataclasses
import json
import shutil
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path


class Result(StrEnum):
    PASSED = "passed"
    FAILED = "FAILED"
    # The machine lacks something that the step needs.
    SKIPPED = "SKIPPED"
    # The run was interrupted, or the checkout changed during the step.
    STOPPED = "STOPPED"
    # The step has both failed and passed at this commit.
    FLAKY = "FLAKY"
    NOT_RUN = "not run"


@dataclass(frozen=True)
class Attempt:
    """One execution of a step."""
    step: str
    # Counts the step's attempts, from 1.
    number: int
    result: Result
    # In seconds since 1970.
    began: float
    seconds: float
    note: str


class Records:
    """The attempts in one directory, and their logs. Each attempt has its own files."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def clear(self) -> None:
        shutil.rmtree(self.directory, ignore_errors=True)

    def add(self, attempt: Attempt) -> None:
        """Stores an attempt. It replaces one with the same step and number."""
        self.directory.mkdir(parents=True, exist_ok=True)
        file = self.directory / f"{attempt.step}-{attempt.number}.json"
        unfinished = file.with_suffix(".new")
        unfinished.write_text(json.dumps(dataclasses.asdict(attempt)) + "\n")
        unfinished.replace(file)

    def attempts(self, step: str) -> list[Attempt]:
        """Returns the attempts of a step, oldest first."""
        attempts = []
        for file in self.directory.glob(f"{step}-[0-9]*.json"):
            fields = json.loads(file.read_text())
            attempts.append(Attempt(**fields | {"result": Result(fields["result"])}))
        return sorted(attempts, key=lambda attempt: attempt.number)

    def result(self, step: str) -> Result:
        """Returns the result of all attempts together. A later attempt never hides a failure."""
        results = [attempt.result for attempt in self.attempts(step)]
        if not results:
            return Result.NOT_RUN
        if Result.FAILED in results:
            return Result.FLAKY if Result.PASSED in results else Result.FAILED
        return results[-1]

    def log(self, step: str, number: int) -> Path:
        return self.directory / f"{step}-{number}.log"

    def artifacts(self, step: str, number: int) -> Path:
        """The directory for the files that an attempt wants to keep."""
        return self.directory / f"{step}-{number}"
