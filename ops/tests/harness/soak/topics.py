"""The topics. Their times are short, so that retention, compaction and uploads work all the time."""
from ..cluster import Cluster
from ..hosts.workload import COPIES, EVENTS

# Tiered, compacted, and a queue.
ARCHIVE, STATE, JOBS = ([f"{topic}-{number}" for number in range(3)] for topic in ("archive", "state", "jobs"))
DEAD_LETTERS = "dlq.jobs"
# For the transactions of the probe, which no application holds up.
PROBES = [f"probes-{number}" for number in range(3)]
# The partitions that keep each record until retention deletes it.
STREAMS = EVENTS + COPIES + ARCHIVE + JOBS
RETENTION_SECONDS = 300
SETTINGS = {
    "archive": ["remote.storage.enable=true", "local.retention.ms=30000"],
    "state": ["cleanup.policy=compact", "delete.retention.ms=120000"],
}


def topic_of(partition: str) -> str:
    return partition.rsplit("-", 1)[0]


def create(cluster: Cluster) -> None:
    common = ["--config=segment.ms=30000", f"--config=retention.ms={RETENTION_SECONDS * 1000}"]
    for partitions in (EVENTS, COPIES, ARCHIVE, STATE, JOBS, PROBES):
        topic = topic_of(partitions[0])
        own = [f"--config={setting}" for setting in SETTINGS.get(topic, [])]
        cluster.cli("topic", "create", topic, f"--partitions={len(partitions)}", *common, *own)
    cluster.cli("queue", "create", "jobs", "jobs")
    cluster.cli("topic", "alter", DEAD_LETTERS, *common)
