"""Draws the p99 of each second of the steady load in an SVG file, with one panel for each rate."""
import math

from comparison.drawing import STYLE, WIDTH, document, line, text
from comparison.steady import ROWS, SteadyRun

# The edges of a panel's plot, and the height of a whole panel.
LEFT, RIGHT, TOP, BOTTOM, PANEL = 76, WIDTH - 36, 44, 264, 296
LEGEND_WIDTH = 110
LINES = """
  :root { --strandline: #0969da; --kafka: #e16f24; --krabka: #6e7781 }
  @media (prefers-color-scheme: dark) { :root { --strandline: #58a6ff; --kafka: #f0883e; --krabka: #9198a1 } }
  .end { text-anchor: end } .key { stroke-width: 3 }
  path { fill: none; stroke-width: 1.2; stroke-linejoin: round; stroke-linecap: round }
  .strandline { stroke: var(--strandline) } .kafka { stroke: var(--kafka) } .krabka { stroke: var(--krabka) }
  .no-broker { stroke: #2da44e }
"""


class Panel:
    """A plot of `seconds` from left to right, and of 10 ** `low` to 10 ** `high` milliseconds upwards."""

    def __init__(self, top: float, seconds: int, low: int, high: int) -> None:
        self.top, self.seconds, self.low, self.high = top, seconds, low, high

    def x(self, second: float) -> float:
        return LEFT + second / self.seconds * (RIGHT - LEFT)

    def y(self, milliseconds: float) -> float:
        return self.top + BOTTOM - (math.log10(milliseconds) - self.low) / (self.high - self.low) * (BOTTOM - TOP)

    def grid(self) -> list[str]:
        parts = []
        for power in range(self.low, self.high + 1):
            y, label = self.y(10 ** power), f"{10 ** power:g} ms" if power < 3 else f"{10 ** (power - 3)} s"
            parts += [line(LEFT, y, RIGHT, y, "grid"), text(LEFT - 8, y + 4, label, "faint end")]
        step = next((step for step in (1, 2, 5, 10, 30, 60, 120, 300, 600) if self.seconds <= 16 * step), 3600)
        for second in range(0, self.seconds + 1, step):
            x, label = self.x(second), f"{second} s" if step < 60 else f"{second // 60} min"
            parts += [line(x, self.top + BOTTOM, x, self.top + BOTTOM + 4, "grid"), text(x, self.top + BOTTOM + 19, label, "faint middle")]
        return parts

    def curve(self, run: SteadyRun) -> str:
        """A second without an acknowledgement leaves a gap."""
        steps, is_joined = [], False
        for second, p99 in enumerate(run.p99_ms_by_second, 1):
            if p99:
                point = f"{self.x(second):.1f} {self.y(p99):.1f}"
                # The step of length zero makes a point between two gaps visible.
                steps.append(f"L{point}" if is_joined else f"M{point}h0")
            is_joined = bool(p99)
        return f'<path class="{run.system}" d="{"".join(steps)}"/>'

    def legend(self, runs: list[SteadyRun]) -> list[str]:
        parts = []
        for place, run in enumerate(runs):
            x, y = RIGHT - (len(runs) - place) * LEGEND_WIDTH, self.top + 20
            parts += [line(x, y, x + 20, y, f"key {run.system}"), text(x + 26, y + 4, ROWS[run.system])]
        return parts


def plot(runs: list[SteadyRun]) -> str:
    """All panels have the same scales."""
    powers = [math.log10(p99) for run in runs for p99 in run.p99_ms_by_second if p99] or [0]
    low = math.floor(min(powers))
    high = max(math.ceil(max(powers)), low + 1)
    seconds = max([1] + [len(run.p99_ms_by_second) for run in runs])
    rates = sorted({run.asked_mb_per_s for run in runs})
    parts = []
    for place, rate in enumerate(rates):
        panel, shown = Panel(place * PANEL, seconds, low, high), [run for run in runs if run.asked_mb_per_s == rate]
        parts += [text(16, panel.top + 24, f"p99 of each second at {rate} MB/s", "head"), *panel.grid(), *panel.legend(shown)]
        parts += [panel.curve(run) for run in reversed(shown)]
    return document("The p99 of acknowledgements in each second of a steady load", len(rates) * PANEL + 4, parts, STYLE + LINES)
