"""A server as a child process."""
import subprocess
from collections.abc import Sequence
from pathlib import Path

from .script import environment


class Server:
    """A server in the background. It also ends with the thread that started it, and if this program is killed."""

    def __init__(self, command: Sequence[str | Path], log: Path) -> None:
        self.log = log
        with open(log, "a") as out:
            self.process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *map(str, command)], cwd=log.parent, env=environment(),
                                            stdin=subprocess.DEVNULL, stdout=out, stderr=subprocess.STDOUT)

    @property
    def pid(self) -> int:
        return self.process.pid

    def check(self) -> None:
        """Raises an error with the end of the log if the server has ended."""
        if self.process.poll() is not None:
            raise RuntimeError(f"{self.log.name}: ended with {self.process.returncode}: {self.log.read_text()[-1000:]}")

    def stop(self) -> None:
        """Kills it: its data is deleted anyway, and nodes that lose their majority would wait for it first."""
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()
