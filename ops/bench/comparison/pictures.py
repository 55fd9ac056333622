"""The manual's pictures of a run: the ratios as bars, and the p99 of each second of the steady load."""
import math

from comparison.results import OTHERS, SHARES, Comparison, Results, Spread, Verdict, number
from comparison.steady import NO_BROKER, ROWS, SteadyRun
from harness.charts import Axis, Bar, Curve, Picture

# A bar would suggest a result where the rounds disagree too much, so such a row shows only their range.
BAR_STYLES = {Verdict.BETTER: "pale-blue", Verdict.WORSE: "pale-orange", Verdict.EQUAL: "pale-grey", Verdict.AHEAD_OF_COLD: "pale-grey",
              Verdict.UNCLEAR: None}
CURVE_STYLES = {"strandline": "blue", "kafka": "orange", "krabka": "faint", NO_BROKER: "green"}
RATIO_MARKS = [0.25, 0.5, 1, 2, 4, 8, 16, 32, 64, 128, 256]


def bar(each: Comparison, values: Spread, label: str, style: str | None) -> Bar:
    return Bar(each.title.replace("`", ""), each.other.replace("`", ""), values, label, style)


def ratio_axis(ratios: list[Spread]) -> Axis:
    lowest = min([ratio.low for ratio in ratios] + [1])
    highest = max([ratio.high for ratio in ratios] + [2])
    low = max((mark for mark in RATIO_MARKS if mark <= lowest), default=RATIO_MARKS[0])
    high = min((mark for mark in RATIO_MARKS if mark >= highest), default=RATIO_MARKS[-1])
    return Axis(low, high, {mark: f"{mark:g} ×" for mark in RATIO_MARKS if low <= mark <= high}, is_logarithmic=True)


def ratios_picture(found: Results) -> str:
    ratios = {each: Spread.of(values) for each in OTHERS if (values := found.ratios(each))}
    rivals = "Apache Kafka, Krabka" if any(each.theirs == "krabka" for each in ratios) else "Apache Kafka"
    picture = Picture(f"Strandline compared with {rivals}, NATS JetStream and the machine")

    bars = []
    for each, ratio in ratios.items():
        verdict = found.verdict(each)
        assert verdict
        label = f"{verdict}, {number(ratio.median)} ×" if verdict in (Verdict.BETTER, Verdict.WORSE) else verdict
        bars.append(bar(each, ratio, label, BAR_STYLES[verdict]))
    picture.caption("Strandline against other brokers (right of 1 × is better; a line spans the rounds)", "head")
    picture.bars(ratio_axis(list(ratios.values())), 1, bars)

    shares = {each: share for each in SHARES if (share := found.ratio(each))}
    bars = [bar(each, share, f"{share.median * 100:.0f} % ({share.low * 100:.0f} to {share.high * 100:.0f})", "pale-blue")
            for each, share in shares.items()]
    highest = max([1.0] + [share.high for share in shares.values()])
    picture.caption("Strandline's throughput in the first case, as a share of the second", "head")
    picture.bars(Axis(0, highest, {quarter / 4: f"{quarter * 25} %" for quarter in range(5)}), 0, bars)
    return picture.svg()


def latency_axis(runs: list[SteadyRun]) -> Axis:
    """In milliseconds, between two powers of ten."""
    powers = [math.log10(p99) for run in runs for p99 in run.p99_ms_by_second if p99] or [0]
    low = math.floor(min(powers))
    high = max(math.ceil(max(powers)), low + 1)
    marks = {10 ** power: f"{10 ** power:g} ms" if power < 3 else f"{10 ** (power - 3)} s" for power in range(low, high + 1)}
    return Axis(10 ** low, 10 ** high, marks, is_logarithmic=True)


def steady_picture(runs: list[SteadyRun]) -> str:
    """A panel for each rate, all with the same axes."""
    picture = Picture("The p99 of acknowledgements in each second of a steady load", max(len(run.p99_ms_by_second) for run in runs))
    for rate in sorted({run.asked_mb_per_s for run in runs}):
        shown = [run for run in runs if run.asked_mb_per_s == rate]
        picture.caption(f"p99 of each second at {rate} MB/s", "head")
        picture.legend({ROWS[run.system]: CURVE_STYLES[run.system] for run in shown})
        picture.curves(latency_axis(runs), 220, [Curve(enumerate(run.p99_ms_by_second, 1), CURVE_STYLES[run.system]) for run in reversed(shown)])
        picture.time_marks()
    return picture.svg()
