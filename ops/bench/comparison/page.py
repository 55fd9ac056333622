"""The figures of a run as Markdown, and their places in the manual and the README."""
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

from comparison.drawing import picture
from comparison.plot import plot
from comparison.results import FILE, OTHERS, SHARES, UNITS, Comparison, Results, Spread
from comparison.steady import NAMES, SteadyRun, measured_apart

DOCS = Path(__file__).resolve().parent.parent.parent / "docs"
PAGE, PICTURE, PLOT = DOCS / "operate/performance.md", DOCS / "images/comparison.svg", DOCS / "images/steady.svg"
README = DOCS.parent.parent / "README.md"
BEGIN, END = "<!-- Written by ops/bench/compare. -->\n", "<!-- End of what ops/bench/compare writes. -->\n"


def number(value: float) -> str:
    """With three digits, or more before the point."""
    return f"{value:.{0 if value >= 100 else 1 if value >= 10 else 2}f}"


def latency(ms: float) -> str:
    return f"{number(ms)} ms" if ms < 1000 else f"{number(ms / 1000)} s"


def times(ratio: Spread) -> str:
    return f"**{number(ratio.median)} ×** ({number(ratio.low)} to {number(ratio.high)})"


def percent(share: Spread) -> str:
    return f"**{share.median:.0%}** ({share.low:.0%} to {share.high:.0%})".replace("%", " %")


def tables(found: Results) -> str:
    """Leaves out what was not measured."""
    text = ""
    for head, body in [("| Measure | Strandline | Compared with | Ratio |", list(rows(found, OTHERS, times))),
                       ("| Strandline, 1 KiB records | | Compared with | Share |", list(rows(found, SHARES, percent)))]:
        if body:
            text += "\n".join([head, "|---|---|---|---|", *body]) + "\n\n"
    return text


def rows(found: Results, comparisons: list[Comparison], shown: Callable[[Spread], str]) -> Iterator[str]:
    for each in comparisons:
        ours, theirs, ratio = found.ours(each), found.theirs(each), found.ratio(each)
        if ours and theirs and ratio:
            unit = UNITS[each.figure]
            yield f"| {each.title} | {number(ours.median)}{unit} | {each.other}: {number(theirs.median)}{unit} | {shown(ratio)} |"


def duration(run: SteadyRun) -> str:
    return f"{run.seconds / 60:.0f} min" if run.seconds >= 600 else f"{run.seconds:.0f} s"


def shortfall(run: SteadyRun) -> str:
    """How a run missed its rate."""
    if run.failed_requests:
        return f"{number(run.mb_per_s)} MB/s, {run.failed_requests} requests failed"
    return f"up to {number(run.lag_seconds_max)} s behind" if run.reached_rate else f"{number(run.mb_per_s)} MB/s"


def steady_table(runs: list[SteadyRun]) -> str:
    """Empty without runs."""
    lines = ["| Load | System | p50 | p99 | p99.9 | Rate kept | Steal | Measured for |", "|---|---|---|---|---|---|---|---|"]
    for run in runs:
        cells = [f"{run.asked_mb_per_s} MB/s", f"{NAMES[run.system]} {run.version}{' †' if measured_apart(run, runs) else ''}",
                 *map(latency, (run.p50_ms, run.p99_ms, run.p999_ms)),
                 "yes" if run.kept_rate else f"no: {shortfall(run)}",
                 "" if run.withheld is None else f"{100 * run.withheld:.1f} %",
                 duration(run) + (f", stopped at {run.disk_bytes_max / 1e9:.1f} GB on disk" if run.filled_disk else "")]
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines) + "\n\n" if runs else ""


def steady_section(runs: list[SteadyRun]) -> str:
    """Empty without runs."""
    if not runs:
        return ""
    ours = [run for run in runs if run.system == "strandline"]
    machines = " ".join(f"At {run.asked_mb_per_s} MB/s: {run.machine}." for run in ours)
    if len({(run.machine, run.boot_id) for run in ours}) == 1:
        machines = f"{ours[0].machine}."
    setting = (f"{machines} Each row is one run, with the time from when a request was due "
               "to its acknowledgement. Steal is the processor time that the host withheld. "
               "In the plot, a gap is a second without an acknowledgement.")
    if any(measured_apart(run, runs) for run in runs):
        setting += " **† marks a run from another machine than Strandline's, so its figures give no ratio.**"
    return f"### Under a steady load\n\n{textwrap.fill(setting, 110)}\n\n{steady_table(runs)}![The p99 of each second](../images/{PLOT.name})\n\n"


def steady_headline(runs: list[SteadyRun], machine: str) -> Iterator[str]:
    """A sentence for each rate at which Strandline was measured, with the other systems that ran on the same machine.
    `machine` is that of the figures before it."""
    def missed(run: SteadyRun) -> str:
        text = f"{NAMES[run.system]} averaged {number(run.mb_per_s)} MB/s"
        if run.failed_requests:
            return f"{text} with {run.failed_requests} failed requests"
        return f"{text} but fell up to {number(run.lag_seconds_max)} s behind" if run.reached_rate else text

    def rival(run: SteadyRun, ours: SteadyRun) -> str:
        result = f"{NAMES[run.system]}'s p99 is {latency(run.p99_ms)}" if run.kept_rate else missed(run)
        return f"; {result}" + ("" if duration(run) == duration(ours) else f" (stopped after {duration(run)})")

    for ours in (run for run in runs if run.system == "strandline"):
        others = [rival(run, ours) for run in runs
                  if run.asked_mb_per_s == ours.asked_mb_per_s and run is not ours and not measured_apart(run, runs)]
        place = "" if ours.machine == machine else " on another machine"
        # The next sentence continues from this one.
        machine = ours.machine
        result = f"p99 is {latency(ours.p99_ms)} (p99.9: {latency(ours.p999_ms)})" if ours.kept_rate else missed(ours)
        yield f"At a steady {ours.asked_mb_per_s} MB/s for {duration(ours)}{place}, {result}{''.join(others)}."


def headline(found: Results) -> str:
    """The README's figures."""
    def figures(measure: str, figure: str, theirs: str = "kafka") -> tuple[str, str, str]:
        each = next(each for each in OTHERS if (each.measure, each.figure, each.theirs) == (measure, figure, theirs))
        ours, other, ratio = found.ours(each), found.theirs(each), found.ratio(each)
        if not (ours and other and ratio):
            raise SystemExit(f"the README needs {figure} of {measure} for strandline and {theirs}, which this run lacks")
        return number(ours.median), number(other.median), f"{ratio.median:.1f}"

    rate, _, to_kafka = figures("produce-1k", "mb_per_s")
    *_, to_syncing_kafka = figures("produce-1k", "mb_per_s", "kafka-sync")
    *_, with_small_records = figures("produce-100", "mb_per_s")
    p50, their_p50, _ = figures("latency", "p50_ms")
    p99, their_p99, _ = figures("latency", "p99_ms")
    points = [f"{rate} MB/s of 1 KiB records through a Kafka client: {to_syncing_kafka} times as much as Apache Kafka if that "
              f"syncs every write as well, and {to_kafka} times if it does not ({with_small_records} times with records of 100 bytes).",
              f"Acknowledged after {p50} ms (p50) and {p99} ms (p99) at 500 records/s; "
              f"Kafka without syncs: {their_p50} and {their_p99} ms."]
    if all(found.ratio(each) for each in OTHERS if each.theirs == "krabka" and each.measure in ("produce-1k", "produce-100", "latency")):
        *_, large = figures("produce-1k", "mb_per_s", "krabka")
        *_, small = figures("produce-100", "mb_per_s", "krabka")
        (_, their_p50, _), (_, their_p99, _) = figures("latency", "p50_ms", "krabka"), figures("latency", "p99_ms", "krabka")
        points[0] += f" Compared with Krabka, which does not sync: {large} and {small} times."
        points[1] += f" Krabka: {their_p50} and {their_p99} ms."
    points += steady_headline(found.steady, found.machine)
    return "".join(textwrap.fill(point, 116, initial_indent="- ", subsequent_indent="  ") + "\n" for point in points) + "\n"


def replace(page: Path, text: str) -> None:
    """Replaces the part between the marks of a page."""
    before, _, rest = page.read_text().partition(BEGIN)
    _, mark, after = rest.partition(END)
    if not mark:
        raise SystemExit(f"{page} lacks the line {BEGIN.strip()} or {END.strip()}")
    page.write_text(f"{before}{BEGIN}\n{text}{END}{after}")


def write(found: Results) -> None:
    """Writes the pictures, the tables of the manual and the README's figures."""
    PICTURE.write_text(picture(found))
    if found.steady:
        PLOT.write_text(plot(found.steady))
    versions = found.versions
    krabka = f"Krabka {versions['krabka']}, " if "krabka" in versions else ""
    setting = (f"{found.machine}: Strandline {versions['strandline']}, Apache Kafka {versions['kafka']}, {krabka}"
               f"NATS {versions['nats']}, librdkafka {versions['librdkafka']}. Each figure is the median of {len(found.rounds)} rounds, "
               "with the lowest and the highest in parentheses. A ratio above 1 means that Strandline is better. "
               f"`{FILE.relative_to(DOCS.parent.parent)}` has the figures of all rounds.")
    replace(PAGE, f"{textwrap.fill(setting, 110)}\n\n![The ratios as bars](../images/{PICTURE.name})\n\n{tables(found)}{steady_section(found.steady)}")
    replace(README, headline(found))
