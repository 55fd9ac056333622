"""Draws a run as one SVG file."""
from collections.abc import Iterable
from typing import Any

from ..charts import Curve, Picture, Span, axis_from_zero
from .events import KINDS
from .judge import Judge
from .resources import RESOURCES, Series
from .timeline import STEP_SECONDS

PANEL_HEIGHT = 60
LETTERS = dict(zip(KINDS, "KRSLBN", strict=True))
LEGEND = "K kill · R rolling restart · S slow disk · L lost rack · B flipped bit · N new machine replaces a node"
STATUS_STYLES = {"healthy": "green", "degraded": "yellow", "outage": "red"}


def summary(figures: dict[str, Any]) -> str:
    records = sum(counts["records acknowledged"] for counts in figures["clients"].values())
    transactions = sum(counts["transactions committed"] for counts in figures["clients"].values())
    counts = [f"{len(figures['events'])} events", f"{records:_} records", f"{transactions:_} transactions"]
    verdict = "no findings" if figures["passed"] else f"FAILED: {', '.join(figures['findings'])}"
    return f"{', '.join(counts).replace('_', ' ')}; {verdict}"


def trend(resource: dict[str, Any]) -> str:
    if resource["flat"] is None:
        return "too short to judge"
    return f"{'flat' if resource['flat'] else 'GROWS'}: medians {' → '.join(f'{median:g}' for median in resource['medians'])}"


def draw_panel(picture: Picture, events: list[Span], title: str, remark: str, mean: Series, nodes: Iterable[Series] = ()) -> None:
    lines = [*((series, "faint thin") for series in nodes), (mean, "blue thick")]
    highest = max(max(series.values, default=0) for series, _ in lines)
    curves = [Curve(zip(series.times, series.values, strict=True), style) for series, style in lines]
    picture.caption(title, "head")
    picture.curves(axis_from_zero(1.05 * highest), PANEL_HEIGHT, curves, events, remark)


def draw(judge: Judge, figures: dict[str, Any]) -> str:
    title = f"{figures['build']}: five nodes in three racks for {figures['seconds'] // 60} minutes, seed {figures['seed']}"
    timeline = judge.timeline
    picture = Picture(title, figures["seconds"])
    picture.caption(title, "head")
    picture.caption(summary(figures))
    picture.caption(LEGEND, "faint")
    picture.caption("Thin lines are the nodes' processes, and the thick line is their mean.", "faint")
    picture.legend(STATUS_STYLES)
    picture.letters(((event["start"] + event["end"]) / 2, LETTERS[event["kind"]]) for event in figures["events"])
    picture.strip("status", (Span(start, figures["seconds"], STATUS_STYLES[verdict]) for start, verdict in timeline.verdicts))

    rate = Series()
    slowest = Series()
    for step in range(min(timeline.slowest, default=0), max(timeline.slowest, default=0)):
        rate.add((step + 0.5) * STEP_SECONDS, timeline.acknowledged[step] / STEP_SECONDS)
        if step in timeline.slowest:
            slowest.add((step + 0.5) * STEP_SECONDS, timeline.slowest[step])
    events = [Span(event["start"], event["end"], "shade") for event in figures["events"]]
    draw_panel(picture, events, "Acknowledged records per second", "a paced load", rate)
    draw_panel(picture, events, "Slowest idempotent write of any client, seconds", f"at most {max(timeline.slowest.values(), default=0):.1f}", slowest)
    for name, resource in RESOURCES.items():
        if name in figures["resources"]:
            nodes = judge.resources.processes[name].values()
            draw_panel(picture, events, resource.title, trend(figures["resources"][name]), judge.resources.means[name], nodes)
    picture.time_marks()
    return picture.svg()
