"""A client under test, as a process: one line of JSON in for each request, one line of JSON out for its answer.

Other lines on standard output (some clients log there) go to the log, like standard error.
"""
import json
import os
import queue
import subprocess
import threading
from pathlib import Path
from typing import Any

from .speed import patience


class NotAvailable(Exception):
    """The client lacks a feature; the message says which."""


class ClientFailed(Exception):
    """The client reported an error, did not answer in time, or ended."""


class Driver:
    def __init__(self, command: list[str], cwd: Path, bootstrap: str, log: Path, login: dict[str, str] | None = None) -> None:
        self.answers: queue.Queue[dict[str, Any] | None] = queue.Queue()
        self.log = open(log, "a")
        self.process = subprocess.Popen([*command, bootstrap], cwd=cwd, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                        stderr=self.log, text=True,
                                        env={**os.environ, "COMPAT_LOGIN": json.dumps(login)} if login else None)
        assert self.process.stdin and self.process.stdout
        self.input, self.output = self.process.stdin, self.process.stdout
        self.reader = threading.Thread(target=self._read, daemon=True)
        self.reader.start()

    def _read(self) -> None:
        for line in self.output:
            if line.startswith('{"'):
                try:
                    self.answers.put(json.loads(line))
                    continue
                except ValueError:
                    pass
            self.log.write(line)
            self.log.flush()
        self.answers.put(None)

    def ask(self, do: str, timeout: float = 60, **request: Any) -> dict[str, Any]:
        """Returns the client's answer; raises NotAvailable or ClientFailed."""
        return self.ask_within(patience(timeout), do, **request)

    def ask_within(self, timeout: float, do: str, **request: Any) -> dict[str, Any]:
        """As `ask`, with the same timeout on a busy machine. It is for callers that replace a client which hangs."""
        try:
            self.input.write(json.dumps({"do": do, **request}) + "\n")
            self.input.flush()
            answer = self.answers.get(timeout=timeout)
        except queue.Empty:
            raise ClientFailed(f"{do}: no answer in {timeout} s") from None
        except OSError as error:
            raise ClientFailed(f"{do}: the client has ended: {error}") from error
        if answer is None:
            raise ClientFailed(f"{do}: the client ended with {self.process.wait()}")
        if "na" in answer:
            raise NotAvailable(answer["na"])
        if "error" in answer:
            raise ClientFailed(f"{do}: {answer['error'][:1000]}")
        return answer

    def close(self) -> None:
        """Ends the client by closing its input, and kills it if it still runs after 10 s."""
        try:
            self.input.close()
        except OSError:
            pass
        try:
            self.process.wait(10)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        self.reader.join(5)
        self.log.close()
