"""The parts that all scripts share: the program under test, the seed, and lines of progress."""
import argparse
import os
import random
import signal
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
BEGAN = time.monotonic()
ENDINGS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

# Makes the order of faults and the generated data the same in each run.
if "TEST_SEED" in os.environ:
    random.seed(int(os.environ["TEST_SEED"]))


def program(path: str) -> Path:
    """The type of an argument that names a program. No script builds the program that it tests."""
    if not (Path(path).is_file() and os.access(path, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{path} is not a program; build it first")
    return Path(path).absolute()


def argument_parser(description: str | None, epilog: str | None = None) -> argparse.ArgumentParser:
    """A parser whose first argument, `binary`, is the program under test."""
    parser = argparse.ArgumentParser(description=description, epilog=epilog, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=program, metavar="PROGRAM", help="the `strandline` to test")
    return parser


def environment() -> dict[str, str]:
    """The caller's variables without Strandline's: they may name another cluster, and a node refuses unknown ones."""
    return {name: value for name, value in os.environ.items() if not name.startswith("STRANDLINE_")}


def interrupt_on_signals() -> None:
    """The first signal that ends a script raises KeyboardInterrupt. Later ones are ignored, so that they cannot cut the teardown short."""
    def interrupt(*_: object) -> None:
        for ending in ENDINGS:
            signal.signal(ending, signal.SIG_IGN)
        raise KeyboardInterrupt

    for ending in ENDINGS:
        signal.signal(ending, interrupt)


def say(text: str) -> None:
    # One write, so that the lines of threads do not mix.
    print(f"{time.monotonic() - BEGAN:6.1f} s  {text}\n", end="", flush=True)
