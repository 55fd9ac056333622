"""Writes the results of a run: `figures.json`, `soak.svg`, and `soak.html` with both."""
import json
from collections.abc import Iterable, Sequence
from html import escape
from pathlib import Path
from typing import Any

from . import plots
from .judge import Judge

HEAD = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>Soak</title>
<style>
  body { max-width: 900px; margin: 1em auto; font: 14px system-ui, sans-serif; background: var(--page); color: var(--text) }
  svg { max-width: 100%; height: auto } table { border-collapse: collapse }
  th, td { padding: 3px 16px 3px 0; text-align: left; vertical-align: top; border-bottom: 1px solid var(--grid) }
</style>"""


def row(tag: str, cells: Iterable[object]) -> str:
    return "<tr>" + "".join(f"<{tag}>{escape(str(cell))}</{tag}>" for cell in cells) + "</tr>"


def section(title: str, columns: Sequence[str], rows: Iterable[Iterable[object]]) -> str:
    body = "\n".join(row("td", cells) for cells in rows)
    return f"<h2>{title}</h2>\n" + (f"<table>{row('th', columns)}\n{body}</table>" if body else "<p>None.</p>")


def write(directory: Path, judge: Judge, figures: dict[str, Any]) -> None:
    (directory / "figures.json").write_text(json.dumps(figures, indent=2) + "\n")
    drawing = plots.draw(judge, figures)
    (directory / "soak.svg").write_text(drawing)
    counted = sorted({what for counts in figures["clients"].values() for what in counts})
    sections = [
        section("Findings", ["Kind", "Of this kind", "Evidence"],
                ([kind, found["count"], evidence] for kind, found in figures["findings"].items() for evidence in found["evidence"])),
        section("Findings that depend on speed, and were not judged", ["Evidence"], ([evidence] for evidence in figures["not_judged"])),
        section("Events", ["From, s", "To, s", "Event", "Effect", "Then healthy, s", "Balanced, s"],
                ([event.get(field, "") for field in ("start", "end", "kind", "description", "healthy_after", "balanced_after")]
                 for event in figures["events"])),
        section("Alerts", ["Alert", "Times"], figures["alerts"].items()),
        section("Clients", ["", *figures["clients"]], ([what, *(counts[what] for counts in figures["clients"].values())] for what in counted)),
        section("Calls that failed", ["Call", "Times"], figures["failed_calls"].items()),
        section("Work", ["", "Count"], sorted(figures["work"].items())),
        section("Longest time between two successes", ["Application", "Seconds", "Limit"],
                ([party, seconds, figures["wait_limits_seconds"][party]] for party, seconds in figures["longest_waits_seconds"].items())),
    ]
    (directory / "soak.html").write_text("\n".join([HEAD, drawing, *sections]) + "\n")
