"""Tells whether JVMs are warm, by the share of their processor time that their compilers take."""
import time
from collections.abc import Callable, Sequence

from comparison.process import Usage, compiler_seconds

# A warm-up ends at this share.
WARM_SHARE = 0.05
# Figures with a higher share are not held against Kafka. It is above WARM_SHARE, because new topics make a warm JVM compile a little again.
COLD_SHARE = 0.1
WARM_UP_SECONDS_MAX = 600


class Compilers:
    """Watches some processes from now on."""

    def __init__(self, pids: Sequence[int]) -> None:
        self.pids, self.compiled, self.usage = pids, compiler_seconds(pids), Usage.of(pids)

    def share(self) -> float:
        """0 for programs without a JVM."""
        used = Usage.of(self.pids).since(self.usage).cpu_seconds
        return (compiler_seconds(self.pids) - self.compiled) / used if used else 0


def warm_up(pids: Sequence[int], work: Callable[[], object], seconds_max: float, say: Callable[[str], None]) -> None:
    """Repeats `work` until the JVMs are warm, or the time is over."""
    until = time.monotonic() + seconds_max
    while time.monotonic() < until:
        compilers = Compilers(pids)
        work()
        share = compilers.share()
        say(f"warm-up: the JVMs compile with {share:.0%} of their processor time")
        if share <= WARM_SHARE:
            return
