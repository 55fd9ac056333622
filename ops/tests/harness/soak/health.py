"""Compares the status with the probe and with what was done to the nodes, and the applications' waits with their limits."""
import math
from collections import Counter

from ..hosts.history import OK, Operation
from .findings import Findings
from .topics import ARCHIVE, EVENTS, JOBS

# For how long the status may contradict the probe. That is time for three attempts that time out.
CONTRADICTION_SECONDS = 20
# The critical alerts that fire if nodes get no processor time for long enough.
TIMED_ALERTS = {f"Strandline{name}" for name in ("ClusterDown", "NoMetadataLeader", "OfflinePartitions", "PartitionsNotServed", "UnderMinIsr")}
# Stands for the partitions of a party that is judged as a whole.
ANY = "any partition"


class Health:
    def __init__(self, findings: Findings) -> None:
        self.findings = findings
        # The time of the last success, by party and partition. It is empty while the load starts and ends.
        self.progress: dict[tuple[str, str], float] = {}
        # The parties that have had a success.
        self.started: set[str] = set()
        # The seconds for which each party may make no progress.
        self.limits: dict[str, int] = {}
        # The start of the last write that was acknowledged, by partition.
        self.written = dict.fromkeys(EVENTS + ARCHIVE + JOBS, 0.0)
        # The attempts of the probe since its last success.
        self.failed_probes: list[Operation] = []
        # The end of its last attempt that failed, and the start of the last that succeeded.
        self.served_since = 0.0
        self.last_served = -math.inf
        # Since when each status has said so.
        self.healthy_since = math.inf
        self.outage_since = math.inf
        self.down_since = math.inf
        self.is_dead_node_reported = False
        # The time of each party's last stall that was reported.
        self.stalled_at: dict[str, float] = {}
        # The findings and alerts that still last, and are not reported again.
        self.lasting: set[str] = set()
        self.firing: set[str] = set()
        self.alerts: Counter[str] = Counter()
        self.statuses: Counter[str] = Counter()
        self.longest_waits: dict[str, float] = {}

    def on_completed(self, operation: Operation) -> None:
        request = operation.request
        match operation.call:
            case "expect":
                self.progress = {(party, partition): operation.end for party, partitions in request["parties"].items() for partition in partitions}
                self.limits |= request.get("limits", {})
            case "down":
                self.down_since = operation.end if request["nodes"] else math.inf
                self.is_dead_node_reported = False
            case "probe" if operation.outcome == OK:
                self.failed_probes.clear()
                self.last_served = operation.start
                self._advance(operation.party, {ANY}, operation.end)
            case "probe":
                self.failed_probes.append(operation)
                self.served_since = operation.end
                if operation.response.get("is_wrong"):
                    self.findings.add("lost-write", f"the probe: {operation.response['why']}")
            case "status":
                self._check_status(operation)
            case "alerts":
                self._check_alerts(request["firing"])
            case "worked" if request["line"].startswith("confirmed"):
                self._advance(request["party"], {ANY}, operation.end)
            case "send":
                acknowledged = {sent["partition"] for sent in operation.sends() if sent["outcome"] == OK}
                self.written |= dict.fromkeys(acknowledged & self.written.keys(), operation.start)
                if acknowledged and operation.party.endswith((".sender", ".produce")):
                    self._advance(operation.party, acknowledged | {ANY}, operation.end)
            case "poll":
                self._advance(operation.party, {record["partition"] for record in operation.records()}, operation.end)
            case "commit" | "end" if operation.outcome == OK and request.get("commit", True):
                self._advance(operation.party, {ANY}, operation.end)
            case "scan" if operation.outcome == OK:
                self._advance(operation.party, {request["topic"]}, operation.end)

    def _advance(self, party: str, partitions: set[str], now: float) -> None:
        if partitions:
            self.started.add(party)
        for partition in partitions:
            if (party, partition) in self.progress:
                self._check_wait(party, partition, now)
                self.longest_waits[party] = max(round(now - self.progress[party, partition], 1), self.longest_waits.get(party, 0))
                self.progress[party, partition] = now

    def _check_status(self, operation: Operation) -> None:
        status = operation.response
        now = operation.start
        verdict = verdict_of(operation)
        self.statuses[verdict] += 1
        self.healthy_since = min(self.healthy_since, operation.end) if verdict == "healthy" else math.inf
        self.outage_since = min(self.outage_since, operation.end) if verdict == "outage" else math.inf
        if verdict == "healthy" and self.down_since < now and not self.is_dead_node_reported:
            self.is_dead_node_reported = True
            self.findings.add("false-healthy", f"the status is healthy, but a node has been down since {self.down_since:.1f} s")
        for party, partition in self.progress:
            self._check_wait(party, partition, now)
        found = self._compare_with_probe(now) if self.progress else {}
        if operation.outcome != OK:
            found["no-status"] = f"a majority runs, but: {status['why']}"
        for kind, evidence in found.items():
            if kind not in self.lasting:
                self.findings.add_timed(kind, evidence)
        self.lasting = set(found)

    def _compare_with_probe(self, now: float) -> dict[str, str]:
        """The evidence, by kind."""
        found = {}
        failed = [attempt for attempt in self.failed_probes if self.healthy_since <= attempt.start and attempt.end <= now]
        # A single attempt may have met a leadership that was moving, or a dead bootstrap address.
        if len(failed) > 1 and failed[-1].end - failed[0].start > CONTRADICTION_SECONDS:
            found["false-healthy"] = f"the status is healthy, but the probe has failed since {failed[0].start:.0f} s, last in {failed[-1].response['why']}"
        if all(sent > self.outage_since + CONTRADICTION_SECONDS for sent in self.written.values()):
            found["false-outage"] = f"the status has shown an outage since {self.outage_since:.0f} s, but all partitions take writes"
        return found

    def _check_wait(self, party: str, partition: str, now: float) -> None:
        """The status plays no part. The probe only tells where to look for the cause."""
        last = self.progress[party, partition]
        is_reported = last < self.stalled_at.get(party, -math.inf)
        if now - last <= self.limits[party] or is_reported:
            return
        self.stalled_at[party] = now
        probe = "fails too" if self.failed_probes else f"has been served since {self.served_since:.0f} s"
        self.findings.add_timed("stall", f"{party} has made no progress in {partition} since {last:.0f} s, "
                                         f"and its limit is {self.limits[party]} s; the probe {probe}")

    def _check_alerts(self, firing: list[dict[str, str]]) -> None:
        """Nobody helps the cluster, so a critical alert is either needless or shows that the cluster needs a person."""
        by_name = {labels["alertname"]: labels for labels in firing}
        for name in sorted(by_name.keys() - self.firing):
            self.alerts[f"{name} ({by_name[name]['severity']})"] += 1
            if by_name[name]["severity"] != "critical":
                continue
            if name in TIMED_ALERTS:
                self.findings.add_timed("critical-alert", str(by_name[name]))
            else:
                self.findings.add("critical-alert", str(by_name[name]))
        self.firing = set(by_name)


def verdict_of(status: Operation) -> str:
    if status.outcome != OK or status.response["leaderless"]:
        return "outage"
    # The list also has the faulty nodes whose work others have taken over.
    if any(node["partitions"] or node["groups"] for node in status.response["unserved"]):
        return "outage"
    return "healthy" if status.response["healthy"] else "degraded"
