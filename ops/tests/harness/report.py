"""The matrix as a page. `results.json` keeps all cells, so that a run of some clients leaves the others' results in place."""
import json
from collections import Counter
from pathlib import Path
from typing import Any

from .clients import CLIENTS
from .steps import STEPS

FOLDER = Path(__file__).resolve().parent.parent
PAGE, CELLS = FOLDER / "RESULTS.md", FOLDER / "results.json"

HEAD = """# The SDK and Kafka clients against three nodes

{totals}

Written by `ops/tests/kafka-clients`, `kafka-failover` and `registry-clients` with `--page`; do not edit.
Every cell is one step of one unmodified client against `strandline dev` with three nodes.
`README.md` and `harness/steps.py` describe the steps and their expected results.

"""
LEGEND = """**n/a** names the feature that the client lacks; **FAIL** is explained below the table. "Stall" is the longest wait for
an acknowledgement while a node died. "At least once" means that no record was lost, but some were repeated: "written again"
by a producer without idempotence, which cannot know whether its first attempt succeeded, or "read again" by a group whose
partitions moved. A run of some clients or steps leaves the other cells as they were.

"""


def load() -> dict[str, Any]:
    return json.loads(CELLS.read_text()) if CELLS.exists() else {"clients": {}, "failover": None}


def save(results: dict[str, Any]) -> None:
    CELLS.write_text(json.dumps(results, indent=1, sort_keys=True, ensure_ascii=False) + "\n")
    PAGE.write_text(page(results))


def cell(found: dict[str, Any] | None) -> str:
    if found is None:
        return "not run"
    kind, note = found["kind"], found["note"]
    if kind == "na":
        return f"n/a: {note}"
    if kind == "fail":
        return "**FAIL**"
    if not note:
        return "ok"
    return f"at least once: {note}" if " again" in note else f"ok, {note}"


def totals(clients: list[dict[str, Any]]) -> str:
    kinds = Counter(client["cells"].get(step, {}).get("kind") for client in clients for step, _ in STEPS)
    return (f"**{kinds['ok']} steps of {len(clients)} clients pass, and {kinds['fail']} fail.** "
            f"{kinds['na']} need a feature that the client lacks, and {kinds[None]} have not run.")


def page(results: dict[str, Any]) -> str:
    names = [client.name for client in CLIENTS if client.name in results["clients"]]
    clients = results["clients"]
    text = HEAD.format(totals=totals([clients[name] for name in names]))
    if results.get("when"):
        text += f"Last run {results['when']}.\n\n"
    text += LEGEND
    text += "| step | " + " | ".join(names) + " |\n"
    text += "|---" * (len(names) + 1) + "|\n"
    text += "| version | " + " | ".join(clients[name]["version"] for name in names) + " |\n"
    text += "| records of each codec | " + " | ".join(f"{clients[name]['count']:,}".replace(",", " ") for name in names) + " |\n"
    for step, title in STEPS:
        text += f"| {title} | " + " | ".join(cell(clients[name]["cells"].get(step)) for name in names) + " |\n"
    failed = [(name, title, clients[name]["cells"][step]["note"]) for name in names for step, title in STEPS
              if clients[name]["cells"].get(step, {}).get("kind") == "fail"]
    if failed:
        text += "\n## What failed\n\n"
        text += "".join(f"* {name}, {title}: {note}\n" for name, title, note in failed)
    if results.get("failover"):
        text += "\n" + failover(results["failover"])
    if results.get("registry"):
        text += "\n" + registry(results["registry"])
    return text


def registry(found: dict[str, Any]) -> str:
    """`found` has the day, the cells by step and client, and the notes of the steps that involve no single client."""
    names = list(found["cells"]["version"])
    text = "## Schema registry\n\n"
    text += f"`ops/tests/registry-clients`, last run {found['when']}. A step covers Avro, Protobuf and JSON Schema.\n\n"
    text += "| step | " + " | ".join(names) + " |\n" + "|---" * (len(names) + 1) + "|\n"
    for step, cells in found["cells"].items():
        text += f"| {step} | " + " | ".join(cells.get(name, "") for name in names) + " |\n"
    return text + "\n" + "".join(f"- {step}: {note}\n" for step, note in found["shared"].items())


def failover(found: list[dict[str, Any]]) -> str:
    text = "## A leader dies under idempotent producers\n\n"
    text += ("`ops/tests/kafka-failover` runs them at once with 2 000 records/s, kills each of the three nodes in turn, and "
             "compares all records with the acknowledged ones.\n\n")
    text += "| producer | acknowledged | lost | twice | longest stall |\n|---|---|---|---|---|\n"
    for each in found:
        text += (f"| {each['client']} {each['version']} | {each['count']:,} | {each['lost']} | {each['twice']} | "
                 f"{each['stall_ms'] / 1000:.2f} s |\n").replace(",", " ")
    return text
