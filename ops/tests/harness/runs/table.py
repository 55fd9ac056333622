"""The table with which a run ends."""
from collections import Counter

from .records import Attempt, Records, Result
from .steps import Kind, Step


def table(records: Records, steps: list[Step]) -> str:
    """One line for each step: its result, the seconds of its last attempt, and its budget."""
    lines = [f"{'result':9}{'step':24}{'seconds':>8}{'budget':>8}"]
    for step in steps:
        attempts = records.attempts(step.name)
        seconds = f"{attempts[-1].seconds:.0f}" if attempts else "-"
        line = f"{records.result(step.name):9}{step.name:24}{seconds:>8}{step.budget_seconds:>8}  {note(records, attempts)}"
        lines.append(line.rstrip())
    return "\n".join(lines)


def note(records: Records, attempts: list[Attempt]) -> str:
    failures = [attempt for attempt in attempts if attempt.result is Result.FAILED]
    if failures:
        return f"{failures[-1].note}; {records.log(failures[-1].step, failures[-1].number)}"
    return attempts[-1].note if attempts else ""


def conclusion(records: Records, steps: list[Step], commit: str | None) -> str:
    """The last line. `steps` are all of one run, and only if each has passed at `commit` does it say "all green"."""
    counts = Counter(records.result(step.name) for step in steps)
    counted = ", ".join(f"{counts[result]} {result.lower()}" for result in Result if counts[result])
    if commit is None:
        return f"a trial, which counts for no commit: {counted}"
    subject = f"{steps[0].run} of {commit[:12]}"
    if counts[Result.PASSED] < len(steps):
        return f"{subject}: NOT green; {counted}"
    after_build = [records.attempts(step.name)[-1] for step in steps if step.kind is not Kind.BUILDS]
    return f"{subject}: all green; {len(steps)} steps, {running_seconds(after_build) / 60:.0f} minutes after the build"


def running_seconds(attempts: list[Attempt]) -> float:
    """The time in which at least one of the attempts ran. Pauses of an interrupted run do not count."""
    total = 0.0
    counted_until = 0.0
    for attempt in sorted(attempts, key=lambda attempt: attempt.began):
        end = attempt.began + attempt.seconds
        total += max(0.0, end - max(attempt.began, counted_until))
        counted_until = max(counted_until, end)
    return total
