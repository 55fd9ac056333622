"""The matrix as a page with one row for each client.

`results.json` keeps all cells, so that a run of some clients leaves the others' results in place.
"""
import json
import textwrap
from collections import Counter
from pathlib import Path
from typing import Any, NamedTuple

from . import pauses
from .clients import CLIENTS
from .steps import STEPS

FOLDER = Path(__file__).resolve().parent.parent
PAGE, CELLS = FOLDER / "RESULTS.md", FOLDER / "results.json"

PAUSES = "../docs/operate/performance.md#the-pause-after-a-kill"
# A client's results, by step.
Cells = dict[str, dict[str, Any]]


class Feature(NamedTuple):
    """A column of the table, which sums up some steps."""
    title: str
    steps: tuple[str, ...]
    meaning: str


SPECIAL = [
    Feature("Classic groups", ("classic",), "members of a consumer group come and go, with an eager assignor"),
    Feature("Cooperative", ("cooperative",), "the same with a cooperative assignor"),
    Feature("KIP-848", ("consumer",), "the same with the consumer protocol of KIP-848"),
    Feature("Idempotence", ("idempotent",), "a leader is killed, and no record is written twice"),
    Feature("Transactions", ("transactions", "offsets", "fenced", "expired"),
            "commit, abort and read committed; a group's offsets in a transaction; fencing by a successor; abort after a timeout"),
    Feature("Admin", ("create", "configs", "groups", "delete"),
            "create and delete a topic; describe and alter its settings; list, describe and delete a group"),
]
# These are written for one client each, so they have no column.
FOR_ONE_CLIENT = ("details", "programs", "scenarios", "membership")
ASSIGNED = {*FOR_ONE_CLIENT, *(step for feature in SPECIAL for step in feature.steps)}
BASIC = Feature("Produce and consume", tuple(step for step, _ in STEPS if step not in ASSIGNED),
                "each codec; topics that are created by first use or while a node is down; commit and resume; offsets by timestamp; "
                "compacted, deduplicated and deleted records; a group on 1 500 topics; a killed leader")
FEATURES = [BASIC, *SPECIAL]
# For the notes. Titles that begin with "…" continue the title before them, and cannot stand alone.
TITLES = dict(STEPS) | {
    "classic": "classic groups", "cooperative": "cooperative groups", "consumer": "KIP-848 groups", "transactions": "transactions",
    "offsets": "a group's offsets in a transaction", "fenced": "fencing by a successor", "expired": "abort after a timeout",
    "membership": "KIP-848 with static members, patterns and a growing topic",
    "scenarios": "Kafka's TransactionsTest, restated", "kill": "a killed leader, without idempotence", "idempotent": "a killed leader, with idempotence",
}
# The notes of these steps only say how large the step was.
SIZE_NOTES = ("compacted", "many")

HEAD = """# The SDK and Kafka clients against three nodes

{totals}

Each client runs unmodified against `strandline dev` with three nodes. [README.md](README.md) says what each step must
show, and `results.json` contains the result of every step. The manual has each client's
[pause after a kill]({pauses}).

Written by `ops/tests/kafka-clients`, `kafka-failover` and `registry-clients` with `--page`; do not edit. A run of some
clients or steps leaves the other results as they were.

"""
LEGEND = """*yes* means that all steps of the column pass, and *partly* that some pass and the others do not apply to the client.
A dash means that none applies: the client lacks the feature, or the notes name the client or test that covers it.

"""
NOTES = """## Notes on each client

No step that passes loses a record, but some repeat records. A producer without idempotence cannot know whether its
first attempt succeeded, so records are "written again". A group whose partitions move may have records "read again".

"""


def load() -> dict[str, Any]:
    return json.loads(CELLS.read_text()) if CELLS.exists() else {"clients": {}, "failover": None}


def save(results: dict[str, Any]) -> None:
    # The keys keep their order, because the page lists the registry's clients and steps in it.
    CELLS.write_text(json.dumps(results, indent=1, ensure_ascii=False) + "\n")
    PAGE.write_text(page(results))
    pauses.write()


def table(head: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(row)} |\n" for row in [head, *rows]]
    lines.insert(1, "|---" * len(head) + "|\n")
    return "".join(lines)


def item(text: str, indent: str = "") -> str:
    """An item of a list."""
    return textwrap.fill(text, 118, initial_indent=f"{indent}- ", subsequent_indent=f"{indent}  ", break_on_hyphens=False) + "\n"


def summary(cells: Cells, feature: Feature) -> str:
    kinds = {cells.get(step, {}).get("kind") for step in feature.steps}
    if "fail" in kinds:
        return "**FAIL**"
    if None in kinds:
        return "not run"
    if kinds == {"na"}:
        return "-"
    return "partly" if "na" in kinds else "yes"


def remark(step: str, cell: dict[str, Any]) -> str:
    """What a reader should know about a step beyond its column; empty if there is nothing. Failures have their own section."""
    note = pauses.STALL.sub("", cell["note"] or "")
    if cell["kind"] == "na" and step not in FOR_ONE_CLIENT:
        return "not applicable" if note == "none" else f"not applicable ({note})"
    if cell["kind"] == "ok" and note and step not in SIZE_NOTES:
        return f"passed ({note})"
    return "passed" if cell["kind"] == "ok" and step in FOR_ONE_CLIENT else ""


def notes(cells: Cells) -> list[str]:
    """Whatever the row of a client does not show. Steps with the same remark share a line."""
    titles: dict[str, list[str]] = {}
    remaining = [step for step, _ in STEPS if step in cells]
    for feature in FEATURES:
        if summary(cells, feature) != "-":
            continue
        reasons = {cells[step]["note"] for step in feature.steps}
        if len(reasons) == 1:
            remaining = [step for step in remaining if step not in feature.steps]
            reason = reasons.pop()
            # The dash already says that the client lacks the feature.
            if not (reason in ("none", feature.title) or reason.startswith("no ")):
                titles.setdefault(f"not applicable ({reason})", []).append(TITLES[feature.steps[0]] if len(feature.steps) == 1 else feature.title.lower())
    for step in remaining:
        if text := remark(step, cells[step]):
            titles.setdefault(text, []).append(TITLES[step])
    return [f"{'; '.join(steps)}: {text}" for text, steps in titles.items()]


def totals(clients: list[dict[str, Any]]) -> str:
    kinds = Counter(client["cells"].get(step, {}).get("kind") for client in clients for step, _ in STEPS)
    return (f"**{kinds['ok']} steps of {len(clients)} clients pass, and {kinds['fail']} fail.** "
            f"{kinds['na']} do not apply to their client, and {kinds[None]} have not run.")


def page(results: dict[str, Any]) -> str:
    clients = {client.name: results["clients"][client.name] for client in CLIENTS if client.name in results["clients"]}
    text = HEAD.format(totals=totals(list(clients.values())), pauses=PAUSES)
    if results.get("when"):
        counts = " or ".join(thousands(count) for count in sorted({client["count"] for client in clients.values()}))
        text += f"Last run {results['when']}, with {counts} records for each codec.\n\n"
    rows = [[name, client["version"], *(summary(client["cells"], feature) for feature in FEATURES)] for name, client in clients.items()]
    text += table(["Client", "Version", *(feature.title for feature in FEATURES)], rows) + "\n" + LEGEND
    text += "".join(item(f"**{feature.title}**: {feature.meaning}.") for feature in FEATURES)
    failed = [item(f"{name}, {TITLES[step]}: {client['cells'][step]['note']}") for name, client in clients.items() for step, _ in STEPS
              if client["cells"].get(step, {}).get("kind") == "fail"]
    if failed:
        text += "\n## What failed\n\n" + "".join(failed)
    text += "\n" + NOTES
    for name, client in clients.items():
        if lines := notes(client["cells"]):
            text += item(f"**{name}**") + "".join(item(line, "  ") for line in lines)
    if results.get("failover"):
        text += "\n" + failover(results["failover"], with_stalls=False)
    if results.get("registry"):
        text += "\n" + registry(results["registry"])
    return text


def thousands(count: int) -> str:
    return f"{count:,}".replace(",", " ")


def registry(found: dict[str, Any]) -> str:
    """`found` has the day, the cells by step and client, and the notes of the steps that involve no single client."""
    steps = {step: cells for step, cells in found["cells"].items() if step != "version"}
    rows = []
    for name, version in found["cells"]["version"].items():
        outcomes = {step: cells.get(name, "not run") for step, cells in steps.items()}
        others = [f"{step} ({outcome})" for step, outcome in outcomes.items() if not outcome.startswith("ok")]
        rows.append([name, version, f"{len(steps) - len(others)} of {len(steps)}", "; ".join(others)])
    text = "## Schema registry\n\n"
    text += f"`ops/tests/registry-clients`, last run {found['when']}. Each step covers Avro, Protobuf and JSON Schema.\n\n"
    text += table(["Client", "Version", "Steps that pass", "Other steps"], rows)
    text += "\nThe steps of each client:\n\n" + "".join(map(item, steps))
    return text + "\nThe steps that involve no single client:\n\n" + "".join(item(f"{step}: {note}") for step, note in found["shared"].items())


def failover(found: list[dict[str, Any]], with_stalls: bool = True) -> str:
    """The page leaves the stalls to the manual's table."""
    text = "## A leader dies under idempotent producers\n\n"
    text += ("`ops/tests/kafka-failover` runs these producers at the same time, with 2 000 records/s each. It kills each of the\n"
             "three nodes in turn, and compares the stored records with the acknowledged ones.\n\n")
    head = ["Producer", "Acknowledged", "Lost", "Written twice"]
    rows = [[f"{each['client']} {each['version']}", thousands(each["count"]), str(each["lost"]), str(each["twice"])] for each in found]
    if with_stalls:
        head.append("Longest stall")
        for row, each in zip(rows, found, strict=True):
            row.append(f"{each['stall_ms'] / 1000:.2f} s")
    return text + table(head, rows)
