"""Which commit the files of a checkout are."""
import subprocess
from pathlib import Path

from .steps import VERDICT

# The search and publishing write these. The verdict runs the manual's commands, so each file counts for it.
STORED_RESULTS = ("*.md", "*.svg", "ops/bench/comparison.json", "ops/tests/results.json")


def clean_commit(root: Path, run: str) -> str | None:
    """Returns the hash of HEAD, or None if a file that matters to this run differs from it."""
    excluded = [] if run == VERDICT else [f":!{pattern}" for pattern in STORED_RESULTS]
    if git(root, "status", "--porcelain", "--untracked-files=normal", "--", ".", *excluded):
        return None
    return git(root, "rev-parse", "HEAD")


def git(root: Path, *words: str) -> str:
    return subprocess.check_output(["git", *words], cwd=root, text=True).strip()
