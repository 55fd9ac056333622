"""Five nodes in three racks, on machines that can lose power, get a slow disk, and be replaced."""
import urllib.request
from collections import defaultdict
from pathlib import Path

from ..clients import Ecosystem, home
from ..hosts.cluster import HostCluster
from ..namespaces import Network
from ..script import ROOT

RACKS = "abcab"
SLOW_DISK = Ecosystem("sick-node", [["cc", "-std=gnu23", "-O2", "-shared", "-fPIC", "-o", "slow_disk.so", "slow_disk.c"]],
                      name="slow-disk", sources=ROOT / "ops/bench/comparison/clients")
# The only settings that differ from the defaults, apart from addresses and certificates.
FLAGS = [
    # The default is as long as the topics' retention.
    "--log-retention-check-interval-ms=15000",
    # With this load, the default would fill for hours and look like a leak.
    "--remote-log-cache-bytes=4MiB",
]


class SoakCluster(HostCluster):
    """`nodes` are the founders, and `members` the nodes of the present."""

    def __init__(self, binary: Path, directory: Path, network: Network) -> None:
        self.network = network
        self.racks = dict(enumerate(RACKS, 1))
        # Replaced as a whole, because other threads read it.
        self.members = tuple(self.racks)
        super().__init__(binary, directory, network, len(RACKS), [])
        self.ports["http"] = self.http_port
        # The workers of queues have no settings for TLS.
        self.shared_flags = ["--tls-listeners=grpc,kafka,peer", "--tls-optional-listeners=grpc,kafka", "--tls-client-auth=requested",
                             f"--tls-ca-file={self.certificates}/ca.pem", *FLAGS]
        self.slow_disks = directory.with_name("slow-disks")
        self.slow_disks.mkdir()
        self.launcher = ["env", f"LD_PRELOAD={home('slow-disk')}/slow_disk.so", f"SLOW_DISK={self.slow_disks}"]

    def own_flags(self, node: int) -> list[str]:
        return [*super().own_flags(node), f"--broker-rack={self.racks[node]}"]

    def addresses(self, listener: str) -> str:
        return ",".join(self.address(listener, node) for node in self.members)

    def join_addresses(self, node: int) -> str:
        return ",".join(self.address("peer", other) for other in self.members if other != node)

    @property
    def command(self) -> list[str]:
        return [*super().command, "--bootstrap", self.addresses("grpc")]

    def add_machine(self, rack: str) -> int:
        """Prepares a host with a new address and certificate, and returns the id for its node."""
        node = max(self.racks) + 1
        self.racks[node] = rack
        self.hosts[node] = self.network.add(f"node-{node}")
        self.certify("node", f"node-{node}", self.hosts[node].address)
        return node

    def set_members(self, members: set[int]) -> None:
        """Changes the bootstrap addresses of the clients that start from now on."""
        self.members = tuple(sorted(members))
        self.bootstrap = self.addresses("kafka")

    def set_link(self, node: int, state: str) -> None:
        self.hosts[node].run("ip", "link", "set", "eth0", state)

    def metrics(self, node: int) -> dict[str, float]:
        """Each metric as the sum over its labels, without the prefix `strandline_`."""
        with urllib.request.urlopen(f"http://{self.address('http', node)}/metrics", timeout=10) as response:
            lines = response.read().decode().splitlines()
        sums: dict[str, float] = defaultdict(float)
        for line in lines:
            if line and not line.startswith("#"):
                series, value = line.rsplit(" ", 1)
                sums[series.partition("{")[0].removeprefix("strandline_")] += float(value)
        return sums
