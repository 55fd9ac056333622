"""Draws the ratios of a run as bars in an SVG file, for light and dark pages."""
import math
from html import escape

from comparison.results import OTHERS, SHARES, Comparison, Results, Spread, Verdict, number

WIDTH, ROW, TOP = 900, 28, 52
# Where the names of the other systems, the bars and the numbers begin.
OTHER, LEFT, RIGHT = 260, 470, 730
# A bar would suggest a result where the rounds disagree too much, so such a row shows only their range.
BAR_STYLES = {Verdict.BETTER: "bar", Verdict.WORSE: "worse", Verdict.EQUAL: "equal", Verdict.AHEAD_OF_COLD: "equal", Verdict.UNCLEAR: "hidden"}
STYLE = """
  :root { --page: #ffffff; --text: #1f2328; --faint: #59636e; --line: #d1d9e0; --bar: #54aeff; --worse: #fb8f44; --equal: #afb8c1 }
  @media (prefers-color-scheme: dark) {
    :root { --page: #0d1117; --text: #f0f6fc; --faint: #9198a1; --line: #3d444d; --bar: #1f6feb; --worse: #bd561d; --equal: #656c76 }
  }
  text { font: 13px system-ui, sans-serif; fill: var(--text) }
  .head { font-weight: 600 } .faint { fill: var(--faint) } .middle { text-anchor: middle }
  .page { fill: var(--page) } .bar { fill: var(--bar) } .worse { fill: var(--worse) } .equal { fill: var(--equal) } .hidden { fill: none }
  .grid { stroke: var(--line) } .spread { stroke: var(--text); stroke-width: 1.5 }
"""


def text(x: float, y: float, words: str, style: str = "") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" class="{style}">{escape(words)}</text>'


def line(x1: float, y1: float, x2: float, y2: float, style: str) -> str:
    return f'<line x1="{x1:.1f}" y1="{y1:.1f}" x2="{x2:.1f}" y2="{y2:.1f}" class="{style}"/>'


class Chart:
    """Rows of bars below a heading, on a scale from `low` to `high`."""

    def __init__(self, top: float, heading: str, low: float, high: float, is_logarithmic: bool) -> None:
        self.top, self.low, self.high, self.is_logarithmic = top, low, high, is_logarithmic
        self.parts = [text(16, top + 20, heading, "head")]
        self.bottom = top + TOP

    def x(self, value: float) -> float:
        low, high, value = self.low, self.high, min(max(value, self.low), self.high)
        if self.is_logarithmic:
            low, high, value = math.log(low), math.log(high), math.log(value)
        return LEFT + (value - low) / (high - low) * (RIGHT - LEFT)

    def row(self, each: Comparison, value: Spread, zero: float, label: str, style: str = "bar") -> None:
        middle, begin, end = self.bottom + ROW / 2, *sorted((self.x(zero), self.x(value.median)))
        self.parts += [
            text(16, middle + 4, each.title.replace("`", "")),
            text(OTHER, middle + 4, each.other.replace("`", ""), "faint"),
            f'<rect x="{begin:.1f}" y="{middle - 9:.1f}" width="{max(end - begin, 1):.1f}" height="18" rx="2" class="{style}"/>',
            line(self.x(value.low), middle, self.x(value.high), middle, "spread"),
            text(RIGHT + 20, middle + 4, label),
        ]
        self.bottom += ROW

    def finished(self, marks: dict[float, str]) -> list[str]:
        """With a line and a word for each mark of the scale, behind the bars."""
        grid = []
        for value, word in marks.items():
            grid.append(line(self.x(value), self.top + TOP - 4, self.x(value), self.bottom + 2, "grid"))
            grid.append(text(self.x(value), self.top + TOP - 10, word, "faint middle"))
        return grid + self.parts


def picture(found: Results) -> str:
    ratios = [(each, Spread.of(values)) for each in OTHERS if (values := found.ratios(each))]
    shares = [(each, ratio) for each in SHARES if (ratio := found.ratio(each))]
    marks = [0.25, 0.5, 1, 2, 4, 8, 16, 32, 64, 128, 256]
    lowest = min([ratio.low for _, ratio in ratios] + [1])
    highest = max([ratio.high for _, ratio in ratios] + [2])
    low = max([mark for mark in marks if mark <= lowest] or marks[:1])
    high = min([mark for mark in marks if mark >= highest] or marks[-1:])
    others = Chart(0, "Strandline against other brokers (right of 1 × is better; a line spans the rounds)", low, high, is_logarithmic=True)
    for each, ratio in ratios:
        verdict = found.verdict(each)
        assert verdict
        label = f"{verdict}, {number(ratio.median)} ×" if verdict in (Verdict.BETTER, Verdict.WORSE) else verdict
        others.row(each, ratio, 1, label, BAR_STYLES[verdict])
    own = Chart(others.bottom + 12, "Strandline's throughput in the first case, as a share of the second", 0,
                max([1.0] + [share.high for _, share in shares]), is_logarithmic=False)
    for each, share in shares:
        own.row(each, share, 0, f"{share.median * 100:.0f} % ({share.low * 100:.0f} to {share.high * 100:.0f})")
    parts = others.finished({mark: f"{mark:g} ×" for mark in marks if low <= mark <= high})
    parts += own.finished({share / 4: f"{share * 25} %" for share in range(5)})
    rivals = "Apache Kafka, Krabka" if any(each.theirs == "krabka" for each, _ in ratios) else "Apache Kafka"
    return document(f"Strandline compared with {rivals}, NATS JetStream and the machine", own.bottom + 14, parts)


def document(title: str, height: float, parts: list[str], style: str = STYLE) -> str:
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height:.0f}" width="{WIDTH}" height="{height:.0f}" role="img">',
        f"<title>{escape(title)}</title>",
        f"<style>{style}</style>", f'<rect class="page" width="{WIDTH}" height="{height:.0f}" rx="6"/>', *parts, "</svg>", "",
    ])
