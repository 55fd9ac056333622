"""The operations of all clients and the faults, each with its start, end and outcome, on one clock."""
import json
import math
import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TextIO

OK, FAIL, UNKNOWN = "ok", "fail", "unknown"


@dataclass
class Operation:
    """One call. A session makes one at a time, and is a single instance of a client."""
    number: int
    session: str
    call: str
    request: dict[str, Any]
    start: float
    end: float = math.inf
    # FAIL means that the call has certainly had no effect.
    outcome: str = UNKNOWN
    response: dict[str, Any] = field(default_factory=dict)

    def __str__(self) -> str:
        return f"{self.session}, operation {self.number} at {self.start:.1f} s"

    @property
    def party(self) -> str:
        """For example, `franz-go.member` for the session `franz-go.member.2#5`."""
        return self.session.rsplit(".", 1)[0]

    def sends(self) -> list[dict[str, Any]]:
        """The records of a `send`, each with `partition`, `value`, `outcome` and perhaps `offset`."""
        records = self.request.get("sends", [])
        results = self.response.get("results", [{"outcome": self.outcome}] * len(records))
        return [record | result for record, result in zip(records, results, strict=True)]

    def records(self) -> list[dict[str, Any]]:
        """The records of a `poll`, each with `partition`, `offset` and `value`."""
        return [event for event in self.response.get("events", []) if "offset" in event]


class Recorder:
    """Writes a line of JSON before each call and one after it."""

    def __init__(self, path: Path) -> None:
        self.file, self.lock = self._open(path), threading.Lock()
        self.began, self.count = time.monotonic(), 0
        # In the order of their ends.
        self.completed: list[Operation] = []

    def invoke(self, session: str, call: str, request: dict[str, Any]) -> Operation:
        with self.lock:
            self.count += 1
            operation = Operation(self.count, session, call, request, self.now())
            self._write(number=self.count, session=session, call=call, request=request, start=operation.start)
            self._on_invoked(operation)
        return operation

    def complete(self, operation: Operation, outcome: str, response: dict[str, Any]) -> Operation:
        with self.lock:
            operation.end, operation.outcome, operation.response = self.now(), outcome, response
            self._write(number=operation.number, end=operation.end, outcome=outcome, response=response)
            self._on_completed(operation)
        return operation

    def note(self, call: str, **request: Any) -> Operation:
        """Records a step of the script itself."""
        return self.complete(self.invoke("script", call, request), OK, {})

    def now(self) -> float:
        return round(time.monotonic() - self.began, 6)

    def _open(self, path: Path) -> TextIO:
        return open(path, "w", buffering=1)

    def _on_invoked(self, operation: Operation) -> None:
        """Lets a subclass follow the history."""

    def _on_completed(self, operation: Operation) -> None:
        self.completed.append(operation)

    def _write(self, **fields: Any) -> None:
        self.file.write(json.dumps(fields, separators=(",", ":")) + "\n")


def read(lines: Iterable[str], on_invoked: Callable[[Operation], None], on_completed: Callable[[Operation], None]) -> None:
    """Reports the starts and ends of the operations in the order in which a recorder has written them."""
    pending: dict[int, Operation] = {}
    for fields in map(json.loads, lines):
        if "call" in fields:
            operation = pending[fields["number"]] = Operation(**fields)
            on_invoked(operation)
        else:
            operation = pending.pop(fields["number"])
            vars(operation).update(fields)
            on_completed(operation)


def load(path: Path) -> list[Operation]:
    """The operations in the order of their starts. One without an end has an unknown outcome."""
    operations: list[Operation] = []
    with open(path) as lines:
        read(lines, operations.append, lambda _: None)
    return operations
