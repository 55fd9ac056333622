"""Kafka's own tools print the same for both clusters, and users keep their passwords."""
import re
import subprocess

from .. import check
from ..cluster import wait
from ..kafka import Kafka, install
from .site import LIBRDKAFKA, Site, produce

# Its tools speak to all the other versions.
TOOLS_VERSION = "3.9.1"


def dump_users(site: Site) -> str:
    """The dump that the manual asks for."""
    old = site.old
    if old.zookeeper:
        command = old.command("configs", "--describe", "--entity-type", "users")
        return subprocess.run([*command[:-2], "--zookeeper", old.zookeeper], capture_output=True, text=True, check=True, timeout=120).stdout
    files = sorted((old.data(1) / "__cluster_metadata-0").glob("*.log"))
    return old.tool("dump-log", "--cluster-metadata-decoder", "--files", ",".join(map(str, files)))


def tools(site: Site) -> str:
    """Needs a new cluster with logins and access rules."""
    old, topic, group = site.old, f"{site.name}-orders", f"{site.name}-billing"
    kafka = Kafka(TOOLS_VERSION, site.directory)
    kafka.jars = install(TOOLS_VERSION)
    has_quotas = old.release >= (2, 6)
    old.create(topic, 3, configs={"retention.ms": 86_400_000, "max.message.bytes": 2_000_000, "compression.type": "lz4"})
    old.add_scram_user("clerk", "clerk-secret")
    kafka.tool("acls", "--add", "--allow-principal", "User:clerk", "--consumer", "--topic", topic, "--group", group, to=site.there)
    produce(site.driver(LIBRDKAFKA, site.there), topic, "rows", 300)
    kafka.tool("consumer-groups", "--reset-offsets", "--group", group, "--topic", topic, "--to-offset", "42", "--execute", to=site.there)
    site.migrate("start", *site.source())

    # The link follows changes, too.
    old.create(f"{site.name}-later", 2)
    old.tool("topics", "--alter", "--topic", topic, "--partitions", "4")
    old.tool("configs", "--alter", "--entity-type", "topics", "--entity-name", topic, "--add-config", "retention.ms=172800000")
    kafka.tool("acls", "--add", "--deny-principal", "User:clerk", "--operation", "Write", "--topic", site.name, "--resource-pattern-type", "prefixed",
               to=site.there)
    if has_quotas:
        old.tool("configs", "--alter", "--entity-type", "users", "--entity-name", "clerk", "--add-config", "consumer_byte_rate=5000000")

    # By tool: its arguments, and the parts of its output that do not name ids or nodes.
    calls = {
        "topics": (["--describe", "--topic", f"{site.name}-.*"], r"Topic: (\S+)\s.*(PartitionCount: \d+\s+ReplicationFactor: \d+)"),
        "configs": (["--describe", "--entity-type", "topics", "--entity-name", topic], r"  ((?:retention.ms|max.message.bytes|compression.type)=\S+)"),
        "acls": (["--list", "--principal", "User:clerk"], r"(Current ACLs.*|\(principal=.*\))"),
        "consumer-groups": (["--describe", "--group", group], rf"{group}\s+(\S+)\s+(\d+)\s+(\d+)\s+(\d+)\s+(\d+)"),
    }
    asked = [*calls.items(), *([("configs", (["--describe", "--entity-type", "users", "--entity-name", "clerk"], r"consumer_byte_rate=\S+"))] * has_quotas)]
    for name, (words, pattern) in asked:
        there = sorted(re.findall(pattern, kafka.tool(name, *words, to=site.there)))
        check.require(there, f"kafka-{name} shows nothing for the old cluster")
        here: list[object] = []
        for _ in range(5):
            here = sorted(re.findall(pattern, kafka.tool(name, *words, "--command-config", str(site.cluster.clients / "java.properties"), to=site.here)))
            if here == there:
                break
        check.require(here == there, f"kafka-{name}: {here}, in the old cluster {there}")

    dump = site.directory / "users.txt"
    dump.write_text(dump_users(site))
    site.cluster.cli("migrate", "users", str(dump))
    clerk = site.driver(LIBRDKAFKA, site.here, {**(site.cluster.login() or {}), "user": "clerk", "password": "clerk-secret"})
    clerk.ask("join", topic=topic, group=group, protocol="classic", file=str(site.directory / "clerk.txt"))
    wait("a user of the old cluster to continue its group here", lambda: clerk.ask("state")["read"] == 300 - 3 * 42, 60, every=0.2)
    return f"{len(asked)} calls of Kafka's tools print the same; a user reads on with the old password"
