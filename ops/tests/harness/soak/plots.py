"""Draws a run as one SVG file, for light and dark pages."""
import math
from collections.abc import Iterable
from html import escape
from typing import Any

from .events import KINDS
from .judge import Judge
from .resources import RESOURCES, Series
from .timeline import STEP_SECONDS

WIDTH, LEFT, RIGHT = 900, 56, 884
TOP, PANEL, PLOT = 142, 96, 60
# A line keeps only its lowest and highest value within this many pixels, so that a day is no larger than an hour.
COLUMN = 4
LETTERS = dict(zip(KINDS, "KRSLBN", strict=True))
LEGEND = "K kill · R rolling restart · S slow disk · L lost rack · B flipped bit · N new machine replaces a node"
STYLE = """
  :root { --page: #ffffff; --text: #1f2328; --faint: #59636e; --grid: #d1d9e0; --line: #0969da }
  @media (prefers-color-scheme: dark) { :root { --page: #0d1117; --text: #f0f6fc; --faint: #9198a1; --grid: #3d444d; --line: #58a6ff } }
  text { font: 13px system-ui, sans-serif; fill: var(--text) }
  .head { font-weight: 600 } .faint { fill: var(--faint); font-size: 12px } .middle { text-anchor: middle } .end { text-anchor: end }
  .page { fill: var(--page) } .grid { fill: var(--grid) } .event { fill: var(--faint); opacity: 0.16 }
  .healthy { fill: #2da44e } .degraded { fill: #d4a72c } .outage { fill: #e5484d }
  path { fill: none; stroke-linejoin: round } .mean { stroke: var(--line); stroke-width: 1.8 } .node { stroke: var(--faint); stroke-width: 0.7 }
"""


def text(x: float, y: float, words: str, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" class="{style}">{escape(words)}</text>'


def box(x: float, y: float, width: float, height: float, style: str) -> str:
    return f'<rect x="{x:.1f}" y="{y:.0f}" width="{max(width, 1):.1f}" height="{height}" class="{style}"/>'


def round_up(value: float, factors: Iterable[float] = (1, 1.5, 2, 3, 4, 5, 6, 8, 10)) -> float:
    power = 10 ** math.floor(math.log10(max(value, 1)))
    return next(factor * power for factor in factors if factor * power >= value)


class Drawing:
    """Panels below each other, with one axis of time."""

    def __init__(self, seconds: float, events: list[dict[str, Any]]) -> None:
        self.seconds = max(seconds, 1)
        self.events = events
        self.parts: list[str] = []
        self.bottom = TOP

    def x(self, time: float) -> float:
        return LEFT + min(time / self.seconds, 1) * (RIGHT - LEFT)

    def span(self, start: float, end: float, y: float, height: float, style: str) -> None:
        self.parts.append(box(self.x(start), y, self.x(end) - self.x(start), height, style))

    def status(self, verdicts: list[tuple[float, str]]) -> None:
        """Draws the events' letters where they have room, and the status below them."""
        free = 0.0
        for event in self.events:
            middle = self.x((event["start"] + event["end"]) / 2)
            if middle >= free:
                self.parts.append(text(middle, TOP - 24, LETTERS[event["kind"]], "head middle"))
                free = middle + 11
        self.parts.append(text(LEFT - 6, TOP - 7, "status", "faint end"))
        for start, verdict in verdicts:
            self.span(start, self.seconds, TOP - 17, 12, verdict)
        for number, verdict in enumerate(("healthy", "degraded", "outage")):
            x = RIGHT - 250 + 90 * number
            self.parts += [box(x, 81, 10, 10, verdict), text(x + 14, 90, verdict, "faint")]

    def panel(self, title: str, remark: str, mean: Series, nodes: Iterable[Series] = ()) -> None:
        lines = [*((series, "node") for series in nodes), (mean, "mean")]
        high = round_up(1.05 * max(max(series.values, default=0) for series, _ in lines))
        top = self.bottom + 28
        self.parts += [text(LEFT, top - 8, title, "head"), text(RIGHT, top - 8, remark, "faint end")]
        for event in self.events:
            self.span(event["start"], event["end"], top, PLOT, "event")
        for y, value in [(top, high), (top + PLOT, 0)]:
            self.parts += [box(LEFT, y, RIGHT - LEFT, 1, "grid"), text(LEFT - 6, y + 4, f"{value:g}", "faint end")]
        for series, style in lines:
            if points := " ".join(f"{x:.0f},{top + PLOT * (1 - value / high):.1f}" for x, value in self._thin(series)):
                self.parts.append(f'<path d="M{points}" class="{style}"/>')
        self.bottom += PANEL

    def finish(self, title: str) -> str:
        step = int(round_up(self.seconds / 60 / 14, (1, 2, 5, 10)))
        for minute in range(0, int(self.seconds / 60) + 1, step):
            self.parts.append(text(self.x(minute * 60), self.bottom + 10, str(minute) if minute else "0 min", "faint middle"))
        height = self.bottom + 24
        return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" height="{height}" role="img">',
                          f"<title>{escape(title)}</title>", f"<style>{STYLE}</style>", box(0, 0, WIDTH, height, "page"),
                          text(16, 26, title, "head"), *self.parts, "</svg>\n"])

    def _thin(self, series: Series) -> list[tuple[float, float]]:
        columns: dict[float, list[tuple[float, float]]] = {}
        for time, value in zip(series.times, series.values, strict=True):
            columns.setdefault(self.x(time) // COLUMN, []).append((value, self.x(time)))
        return sorted({(x, value) for points in columns.values() for value, x in (min(points), max(points))})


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


def draw(judge: Judge, figures: dict[str, Any]) -> str:
    drawing = Drawing(figures["seconds"], figures["events"])
    drawing.parts += [text(16, 46, summary(figures)), text(16, 72, LEGEND, "faint"),
                      text(16, 90, "Thin lines are the nodes' processes, and the thick line is their mean.", "faint")]
    timeline = judge.timeline
    drawing.status(timeline.verdicts)
    rate = Series()
    slowest = Series()
    for step in range(min(timeline.slowest, default=0), max(timeline.slowest, default=0)):
        rate.add((step + 0.5) * STEP_SECONDS, timeline.acknowledged[step] / STEP_SECONDS)
        if step in timeline.slowest:
            slowest.add((step + 0.5) * STEP_SECONDS, timeline.slowest[step])
    drawing.panel("Acknowledged records per second", "a paced load", rate)
    drawing.panel("Slowest idempotent write of any client, seconds", f"at most {max(timeline.slowest.values(), default=0):.1f}", slowest)
    for name, resource in RESOURCES.items():
        if name in figures["resources"]:
            drawing.panel(resource.title, trend(figures["resources"][name]), judge.resources.means[name], judge.resources.processes[name].values())
    return drawing.finish(f"{figures['build']}: five nodes in three racks for {figures['seconds'] // 60} minutes, seed {figures['seed']}")
