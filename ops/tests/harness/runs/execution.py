"""Runs one step in its own session, and ends its process group afterwards.

Where Linux schedules by session (autogroups), a step with many threads then cannot starve the others.
"""
import contextlib
import os
import re
import signal
import subprocess
import tempfile
import threading
import time
from pathlib import Path
from typing import NamedTuple

from .records import Result
from .steps import Kind, Step

# The first line interrupts the step if the runner is killed.
SCRIPT = """(tail --pid="$PPID" --follow /dev/null; kill -INT 0) & disown
set -euo pipefail
. .ci/common
. .ci/steps/common
. ".ci/steps/$0"
"step_$1"
"""
# Variables that would change what a step builds or tests. Steps do not inherit them.
WITHHELD = re.compile(r"STEP_.*|TEST_.*|PROPTEST_.*|KAFKA_ANSWERS_FROM|DASHBOARD_DIST|GIT_COMMIT|RUSTFLAGS|CARGO_(BUILD_)?TARGET(_DIR)?|CARGO_PROFILE_.*")
# For a script to stop its servers and to remove its network namespaces.
CLEAN_UP_SECONDS = 30
POLL_SECONDS = 0.1
NICENESS = 15


class Outcome(NamedTuple):
    result: Result
    note: str = ""


def execute(root: Path, step: Step, variables: dict[str, str], log: Path, interrupted: threading.Event) -> Outcome:
    """Runs a step with its output in `log`, until it ends, hangs or `interrupted` is set."""
    # A shell starts background commands with SIGINT ignored, and they would pass that on.
    command = ["env", "--default-signal=INT", "bash", "-c", SCRIPT, step.run, step.name]
    if step.kind is Kind.COMPUTES:
        command = ["nice", f"-n{NICENESS}", *command]
    inherited = {name: value for name, value in os.environ.items() if not WITHHELD.fullmatch(name)}
    with tempfile.TemporaryDirectory(prefix=f"strandline-{step.name}-", ignore_cleanup_errors=True) as work, log.open("w") as output:
        process = subprocess.Popen(command, cwd=root, env=inherited | variables | {"STEP_WORK": work}, start_new_session=True,
                                   stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT)
        try:
            if step.kind is Kind.COMPUTES:
                lower_session_priority(process.pid)
            return await_outcome(process, step, Path(work), interrupted)
        finally:
            end_group(process)


def lower_session_priority(pid: int) -> None:
    """With autogroups, `nice` counts only within a session."""
    with contextlib.suppress(OSError):
        Path(f"/proc/{pid}/autogroup").write_text(str(NICENESS))


def await_outcome(process: subprocess.Popen[bytes], step: Step, work: Path, interrupted: threading.Event) -> Outcome:
    deadline = time.monotonic() + step.hang_seconds
    while process.poll() is None:
        if interrupted.wait(POLL_SECONDS):
            return Outcome(Result.STOPPED, "interrupted")
        if time.monotonic() > deadline:
            return Outcome(Result.FAILED, f"did not end within {step.hang_seconds} s")
    if process.returncode != 0:
        return Outcome(Result.FAILED, f"exit code {process.returncode}")
    skipped = work / "skipped"
    if skipped.exists():
        return Outcome(Result.SKIPPED, " ".join(skipped.read_text().split()))
    return Outcome(Result.PASSED)


def end_group(process: subprocess.Popen[bytes]) -> None:
    """Interrupts a step that still runs, as Ctrl-C would, and then kills whatever is left of its group."""
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGINT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(CLEAN_UP_SECONDS)
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
