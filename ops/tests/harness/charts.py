"""Draws bars, and curves over time, in an SVG file for light and dark pages."""
import itertools
import math
from collections.abc import Iterable, Mapping, Sequence
from html import escape
from typing import NamedTuple

WIDTH = 900
MARGIN = 16
# The edges of everything that has an axis of time.
LEFT, RIGHT = 76, 864
# Where a bar's remark begins, and the edges of the bars.
REMARK_LEFT, BARS_LEFT, BARS_RIGHT = 260, 470, 730
BAR_ROW_HEIGHT = 28
LEGEND_KEY_WIDTH = 110
LETTER_WIDTH = 11
# A curve keeps only its lowest and highest value within this many pixels, so that a day is no larger than an hour.
COLUMN_WIDTH = 4
TIME_STEPS_SECONDS = (1, 2, 5, 10, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21_600, 86_400)
TIME_MARKS_MAX = 16
# For light and for dark pages. The `style` of a bar, a curve or a span is one of these names, and a curve's may add `thin` or `thick`.
COLOURS = {
    "page": ("#ffffff", "#0d1117"),
    "text": ("#1f2328", "#f0f6fc"),
    "faint": ("#59636e", "#9198a1"),
    "grid": ("#d1d9e0", "#3d444d"),
    "shade": ("#59636e29", "#9198a129"),
    "blue": ("#0969da", "#58a6ff"),
    "orange": ("#e16f24", "#f0883e"),
    "green": ("#2da44e", "#2da44e"),
    "yellow": ("#d4a72c", "#d4a72c"),
    "red": ("#e5484d", "#e5484d"),
    "pale-blue": ("#54aeff", "#1f6feb"),
    "pale-orange": ("#fb8f44", "#bd561d"),
    "pale-grey": ("#afb8c1", "#656c76"),
}
STYLE = f"""
  :root {{ {"; ".join(f"--{name}: {light}" for name, (light, _) in COLOURS.items())} }}
  @media (prefers-color-scheme: dark) {{ :root {{ {"; ".join(f"--{name}: {dark}" for name, (_, dark) in COLOURS.items())} }} }}
  text {{ font: 13px system-ui, sans-serif; color: var(--text) }}
  text, rect {{ fill: currentColor }}
  line, path {{ fill: none; stroke: currentColor }}
  path {{ stroke-width: 1.2; stroke-linejoin: round; stroke-linecap: round }}
  .thin {{ stroke-width: 0.7 }} .thick {{ stroke-width: 1.8 }}
  .head {{ font-weight: 600 }} .middle {{ text-anchor: middle }} .end {{ text-anchor: end }}
  {" ".join(f".{name} {{ color: var(--{name}) }}" for name in COLOURS)}
"""


class Axis(NamedTuple):
    low: float
    high: float
    # Labels, by value.
    marks: Mapping[float, str]
    is_logarithmic: bool = False

    def position(self, value: float, begin: float, end: float) -> float:
        """The pixel of a value, if the axis runs from `begin` to `end`. A value beyond the axis is drawn at its edge."""
        value = min(max(value, self.low), self.high)
        scale = math.log if self.is_logarithmic else float
        share = (scale(value) - scale(self.low)) / (scale(self.high) - scale(self.low))
        return begin + share * (end - begin)


class Bar(NamedTuple):
    title: str
    remark: str
    # The median, the lowest and the highest value.
    values: tuple[float, float, float]
    label: str
    # Without a style, only the range is drawn.
    style: str | None


class Curve(NamedTuple):
    # Seconds and values, in the order of time. None leaves a gap.
    points: Iterable[tuple[float, float | None]]
    style: str


class Span(NamedTuple):
    """A period, in seconds."""
    start: float
    end: float
    style: str


def axis_from_zero(highest: float) -> Axis:
    """Ends at a round number."""
    power = 10 ** math.floor(math.log10(max(highest, 1)))
    high = next(factor * power for factor in (1, 1.5, 2, 3, 4, 5, 6, 8, 10) if factor * power >= highest)
    return Axis(0, high, {0: "0", high: f"{high:g}"})


def time_axis(seconds: float) -> Axis:
    step = next((step for step in TIME_STEPS_SECONDS if seconds <= TIME_MARKS_MAX * step), TIME_STEPS_SECONDS[-1])
    unit_seconds, unit = (1, "s") if step < 60 else (60, "min") if step < 3600 else (3600, "h")
    return Axis(0, max(seconds, 1), {second: f"{second // unit_seconds} {unit}" for second in range(0, int(seconds) + 1, step)})


class Picture:
    """Each method draws below the previous one. Curves and spans share an axis of time, which is `seconds` long."""

    def __init__(self, title: str, seconds: float = 0) -> None:
        self._title = title
        self._time = time_axis(seconds)
        self._parts: list[str] = []
        self._bottom: float = 4

    def caption(self, words: str, style: str = "") -> None:
        self._bottom += 20
        self._text(MARGIN, self._bottom, words, style)

    def legend(self, styles: Mapping[str, str]) -> None:
        """Explains the styles, which are given by their meanings. It stands at the right end of the last caption."""
        x = RIGHT - len(styles) * LEGEND_KEY_WIDTH
        for meaning, style in styles.items():
            self._box(x, self._bottom - 9, 10, 10, style)
            self._text(x + 14, self._bottom, meaning)
            x += LEGEND_KEY_WIDTH

    def bars(self, axis: Axis, origin: float, bars: Sequence[Bar]) -> None:
        """Each bar runs from `origin` to its median, and a line spans its range."""
        top = self._bottom + 28
        self._bottom = top + len(bars) * BAR_ROW_HEIGHT + 8
        for value, label in axis.marks.items():
            x = axis.position(value, BARS_LEFT, BARS_RIGHT)
            self._line(x, top - 4, x, self._bottom - 6, "grid")
            self._text(x, top - 10, label, "faint middle")
        start = axis.position(origin, BARS_LEFT, BARS_RIGHT)
        for number, bar in enumerate(bars):
            y = top + (number + 0.5) * BAR_ROW_HEIGHT
            median, low, high = (axis.position(value, BARS_LEFT, BARS_RIGHT) for value in bar.values)
            self._text(MARGIN, y + 4, bar.title)
            self._text(REMARK_LEFT, y + 4, bar.remark, "faint")
            if bar.style:
                self._box(min(start, median), y - 9, abs(median - start), 18, bar.style)
            self._line(low, y, high, y, "text thick")
            self._text(BARS_RIGHT + 20, y + 4, bar.label)

    def letters(self, letters: Iterable[tuple[float, str]]) -> None:
        """Draws each letter at its second, unless it would touch the one before."""
        self._bottom += 28
        free = 0.0
        for second, letter in letters:
            if self._x(second) >= free:
                self._text(self._x(second), self._bottom, letter, "head middle")
                free = self._x(second) + LETTER_WIDTH

    def strip(self, title: str, spans: Iterable[Span]) -> None:
        """A later span covers an earlier one."""
        self._spans(spans, self._bottom + 7, 12)
        self._text(LEFT - 8, self._bottom + 17, title, "faint end")
        self._bottom += 27

    def curves(self, axis: Axis, height: float, curves: Iterable[Curve], background: Iterable[Span] = (), remark: str = "") -> None:
        """A later curve covers an earlier one. The `remark` stands at the right end of the last caption."""
        if remark:
            self._text(RIGHT, self._bottom, remark, "faint end")
        top = self._bottom + 12
        bottom = top + height
        self._spans(background, top, height)
        for value, label in axis.marks.items():
            y = axis.position(value, bottom, top)
            self._line(LEFT, y, RIGHT, y, "grid")
            self._text(LEFT - 8, y + 4, label, "faint end")
        for curve in curves:
            steps = []
            for is_gap, points in itertools.groupby(curve.points, lambda point: point[1] is None):
                if not is_gap:
                    pixels = [(self._x(second), axis.position(value or 0, bottom, top)) for second, value in points]
                    # The step of length zero makes a point between two gaps visible.
                    steps.append("M" + " ".join(f"{x:.1f},{y:.1f}" for x, y in thinned(pixels)) + "h0")
            self._parts.append(f'<path d="{"".join(steps)}" class="{curve.style}"/>')
        self._bottom = bottom + 6

    def time_marks(self) -> None:
        for second, label in self._time.marks.items():
            self._line(self._x(second), self._bottom - 6, self._x(second), self._bottom - 2, "grid")
            self._text(self._x(second), self._bottom + 13, label, "faint middle")
        self._bottom += 26

    def svg(self) -> str:
        height = round(self._bottom + 4)
        return "\n".join([
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" height="{height}" role="img">',
            f"<title>{escape(self._title)}</title>",
            f"<style>{STYLE}</style>",
            f'<rect class="page" width="{WIDTH}" height="{height}" rx="6"/>',
            *self._parts,
            "</svg>\n",
        ])

    def _x(self, second: float) -> float:
        return self._time.position(second, LEFT, RIGHT)

    def _spans(self, spans: Iterable[Span], y: float, height: float) -> None:
        for span in spans:
            self._box(self._x(span.start), y, self._x(span.end) - self._x(span.start), height, span.style)

    def _text(self, x: float, y: float, words: str, style: str = "") -> None:
        self._parts.append(f'<text x="{x:.1f}" y="{y:.1f}" class="{style}">{escape(words)}</text>')

    def _line(self, x1: float, y1: float, x2: float, y2: float, style: str) -> None:
        self._parts.append(f'<line x1="{x1:.1f}" y1="{y1:.1f}" x2="{x2:.1f}" y2="{y2:.1f}" class="{style}"/>')

    def _box(self, x: float, y: float, width: float, height: float, style: str) -> None:
        self._parts.append(f'<rect x="{x:.1f}" y="{y:.1f}" width="{max(width, 1):.1f}" height="{height}" class="{style}"/>')


def thinned(pixels: Iterable[tuple[float, float]]) -> list[tuple[float, float]]:
    """The highest and the lowest point of each column, from left to right."""
    kept = []
    for _, column in itertools.groupby(pixels, lambda pixel: pixel[0] // COLUMN_WIDTH):
        by_height = sorted(column, key=lambda pixel: pixel[1])
        kept += sorted({by_height[0], by_height[-1]})
    return kept
