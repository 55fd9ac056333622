"""Runs the parts of a script, each on a new cluster."""
import argparse
import contextlib
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from .check import require
from .clients import Ecosystem
from .cluster import Cluster
from .driver import NotAvailable
from .exactly_once.bed import Bed
from .ports import free_ports
from .script import argument_parser, say


class Part(NamedTuple):
    work: Callable[[Bed], str]
    needs: list[Ecosystem]
    about: str
    # For the nodes.
    flags: tuple[str, ...] = ()


def arguments(about: str | None, parts: dict[str, Part], minutes: float, records: int) -> argparse.Namespace:
    parser = argument_parser(about, epilog="parts:\n" + "\n".join(f"  {name:16}{part.about}" for name, part in parts.items()))
    parser.add_argument("--parts", metavar="A,B,C", help="only these; see below")
    parser.add_argument("--minutes", type=float, default=minutes, help="least duration of the faults; with 0, each kind happens once (%(default)s)")
    parser.add_argument("--records", type=int, default=records, help="records of franz-go's test (%(default)s)")
    parser.add_argument("--librdkafka", type=lambda path: Path(path).resolve(), metavar="DIRECTORY",
                        help="librdkafka's sources with a finished tests/test-runner")
    parser.add_argument("--port", type=int, default=free_ports(400), help="first of 400 ports for nodes and other servers (free ones)")
    parser.add_argument("--keep", action="store_true", help="keep the temporary directory: logs and data")
    chosen = parser.parse_args()
    chosen.parts = chosen.parts.split(",") if chosen.parts else [name for name in parts if name != "librdkafka" or chosen.librdkafka]
    if unknown := set(chosen.parts) - set(parts):
        parser.error(f"no such part: {', '.join(sorted(unknown))}")
    if chosen.librdkafka and not (chosen.librdkafka / "tests/test-runner").exists():
        parser.error(f"{chosen.librdkafka} has no tests/test-runner")
    return chosen


def run(part: Part, chosen: argparse.Namespace, directory: Path) -> str:
    with open(directory / "install.txt", "w") as log:
        for ecosystem in part.needs:
            ecosystem.install(log)
    with Cluster(chosen.binary, directory / "cluster", chosen.port, part.flags) as cluster, contextlib.ExitStack() as stack:
        note = part.work(Bed(cluster, directory, stack, say, chosen.minutes, chosen.records, chosen.librdkafka))
    for file in directory.glob("*/data/node-*/log.txt"):
        require("panicked at" not in file.read_text(errors="replace"), f"a node has panicked; see {file}")
    return note


def main(script: str, about: str | None, parts: dict[str, Part], minutes: float, records: int) -> int:
    """`minutes` and `records` are the defaults of these flags."""
    chosen = arguments(about, parts, minutes, records)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    counts = {"ok  ": 0, "FAIL": 0, "n/a ": 0}
    for name in chosen.parts:
        directory = Path(tempfile.mkdtemp(prefix=f"strandline-{script}-{name}-"))
        say(f"{name}: in {directory}")
        began = time.monotonic()
        try:
            kind, note = "ok  ", run(parts[name], chosen, directory)
        except NotAvailable as why:
            kind, note = "n/a ", str(why)
        except Exception as error:
            kind, note = "FAIL", str(error) or type(error).__name__
            (directory / "failure.txt").write_text(traceback.format_exc())
        counts[kind] += 1
        say(f"{kind} {name} ({time.monotonic() - began:.0f} s): {note}")
        if kind != "FAIL" and not chosen.keep:
            shutil.rmtree(directory)
    print("{}: {} passed, {} failed, {} skipped".format(script, *counts.values()))
    return 1 if counts["FAIL"] or counts["n/a "] else 0
