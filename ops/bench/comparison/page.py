"""The figures of a run as Markdown, and their places in the manual and the README."""
import statistics
import textwrap
from collections.abc import Mapping, Sequence
from pathlib import Path

from comparison import commits, crowd, readers, sick
from comparison.bench import Aim, Readings
from comparison.commits import CommitsRun
from comparison.crowd import CrowdRun
from comparison.load import FROM_DISK_MAX
from comparison.measures import turns_of
from comparison.pictures import ratios_picture, steady_picture
from comparison.results import COSTS_WITH_KAFKA, FILE, OTHERS, RATIO_SPREAD_MAX, SHARES, UNITS, Comparison, Results, Spread, Verdict, number
from comparison.steady import NAMES, NO_BROKER, ROWS, SteadyRun
from harness import pauses
from harness.pages import replace_part

DOCS = Path(__file__).resolve().parent.parent.parent / "docs"
PAGE, PICTURE, PLOT = DOCS / "operate/performance.md", DOCS / "images/comparison.svg", DOCS / "images/steady.svg"
README = DOCS.parent.parent / "README.md"
# The rows of the README: their titles, by measure, figure and other system. They are shown whoever wins them.
HEADLINE_ROWS = {
    ("produce-1k", "mb_per_s", "kafka"): "Produce, 1 KiB records",
    ("produce-1k", "mb_per_s", "kafka-sync"): "The same, with Kafka syncing each write",
    ("latency", "p50_ms", "kafka"): "Latency at 500 records/s, p50",
    ("consume-memory", "mb_per_s", "kafka"): "Consume fresh records",
    ("bulk-consume", "mb_per_s", "kafka"): "The same, with a client that needs little CPU",
}
# Costs that the manual shows only if Strandline loses them, by measure and figure. A run prints them all.
MINOR_COSTS = {
    ("bulk-produce", "client_s_per_gb"), ("bulk-consume", "client_s_per_gb"), ("produce-100", "client_s_per_gb"),
    ("bulk-consume", "peak_mib"), ("beside-bulk", "longest_ms"), ("beside-bulk", "mb_per_s"),
    ("produce-100", "nodes_s_per_gb"), ("latency", "nodes_ms_per_write"),
}


def latency(ms: float) -> str:
    return f"{number(ms)} ms" if ms < 1000 else f"{number(ms / 1000)} s"


def extremes(spread: Spread) -> str:
    """The lowest and the highest result; a single number if they are printed alike."""
    low, high = number(spread.low), number(spread.high)
    return low if low == high else f"{low} to {high}"


def with_range(spread: Spread, unit: str) -> str:
    """The median, and the extremes unless they are printed alike."""
    median = number(spread.median)
    return f"{median}{unit}" if extremes(spread) == median else f"{median}{unit} ({extremes(spread)})"


def percent(share: Spread) -> str:
    bounds = f" ({share.low:.0%} to {share.high:.0%})" if share.low < share.high else ""
    return f"{share.median:.0%}{bounds}".replace("%", " %")


def paragraph(text: str) -> str:
    """Keeps a number on one line with its percent sign."""
    lines = textwrap.fill(text.replace(" %", "\0%"), 118, break_on_hyphens=False, break_long_words=False)
    return lines.replace("\0", " ") + "\n\n"


def table(head: list[str], rows: list[list[str]]) -> str:
    """Empty without rows. Leaves out empty columns, and the column System if all rows are Strandline's."""
    if not rows:
        return ""
    shown = []
    for column, title in enumerate(head):
        cells = {row[column] for row in rows}
        if cells != {""} and (title, cells) != ("System", {"Strandline"}):
            shown.append(column)
    lines = [f"| {' | '.join(row[column] for column in shown)} |\n" for row in [head, *rows]]
    lines.insert(1, "|---" * len(shown) + "|\n")
    return "".join(lines) + "\n"


def readings_table(readings: Readings, aims: Mapping[tuple[str, str], Aim]) -> str:
    """A column for each system, and one for the ratio of the first system's median to that of each other one."""
    systems = list(dict.fromkeys(system for figures in readings.values() for values in figures.values() for system in values))
    rows = []
    for title, figures in readings.items():
        for figure, values in figures.items():
            spreads = [Spread.of(values[system]) if system in values else None for system in systems]
            first = spreads[0]
            cells = [with_range(spread, "") if spread else "" for spread in spreads]
            ratios = [number(first.median / other.median) if first and other and other.median else "" for other in spreads[1:]]
            aim = aims.get((title, figure))
            rows.append([title, figure, *cells, *ratios, aim_cell(aim, values) if aim else ""])
    names = [NAMES.get(system, system) for system in systems]
    return table(["Measure", "Figure", *names, *(f"{names[0]} / {name}" for name in names[1:]), "Aim"], rows)


def aim_cell(aim: Aim, values: Mapping[str, list[float]]) -> str:
    """Empty if one of the aim's systems was not measured."""
    if "strandline" not in values or (aim.other and aim.other not in values):
        return ""
    limit = aim.limit * statistics.median(values[aim.other]) if aim.other else aim.limit
    judged = values["strandline"] if aim.holds_in_every_round else [statistics.median(values["strandline"])]
    is_met = min(judged) >= limit if aim.sign == "≥" else max(judged) <= limit
    relation = f" × {NAMES[aim.other]}" if aim.other else ""
    return f"{aim.sign} {aim.limit:g}{relation}: {'met' if is_met else 'MISSED'}"


def tables(found: Results) -> str:
    return others_table(found) + shares_table(found) + readers_table(found) + costs_table(found, COSTS_WITH_KAFKA)


def others_table(found: Results) -> str:
    rows = []
    for each in OTHERS:
        ours, theirs = found.ours(each), found.theirs(each)
        verdict = outcome(found, each)
        if ours and theirs and verdict:
            unit = UNITS[each.figure]
            rows.append([each.title, with_range(ours, unit), f"{each.other}: {with_range(theirs, unit)}", verdict])
    return table(["Measure", "Strandline", "Compared with", "Strandline is"], rows)


def shares_table(found: Results) -> str:
    rows = []
    for each in SHARES:
        ours, theirs = found.ours(each), found.theirs(each)
        shares = found.ratios(each)
        if ours and theirs and shares:
            unit = UNITS[each.figure]
            rows.append([each.title, with_range(ours, unit), f"{each.other}: {with_range(theirs, unit)}", percent(Spread.of(shares))])
    return table(["Strandline, 1 KiB records", "Throughput", "Compared with", "Share"], rows)


def readers_table(found: Results) -> str:
    """Empty without that measure."""
    lines = []
    for count in readers.COUNTS:
        for system, name in NAMES.items():
            growth, seconds = (found.spread(f"readers-{count}", system, figure) for figure in ("growth_mib", "seconds"))
            if growth and seconds:
                lines.append(f"| {count} | {name} | {with_range(growth, ' MiB')} | {with_range(seconds, ' s')} |\n")
    head = "| Consumers that catch up | System | Growth of a node's memory | Time until all have caught up |\n|---|---|---|---|\n"
    return f"{head}{''.join(lines)}\n" if lines else ""


def outcome(found: Results, each: Comparison) -> str:
    """The verdict, with the median ratio of a win or a loss. Empty if no round measured both systems."""
    verdict = found.verdict(each)
    ratio = found.ratio(each)
    if ratio and verdict in (Verdict.BETTER, Verdict.WORSE):
        return f"{verdict} ({number(ratio.median)} ×)"
    return verdict or ""


def costs_table(found: Results, comparisons: Sequence[Comparison]) -> str:
    """A column for each system. Empty without those measures."""
    rows = []
    for each in comparisons:
        rounds = found.counted_rounds(each)
        spreads = [found.spread(each.measure, system, each.figure, rounds) for system in NAMES]
        if any(spreads):
            cells = [with_range(spread, UNITS[each.figure]) if spread else "" for spread in spreads]
            rows.append([each.title, *cells, outcome(found, each)])
    return table(["Measure", *NAMES.values(), "Beside Kafka, Strandline is"], rows)


def turn_cells(found: Results, measure: str, system: str, figure: str, scale: float = 1) -> list[str]:
    """A cell for each round, with the figure of each of the system's turns in it."""
    cells = []
    for each in found.all_rounds:
        values = [scale * turn[figure] for turn in turns_of(each, measure, system) if figure in turn]
        cells.append(", ".join(map(number, values)))
    return cells


def rounds_table(found: Results) -> str:
    """Every turn behind the tables of ratios and costs, whether it counts there or not."""
    # The first title of each figure, and the names of its systems.
    titles: dict[tuple[str, str], str] = {}
    systems: dict[tuple[str, str], dict[str, str]] = {}
    for each in OTHERS + SHARES + COSTS_WITH_KAFKA:
        titles.setdefault((each.measure, each.figure), each.title)
        names = systems.setdefault((each.their_measure or each.measure, each.figure), dict(NAMES))
        names.setdefault(each.theirs, each.other)
        systems.setdefault((each.measure, each.figure), dict(NAMES))
    rows = []
    for (measure, figure), names in systems.items():
        title = titles.get((measure, figure), measure.capitalize())
        for system, name in names.items():
            cells = turn_cells(found, measure, system, figure)
            if any(cells):
                rows.append([title, name, UNITS[figure].strip(), *cells])
    compilers = turn_cells(found, "jvm", "kafka", "compiling_share", scale=100)
    if any(compilers):
        rows.append(["Share of the JIT compilers in the CPU time", NAMES["kafka"], "%", *compilers])
    return table(["Measure", "System", "Unit", *map(str.capitalize, round_names(found))], rows)


def round_names(found: Results) -> list[str]:
    """In the order of `all_rounds`."""
    warm = [f"round {index + 1}" for index in range(len(found.rounds))]
    cold = [f"cold round {index + 1}" for index in range(len(found.cold_rounds))]
    return warm + cold


def costs_section(found: Results) -> str:
    """Empty without those measures."""
    shown = [each for each in COSTS_WITH_KAFKA if (each.measure, each.figure) not in MINOR_COSTS or found.verdict(each) == Verdict.WORSE]
    costs = costs_table(found, shown)
    if not costs:
        return ""
    setting = ("This load comes from a [thin client](../internals/benchmarks.md#measure-the-nodes-apart-from-the-client), "
               "which leaves the processors to the brokers. CPU time and peak resident memory are the sums of all nodes.")
    if "librdkafka" in costs:
        setting += " Rows that name librdkafka have that client instead."
    return f"### The nodes apart from the client\n\n{paragraph(setting)}{costs}"


def duration(run: SteadyRun) -> str:
    return f"{run.seconds / 60:.0f} min" if run.seconds >= 600 else f"{run.seconds:.0f} s"


def shortfall(run: SteadyRun) -> str:
    """How a run missed its rate."""
    if run.failed_requests:
        return f"{number(run.mb_per_s)} MB/s, {run.failed_requests} requests failed"
    return f"up to {number(run.lag_seconds_max)} s behind" if run.reached_rate else f"{number(run.mb_per_s)} MB/s"


def origin(found: Results, runs: Sequence[SteadyRun | CommitsRun | CrowdRun | sick.SickRun]) -> str:
    """A sentence on the machine and the versions of a table, as far as they differ from those at the top of the page."""
    is_same_build = runs[0].build == found.build
    stated = {found.versions.get(system) for system in measured_systems(found) if is_same_build}
    parts = [f"on {runs[0].machine}"] if runs[0].machine != found.machine else []
    versions = {f"{ROWS[run.system.removesuffix('-sync')]} {run.version}" for run in runs if run.version and run.version not in stated}
    if versions:
        parts.append(f"with {' and '.join(sorted(versions))}")
    return f" This table was measured {', '.join(parts)}." if parts else ""


def steady_table(runs: list[SteadyRun]) -> str:
    """Empty without runs."""
    rows = []
    for run in runs:
        system = ROWS[run.system] + (", still warming up" if run.is_cold else "")
        rows.append([f"{run.asked_mb_per_s} MB/s", system, *map(latency, (run.p50_ms, run.p99_ms, run.p999_ms)),
                     "yes" if run.kept_rate else f"no: {shortfall(run)}",
                     "" if run.withheld is None else f"{100 * run.withheld:.1f} %",
                     duration(run) + (f", stopped at {run.disk_bytes_max / 1e9:.1f} GB on disk" if run.filled_disk else "")])
    return table(["Load", "System", "p50", "p99", "p99.9", "Rate kept", "Steal", "Measured for"], rows)


def steady_section(found: Results) -> str:
    """Empty without runs."""
    runs = found.steady
    if not runs:
        return ""
    setting = ("`strandline bench load` sends requests of ten records at a fixed rate. "
               "Steal is the share of processor time that the host withheld. Each row is one run.")
    if any(run.system == NO_BROKER for run in runs):
        setting += (" *No broker* is the disk alone: three threads append the same bytes to one log each and sync them, "
                    "without network, protocol, checksums or a client.")
    if not all(all(run.p99_ms_by_second) for run in runs):
        setting += " In the plot, a gap is a second without an acknowledgement."
    return f"## Under a steady load\n\n{paragraph(setting + origin(found, runs))}{steady_table(runs)}![The p99 of each second](../images/{PLOT.name})\n\n"


def commits_table(runs: list[CommitsRun]) -> str:
    """A row for each run. Empty without runs."""
    rows = []
    for run in sorted(runs, key=lambda run: (run.nodes, list(NAMES).index(run.system))):
        rate = f"{run.per_s:,.0f}".replace(",", " ")
        costs = [f"{number(us)} µs" for us in (run.nodes_us, run.busiest_node_us)]
        rows.append([str(run.nodes), NAMES[run.system], rate, latency(run.p50_ms), latency(run.p99_ms), *costs, "; ".join(run.remarks())])
    return table(["Nodes", "System", "Commits a second", "p50", "p99", "CPU time of all nodes", "Of the busiest node", "Remarks"], rows)


def commits_section(found: Results) -> str:
    """Empty without runs."""
    runs = found.commits
    if not runs:
        return ""
    setting = (f"Each of {commits.CLIENTS} groups commits the offsets of 6 partitions with franz-go, and commits again when it has the response. "
               "The CPU times are for one commit. Strandline responds when a majority of its voters has the commit on disk. "
               f"Each row is [one run](../internals/benchmarks.md#commits-and-many-services) of {runs[0].seconds:.0f} s.")
    if any(run.system == "kafka" for run in runs):
        setting += " Kafka does not wait for a sync."
    return f"## Offset commits\n\n{paragraph(setting + origin(found, runs))}{commits_table(runs)}"


def crowd_table(runs: list[CrowdRun]) -> str:
    """A row for each run. Empty without runs."""
    rows = []
    for run in sorted(runs, key=lambda run: (list(crowd.ROWS).index(run.row), list(NAMES).index(run.system))):
        load = crowd.ROWS[run.row]
        latencies = [latency(ms) if ms else "" for ms in (run.p50_ms, run.p99_ms)]
        rows.append([str(load.services or "none"), str(load.rate or "none"), NAMES[run.system], *latencies,
                     f"{run.cores:.3f}", f"{run.resident_mib:.0f} MiB", "; ".join(run.remarks())])
    return table(["Services", "Records a second, in total", "System", "p50", "p99", "Cores", "Memory", "Remarks"], rows)


def crowd_section(found: Results) -> str:
    """Empty without runs."""
    runs = found.crowd
    if not runs:
        return ""
    setting = ("Each service has a topic with 6 partitions, a franz-go client with records of 300 bytes, "
               "and a group that commits at most once a second. Latency runs from sending to receiving. "
               f"Cores and resident memory are the sums of the three nodes, measured for {runs[0].seconds:.0f} s. "
               "Each row is [one run](../internals/benchmarks.md#commits-and-many-services).")
    return f"## With many small services\n\n{paragraph(setting + origin(found, runs))}{crowd_table(runs)}"


def sick_table(runs: list[sick.SickRun], links_to_pauses: bool = False) -> str:
    """Empty without runs. The manual has one table for all pauses after a kill, so there that cell is a link."""
    rows = []
    for run in sorted(runs, key=lambda run: (list(sick.CASES).index(run.case), list(sick.NAMES).index(run.system))):
        p50, p99, longest, commit = ("no response" if ms is None else latency(ms) for ms in (run.p50_ms, run.p99_ms, run.longest_ms, run.commit_p50_ms))
        if links_to_pauses and (run.system, run.case) == ("strandline", "killed"):
            longest = "[see below](#the-pause-after-a-kill)"
        rows.append([sick.CASES[run.case].title, sick.NAMES[run.system], p50, p99, longest, commit])
    return table(["The node is", "System", "p50", "p99", "Longest write", "Commits, p50"], rows)


def sick_section(found: Results) -> str:
    """Empty without runs."""
    runs = found.sick
    if not runs:
        return ""
    setting = ("librdkafka writes 100 records a second to 12 partitions, and commits offsets five times a second. "
               f"The metadata leader is [sick](slow-nodes.md) for {sick.SECONDS} s. The percentiles leave out the first {sick.SETTLED_SECONDS} s of the fault; "
               "the longest write includes them. The disk faults delay only syncs. Strandline's connections pass through the proxies of "
               "`strandline dev --faults`. Each row is one run.")
    if any(run.system.startswith("kafka") for run in runs):
        setting += (" By default, Kafka does not wait for syncs. "
                    f"Its JVMs have run for only {sick.JVM_WARM_SECONDS} s, so its rows show the effect of a fault, and not its best latency.")
    return f"## With one sick node\n\n{paragraph(setting + origin(found, runs))}{sick_table(runs, links_to_pauses=True)}"


def measured_systems(found: Results) -> set[str]:
    return {system for each in found.all_rounds for systems in each.values() for system in systems}


def machine_section(found: Results) -> str:
    titles = {"kafka": "Apache Kafka", "krabka": "Krabka", "nats": "NATS"}
    others = [f"{title} {found.versions[system]}" for system, title in titles.items() if system in measured_systems(found)]
    return (f"## Machine and versions\n\n- Machine: {found.machine}\n- Strandline: {found.versions['strandline']}\n"
            f"- Other brokers: {', '.join(others)}\n- Client of the comparison: librdkafka {found.versions['librdkafka']}\n\n")


def cache_misses(found: Results) -> str:
    """A paragraph on fresh records that came from the disk after all; empty if there were few."""
    sentences = []
    for round_name, each in zip(round_names(found), found.all_rounds, strict=True):
        for system, name in NAMES.items():
            share = each.get("consume-memory", {}).get(system, {}).get("from_disk", 0)
            if share > FROM_DISK_MAX:
                sentences.append(f"In {round_name}, {name} read {100 * share:.0f} % of the fresh records from disk instead of the page cache.")
    return paragraph(" ".join(sentences)) if sentences else ""


def cold_rounds_remark(found: Results) -> str:
    """Sentences that follow the number of rounds; empty if all rounds were warm."""
    if not found.rounds:
        return " **Kafka's JVMs were still warming up in every round, so these results may understate it.**"
    if found.cold_rounds:
        return (f" Kafka's JVMs were still warming up in {len(found.cold_rounds)} of the rounds. "
                "Such a round counts in a comparison with Kafka only where Kafka did well in it.")
    return ""


def comparison_section(found: Results) -> str:
    rounds = "The results are those of one round." if len(found.all_rounds) == 1 else (
        f"Each result is the median of {len(found.all_rounds)} rounds, with the lowest and the highest in parentheses.")
    setting = (f"In a round, three nodes of each system get [the same load](../internals/benchmarks.md#compare-with-other-brokers). {rounds} "
               "Strandline syncs each write to disk before it acknowledges it; [by default, Kafka and NATS do not](#what-an-acknowledgement-means).")
    setting += cold_rounds_remark(found)
    reading = ("A ratio is the median of the rounds' ratios, and favours Strandline above 1. "
               f"Strandline is *{Verdict.WORSE}* if it lost every round, and *{Verdict.BETTER}* only if its whole range beats the other system's. "
               f"Otherwise the two are *{Verdict.EQUAL}*, or *{Verdict.UNCLEAR}* if the ratios differ by a factor of more than {RATIO_SPREAD_MAX}. "
               f"`{FILE.relative_to(DOCS.parent.parent)}` has every turn, and `ops/bench/compare --redraw` prints them.")
    return (f"## Compared with other brokers\n\n{paragraph(setting)}![The ratios as bars](../images/{PICTURE.name})\n\n"
            f"{others_table(found)}{paragraph(reading)}{cache_misses(found)}{shares_table(found)}{readers_table(found)}")


def sections(found: Results) -> str:
    """The generated part of the manual's page."""
    parts = (machine_section, comparison_section, costs_section, commits_section, crowd_section, steady_section, sick_section)
    return "".join(section(found) for section in parts)


def headline(found: Results) -> str:
    """The README's table, with those of HEADLINE_ROWS that this run measured."""
    if not found.has_headline:
        raise SystemExit("the README needs produce-1k for strandline and kafka, which this run lacks")
    lines = [f"| | Strandline | Apache Kafka {found.versions['kafka']} | Strandline is |", "|---|---:|---:|---|"]
    comparisons = {(each.measure, each.figure, each.theirs): each for each in OTHERS + COSTS_WITH_KAFKA}
    for key, title in HEADLINE_ROWS.items():
        each = comparisons[key]
        ours, theirs = found.ours(each), found.theirs(each)
        verdict = outcome(found, each)
        if not (ours and theirs and verdict):
            continue
        unit = UNITS[each.figure]
        lines.append(f"| {title} | {extremes(ours)}{unit} | {extremes(theirs)}{unit} | {verdict} |")
    rounds = f"The lowest and the highest result of {len(found.all_rounds)} rounds" if len(found.all_rounds) > 1 else "One round"
    setting = f"{rounds} on {found.machine}. Strandline syncs each write to disk before it acknowledges it; by default, Kafka does not."
    setting += cold_rounds_remark(found)
    return "\n".join(lines) + f"\n\n{textwrap.fill(setting, 110)}\n\n"


def write(found: Results) -> None:
    """Writes the pictures, the tables of the manual and the README's figures."""
    PICTURE.write_text(ratios_picture(found))
    if found.steady:
        PLOT.write_text(steady_picture(found.steady))
    replace_part(PAGE, "ops/bench/compare", sections(found))
    replace_part(README, "ops/bench/compare", headline(found))
    pauses.write()
