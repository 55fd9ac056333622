"""The faults that the checks have found."""
from collections import Counter, defaultdict
from collections.abc import Callable

# Of each kind. One fault can concern thousands of records.
EVIDENCE_MAX = 20


class Findings:
    def __init__(self, announce: Callable[[str], None]) -> None:
        self.announce = announce
        self.counts: Counter[str] = Counter()
        self.evidence: dict[str, list[str]] = defaultdict(list)
        # With `TEST_SPEED=reported` it is false, and the evidence of slowness is only listed.
        self.is_speed_judged = True
        self.unjudged: list[str] = []
        # The time of the history, in seconds.
        self.now = 0.0

    def add(self, kind: str, evidence: str) -> None:
        self.counts[kind] += 1
        if self.counts[kind] <= EVIDENCE_MAX:
            self.evidence[kind].append(f"at {self.now:.0f} s: {evidence}")
            self.announce(f"FINDING {kind} {self.evidence[kind][-1]}")

    def add_timed(self, kind: str, evidence: str) -> None:
        """Adds a finding that a busy machine can cause by itself."""
        if self.is_speed_judged:
            self.add(kind, evidence)
        elif len(self.unjudged) < EVIDENCE_MAX:
            self.unjudged.append(f"{kind} at {self.now:.0f} s: {evidence}")
            self.announce(f"not judged: {self.unjudged[-1]}")
