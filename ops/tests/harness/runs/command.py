"""The command line of `.ci/full`."""
import argparse
import dataclasses
import fcntl
import os
import random
import shlex
import signal
from pathlib import Path
from typing import TextIO

from ..script import program, say
from .checkout import clean_commit
from .findings import describe_findings
from .records import Records, Result
from .runner import Runner
from .steps import RUNS, SEARCH, VERDICT, Kind, Step, read_steps
from .table import conclusion, table

# Of the verdict and of publishing. It is also the first seed that a user of the simulation runs.
FIXED_SEED = 0


def argument_parser(about: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=".ci/full", description=about, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="a run, or steps of one run (verdict)")
    parser.add_argument("--continue", dest="continues", action="store_true", help="leave out the steps that have passed at this commit")
    parser.add_argument("--results", action="store_true", help="print the table of this commit, and run nothing")
    parser.add_argument("--findings", action="store_true", help="print what the searches have found")
    parser.add_argument("--list", action="store_true", help="print the runs and their steps")
    parser.add_argument("--lanes", type=int, default=(os.cpu_count() or 1) // 2 + 2, metavar="N",
                        help="steps with real processes that run at once (%(default)s)")
    parser.add_argument("--program", type=program, metavar="FILE",
                        help="try this `strandline` and the programs next to it, instead of building them")
    parser.add_argument("--released", action="append", default=[], metavar="COMMIT=FILE",
                        help="try this as the program of a release, instead of building it")
    search = parser.add_argument_group("options of the search")
    search.add_argument("--from", dest="seed", type=int, metavar="SEED", help="the first seed, to repeat a run (random)")
    search.add_argument("--minutes", type=int, metavar="N",
                        help="the length of long-soak (60) and of flat-memory (80), and the time limit of fresh-seeds (none)")
    search.add_argument("--librdkafka", type=absolute, metavar="DIRECTORY", help="librdkafka's sources with a finished tests/test-runner")
    search.add_argument("--advisories", metavar="REPOSITORY", help="the path or URL of a clone of RustSec's advisory-db")
    return parser


def absolute(path: str) -> Path:
    if not Path(path).exists():
        raise argparse.ArgumentTypeError(f"{path} does not exist")
    return Path(path).absolute()


def choose(steps: list[Step], names: list[str]) -> list[Step]:
    """Returns the steps that the names stand for. Raises ValueError unless they all belong to one run."""
    if unknown := set(names) - {*RUNS, *(step.name for step in steps)}:
        raise ValueError(f"no such run or step: {', '.join(sorted(unknown))}; see --list")
    chosen = [step for step in steps if step.name in names or step.run in names]
    if len({step.run for step in chosen}) > 1:
        raise ValueError("these steps belong to different runs; see --list")
    return chosen


def listing(steps: list[Step]) -> str:
    lines = []
    for run in RUNS:
        lines.append(f"{run}:")
        lines += [f"  {step.name:22}{step.budget_seconds // 60:4} min  {step.about}" for step in steps if step.run == run]
    return "\n".join(lines)


def search_options(options: argparse.Namespace) -> dict[str, str]:
    """Returns those options of the search that were given, by their names."""
    advisories = options.advisories
    if advisories and ":" not in advisories:
        advisories = Path(advisories).absolute().as_uri()
    given = {"from": options.seed, "minutes": options.minutes, "librdkafka": options.librdkafka, "advisories": advisories}
    return {name: str(value) for name, value in given.items() if value is not None}


def step_variables(options: argparse.Namespace) -> dict[str, str]:
    """Returns the options as the variables that `.ci/steps/common` reads. Raises ValueError for a wrong --released."""
    given = search_options(options)
    variables = {f"STEP_{name.upper()}": given.get(name, "") for name in ("minutes", "librdkafka", "advisories")}
    variables["STEP_PROGRAM"] = str(options.program or "")
    for released in options.released:
        commit, _, file = released.partition("=")
        if not commit.isalnum() or not Path(file).is_file():
            raise ValueError(f"--released needs COMMIT=FILE with an existing file, not {released}")
        variables[f"STEP_RELEASED_{commit}"] = str(Path(file).absolute())
    return variables


def carry_out(root: Path, options: argparse.Namespace, chosen: list[Step], commit: str | None, records: Records) -> None:
    """Runs the steps that are due. SIGINT, SIGTERM and SIGHUP interrupt them."""
    given = search_options(options)
    seed = FIXED_SEED
    if chosen[0].run == SEARCH:
        seed = int(given.setdefault("from", str(1000 * random.randrange(1 << 30))))
        say(f"the seeds begin at {seed}; --from {seed} repeats them")
    typed = shlex.join(word for name, value in given.items() for word in (f"--{name}", value))
    runner = Runner(root, commit, records, root / "target/full/findings", seed, typed, step_variables(options), options.lanes, say)
    for name in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(name) is not signal.SIG_IGN:
            signal.signal(name, lambda *_: runner.interrupted.set())

    if commit is None:
        records.clear()
    due = chosen
    if options.continues:
        # The programs in `target` may since have been built from other files.
        due = [step for step in chosen if step.kind is Kind.BUILDS or records.result(step.name) is not Result.PASSED]
    if options.minutes:
        due = [dataclasses.replace(step, budget_seconds=max(step.budget_seconds, 60 * options.minutes)) for step in due]
    runner.run(due)


def lock(directory: Path) -> TextIO:
    """Returns a file that keeps other runs of this checkout out until it is closed. Raises ValueError if one is under way."""
    directory.mkdir(parents=True, exist_ok=True)
    file = (directory / "lock").open("w")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        file.close()
        raise ValueError("another run is under way in this checkout; wait for it, or interrupt it") from None
    return file


def judge(root: Path, options: argparse.Namespace, steps: list[Step]) -> bool:
    """Runs the chosen steps and prints the table. Returns whether they all have passed. Raises ValueError for wrong options."""
    chosen = choose(steps, options.names or [VERDICT])
    run = chosen[0].run
    if run != SEARCH and search_options(options):
        raise ValueError(f"only the search takes --{next(iter(search_options(options)))}, so that a commit has one {run}")

    commit = None if options.program or options.released else clean_commit(root, run)
    if commit is None and (options.continues or options.results):
        raise ValueError("results belong to a commit; commit the changes of this checkout, and leave out --program and --released")
    records = Records(root / "target/full" / (commit or "trial") / run)
    if not options.results:
        with lock(root / "target/full"):
            carry_out(root, options, chosen, commit, records)

    print(f"\n{table(records, chosen)}")
    print(conclusion(records, [step for step in steps if step.run == run], commit))
    return all(records.result(step.name) is Result.PASSED for step in chosen)


def main(root: Path, about: str | None) -> int:
    parser = argument_parser(about)
    options = parser.parse_intermixed_args()
    try:
        steps = read_steps(root)
        if options.list:
            print(listing(steps))
            return 0
        if options.findings:
            print(describe_findings(root / "target/full/findings"), end="")
            return 0
        return 0 if judge(root, options, steps) else 1
    except ValueError as error:
        parser.error(str(error))
