"""The failures of the search. They stay until somebody deletes them, also after further commits and searches."""
import shutil
from pathlib import Path

DESCRIPTION = "finding.txt"


def file_finding(findings: Path, name: str, commit: str, command: str, log: Path, artifacts: Path) -> Path:
    """Stores a failure with the commit and the command that repeat it, and returns its directory."""
    directory = findings / name
    directory.mkdir(parents=True, exist_ok=True)
    (directory / DESCRIPTION).write_text(f"commit   {commit}\ncommand  {command}\n")
    shutil.copy(log, directory / "output.log")
    if artifacts.exists():
        shutil.rmtree(directory / "artifacts", ignore_errors=True)
        artifacts.rename(directory / "artifacts")
    return directory


def describe_findings(findings: Path) -> str:
    descriptions = sorted(findings.glob(f"*/{DESCRIPTION}"))
    return "\n".join(f"{file.parent}\n{file.read_text()}" for file in descriptions) or "no findings\n"
