"""The steps of the three runs, as the shell scripts in `.ci/steps` declare them."""
import re
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

VERDICT = "verdict"
SEARCH = "search"
PUBLISHING = "publishing"
RUNS = (VERDICT, SEARCH, PUBLISHING)

DECLARATION = re.compile(r"step_(?P<name>[a-z-]+)\(\) \{ # (?P<kind>[a-z]+), (?P<minutes>\d+) min: (?P<about>.+)")


class Kind(Enum):
    """How a step shares the machine."""
    # Runs before all others of its run. They do not run if it fails.
    BUILDS = "builds"
    # Runs real processes, and mostly waits for them.
    WAITS = "waits"
    # Needs only processor time, and takes what the others leave.
    COMPUTES = "computes"
    # Judges speed, so nothing runs beside it.
    ALONE = "alone"


@dataclass(frozen=True)
class Step:
    """One function `step_NAME` of a run's script."""
    run: str
    name: str
    kind: Kind
    # The expected time on two cores, beside the other steps. It orders the steps, and decides no result.
    budget_seconds: int
    about: str

    @property
    def hang_seconds(self) -> int:
        """The time after which the step counts as hanging. It is far longer than a busy machine needs."""
        return 1800 + 6 * self.budget_seconds


def read_steps(root: Path) -> list[Step]:
    """Returns the steps of all runs, in the order of their scripts. Raises ValueError for a wrong declaration."""
    steps: list[Step] = []
    for run in RUNS:
        for line in (root / ".ci/steps" / run).read_text().splitlines():
            if not line.startswith("step_"):
                continue
            declared = DECLARATION.fullmatch(line)
            if declared is None:
                raise ValueError(f".ci/steps/{run}: expected `step_NAME() {{ # KIND, N min: TEXT`, found `{line}`")
            if any(step.name == declared["name"] for step in steps):
                raise ValueError(f".ci/steps/{run}: there is already a step {declared['name']}")
            steps.append(Step(run, declared["name"], Kind(declared["kind"]), 60 * int(declared["minutes"]), declared["about"]))
    return steps
