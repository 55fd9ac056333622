"""The figures of a run as Markdown, and their places in the manual and the README."""
import statistics
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

from comparison import crowd, readers, sick
from comparison.crowd import CrowdRun
from comparison.drawing import picture
from comparison.measures import compiling_share
from comparison.plot import plot
from comparison.results import FILE, OTHERS, RATIO_SPREAD_MAX, SHARES, UNITS, Comparison, Results, Spread, Verdict, number
from comparison.steady import NAMES, NO_BROKER, ROWS, SteadyRun

DOCS = Path(__file__).resolve().parent.parent.parent / "docs"
PAGE, PICTURE, PLOT = DOCS / "operate/performance.md", DOCS / "images/comparison.svg", DOCS / "images/steady.svg"
README = DOCS.parent.parent / "README.md"
BEGIN, END = "<!-- Written by ops/bench/compare. -->\n", "<!-- End of what ops/bench/compare writes. -->\n"
# The rows of the README: their titles, by measure, figure and other system. They are shown whoever wins them.
HEADLINE_ROWS = {
    ("produce-1k", "mb_per_s", "kafka"): "Produce, 1 KiB records",
    ("produce-1k", "mb_per_s", "kafka-sync"): "The same, with Kafka syncing each write",
    ("produce-100", "mb_per_s", "kafka"): "Produce, 100 B records",
    ("consume-memory", "mb_per_s", "kafka"): "Consume fresh records",
    ("consume-disk", "mb_per_s", "kafka"): "Consume from disk",
    ("latency", "p50_ms", "kafka"): "Latency at 500 records/s, p50",
    ("latency", "p99_ms", "kafka"): "Latency at 500 records/s, p99",
    ("produce-1k", "cpu_s_per_gb", "kafka"): "CPU time of client and nodes",
}


def latency(ms: float) -> str:
    return f"{number(ms)} ms" if ms < 1000 else f"{number(ms / 1000)} s"


def extremes(spread: Spread) -> str:
    """The lowest and the highest result; a single number if they are printed alike."""
    low, high = number(spread.low), number(spread.high)
    return low if low == high else f"{low} to {high}"


def times(ratio: Spread) -> str:
    return f"**{number(ratio.median)} ×**" + (f" ({number(ratio.low)} to {number(ratio.high)})" if ratio.low < ratio.high else "")


def percent(share: Spread) -> str:
    bounds = f" ({share.low:.0%} to {share.high:.0%})" if share.low < share.high else ""
    return f"**{share.median:.0%}**{bounds}".replace("%", " %")


def tables(found: Results) -> str:
    """Leaves out measures without a ratio."""
    text = ""
    for head, body in [("| Measure | Strandline | Compared with | Ratio |", list(rows(found, OTHERS, times))),
                       ("| Strandline, 1 KiB records | | Compared with | Share |", list(rows(found, SHARES, percent)))]:
        if body:
            text += "\n".join([head, "|---|---|---|---|", *body]) + "\n\n"
    return text + readers_table(found)


def readers_table(found: Results) -> str:
    """Empty without that measure."""
    lines = []
    for count in readers.COUNTS:
        for system, name in NAMES.items():
            growth, seconds = (found.spread(f"readers-{count}", system, figure) for figure in ("growth_mib", "seconds"))
            if growth and seconds:
                lines.append(f"| {count} | {name} | {number(growth.median)} MiB | {number(seconds.median)} s |\n")
    head = "| Consumers that catch up | System | Growth of a node's memory | Time until all have caught up |\n|---|---|---|---|\n"
    return f"{head}{''.join(lines)}\n" if lines else ""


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
        cells = [f"{run.asked_mb_per_s} MB/s", f"{ROWS[run.system]} {run.version}".strip(),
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
    setting = (f"{runs[0].machine}. Each row is one run, with the time from when a request was due "
               "to its acknowledgement. Steal is the processor time that the host withheld. "
               "In the plot, a gap is a second without an acknowledgement.")
    if any(run.system == NO_BROKER for run in runs):
        setting += (" *No broker* is the disk alone: three threads append the same bytes to one log each and sync them, "
                    "without network, protocol, checksums or a client.")
    return f"### Under a steady load\n\n{textwrap.fill(setting, 110)}\n\n{steady_table(runs)}![The p99 of each second](../images/{PLOT.name})\n\n"


def crowd_table(runs: list[CrowdRun]) -> str:
    """Medians of the rounds. Empty without runs."""
    lines = ["| Services | Records a second | System | p50 | p99 | Cores | Memory | Remarks |", "|---|---|---|---|---|---|---|---|"]
    for name, row in crowd.ROWS.items():
        for system, title in NAMES.items():
            if rounds := [run for run in runs if (run.row, run.system) == (name, system)]:
                p50, p99, cores, memory = (statistics.median(getattr(run, figure) for run in rounds)
                                           for figure in ("p50_ms", "p99_ms", "cores", "resident_mib"))
                cells = [str(row.services or "none"), str(row.rate or "none"), f"{title} {rounds[0].version}",
                         *(latency(ms) if ms else "" for ms in (p50, p99)), f"{cores:.3f}", f"{memory:.0f} MiB",
                         "; ".join(remark for run in rounds for remark in run.remarks())]
                lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines) + "\n\n" if runs else ""


def crowd_section(runs: list[CrowdRun]) -> str:
    """Empty without runs."""
    if not runs:
        return ""
    setting = (f"{runs[0].machine}. Each service has a topic of 6 partitions × 3, a franz-go client that writes and reads records of 300 bytes, "
               "and a group that commits at most once a second. Latency counts from sending to receipt. Cores and resident memory are "
               f"those of the three nodes together, measured for {runs[0].seconds:.0f} s. The clients share the machine with them.")
    return f"### With many small services\n\n{textwrap.fill(setting, 110)}\n\n{crowd_table(runs)}"


def sick_table(runs: list[sick.SickRun]) -> str:
    """Empty without runs."""
    lines = ["| The node is | System | p50 | p99 | Longest write | Commits, p50 |", "|---|---|---|---|---|---|"]
    for run in sorted(runs, key=lambda run: (list(sick.CASES).index(run.case), list(sick.NAMES).index(run.system))):
        waits = ("no response" if ms is None else latency(ms) for ms in (run.p50_ms, run.p99_ms, run.longest_ms, run.commit_p50_ms))
        lines.append(f"| {sick.CASES[run.case].title} | {sick.NAMES[run.system]} {run.version} | {' | '.join(waits)} |")
    return "\n".join(lines) + "\n\n" if runs else ""


def sick_section(runs: list[sick.SickRun]) -> str:
    """Empty without runs."""
    if not runs:
        return ""
    setting = (f"{runs[0].machine}. librdkafka writes 100 records a second to 12 partitions × 3, and commits five times a second. The node "
               f"that leads the metadata is [sick](slow-nodes.md) for {sick.SECONDS} s, and percentiles count from second {sick.SETTLED_SECONDS} on. "
               "The faults of disks delay only syncs, for which Kafka by default does not wait. Strandline's connections pass the proxies of "
               "`strandline dev --faults`. Each row is one run of the measure `sick-node`.")
    if any(run.system.startswith("kafka") for run in runs):
        setting += f" Kafka's JVMs have run for only {sick.JVM_WARM_SECONDS} s, so its rows show the effect of a fault, and not its best latency."
    return f"### With one sick node\n\n{textwrap.fill(setting, 110, break_on_hyphens=False)}\n\n{sick_table(runs)}"


def headline(found: Results) -> str:
    """The README's table, with those of HEADLINE_ROWS that this run measured."""
    if not all(found.spread("produce-1k", system, "mb_per_s") for system in ("strandline", "kafka")):
        raise SystemExit("the README needs produce-1k for strandline and kafka, which this run lacks")
    lines = [f"| | Strandline | Apache Kafka {found.versions['kafka']} | Strandline is |", "|---|---:|---:|---|"]
    for each in OTHERS:
        title = HEADLINE_ROWS.get((each.measure, each.figure, each.theirs))
        ours, theirs = found.ours(each), found.theirs(each)
        verdict = found.verdict(each)
        if not (title and ours and theirs and verdict):
            continue
        ratio = found.ratio(each)
        factor = f" ({number(ratio.median)} ×)" if ratio and verdict != Verdict.EQUAL else ""
        unit = UNITS[each.figure]
        lines.append(f"| {title} | {extremes(ours)}{unit} | {extremes(theirs)}{unit} | {verdict}{factor} |")
    rounds = f"The lowest and the highest result of {len(found.rounds)} rounds" if len(found.rounds) > 1 else "One round"
    setting = f"{rounds} on {found.machine}. Strandline syncs each write to disk before it acknowledges it; by default, Kafka does not."
    return "\n".join(lines) + f"\n\n{textwrap.fill(setting, 110)}\n\n"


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
    measured = {system for each in found.rounds for systems in each.values() for system in systems}
    others = "".join(f"{name} {versions[system]}, " for system, name in (("krabka", "Krabka"), ("nats", "NATS")) if system in measured)
    compiling = max(map(compiling_share, found.rounds))
    warm = f"Kafka was warm: its JVMs' compilers took at most {100 * compiling:.0f} % of its processor time in a round. " if compiling else ""
    rounds = "The results are those of one round." if len(found.rounds) == 1 else (
        f"Each result is the median of {len(found.rounds)} rounds. A ratio is taken within each round, so its median may differ from "
        "the ratio of the medians; the lowest and the highest are in parentheses. "
        f"Measures whose ratios differ more than {RATIO_SPREAD_MAX} times are left out.")
    setting = (f"{found.machine}: Strandline {versions['strandline']}, Apache Kafka {versions['kafka']}, {others}"
               f"librdkafka {versions['librdkafka']}. {rounds} {warm}A ratio above 1 means that Strandline is better. "
               f"`{FILE.relative_to(DOCS.parent.parent)}` has the results of all rounds.")
    replace(PAGE, f"{textwrap.fill(setting, 110)}\n\n![The ratios as bars](../images/{PICTURE.name})\n\n{tables(found)}"
                  f"{crowd_section(found.crowd)}{sick_section(found.sick)}{steady_section(found.steady)}")
    replace(README, headline(found))
