"""The manual's only table of the pause after a kill. The client tests and the comparison both contribute to it, and both write it."""
import json
import re
from pathlib import Path
from typing import Any

from .pages import replace_part

OPS = Path(__file__).resolve().parents[2]
PAGE = OPS / "docs/operate/performance.md"
CELLS, COMPARISON = OPS / "tests/results.json", OPS / "bench/comparison.json"
# In the note of a step.
STALL = re.compile(r"stall ([\d.]+ s)(?:, )?")
# The client of the comparison's measure `sick-node`.
SICK_NODE_CLIENT = "confluent-kafka-python"


def stall(cell: dict[str, Any] | None) -> str:
    """Empty if the step did not pass, or if the client does not report its longest wait."""
    found = STALL.search(cell["note"] or "") if cell and cell["kind"] == "ok" else None
    return found[1] if found else ""


def table(results: dict[str, Any], sick_runs: list[dict[str, Any]]) -> str:
    three_kills = {each["client"]: f"{each['stall_ms'] / 1000:.1f} s" for each in results.get("failover") or []}
    rows = []
    for name in sorted({*results["clients"], *three_kills}):
        cells = results["clients"].get(name, {}).get("cells", {})
        pauses = [stall(cells.get("kill")), stall(cells.get("idempotent")), three_kills.get(name, "")]
        if any(pauses):
            rows.append([name, "2 000", *pauses])
    for run in sick_runs:
        if (run["system"], run["case"]) == ("strandline", "killed"):
            pause = "no response" if run["longest_ms"] is None else f"{run['longest_ms']:.0f} ms"
            rows.append([f"{SICK_NODE_CLIENT}, as [above](#with-one-sick-node)", "100", "", pause, ""])
    head = "| Client | Records a second | One kill | One kill, idempotent | Each node killed in turn, idempotent |\n|---|---:|---:|---:|---:|\n"
    return head + "".join(f"| {' | '.join(row)} |\n" for row in rows) + "\n"


def write() -> None:
    results = json.loads(CELLS.read_text())
    sick_runs = json.loads(COMPARISON.read_text())["sick"]
    replace_part(PAGE, "ops/tests/harness/pauses.py", table(results, sick_runs))
