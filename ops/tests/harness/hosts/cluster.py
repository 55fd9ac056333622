"""A cluster whose nodes are on hosts of their own, with TLS and client certificates on every connection."""
import subprocess
from collections.abc import Sequence
from pathlib import Path

from ..cluster import Cluster
from ..namespaces import Network
from ..script import environment

# The clients' host, among the numbers of the nodes.
CLIENTS = 0


class HostCluster(Cluster):
    """Use it from a thread that has entered `hosts[CLIENTS]`."""

    def __init__(self, binary: Path, directory: Path, network: Network, size: int, flags: Sequence[str]) -> None:
        self.hosts = {node: network.add(f"node-{node}") for node in range(1, size + 1)} | {CLIENTS: network.add("clients")}
        super().__init__(binary, directory, port=9092, size=size, dev=False)
        # Nothing here uses the gateway.
        del self.ports["http"]
        self.certificates = directory.with_name("certificates")
        for words in [["authority"], ["client", "client"], *(["node", f"node-{node}", self.hosts[node].address] for node in self.nodes)]:
            self.certify(*words)
        self.shared_flags = ["--tls-listeners=grpc,kafka,peer", f"--tls-ca-file={self.certificates}/ca.pem", "--tls-client-auth=required",
                             "--client-authentication=required", *flags]
        self.settings, login = self.certificates / "client.env", self.login()
        self.settings.write_text(f"STRANDLINE_BOOTSTRAP={self.addresses('grpc')}\nSTRANDLINE_CA_FILE={login['ca']}\n"
                                 f"STRANDLINE_CLIENT_CERTIFICATE_FILE={login['certificate']}\nSTRANDLINE_CLIENT_KEY_FILE={login['key']}\n")

    def certify(self, *words: str) -> None:
        subprocess.run([self.binary, "cert", *words, f"--dir={self.certificates}"], env=environment(), stdout=subprocess.DEVNULL, check=True)

    def own_flags(self, node: int) -> list[str]:
        own = self.certificates / f"node-{node}"
        return [f"--tls-certificate-file={own}.pem", f"--tls-key-file={own}.key"]

    def start(self, node: int, binary: str | Path | None = None) -> None:
        self.flags = [*self.shared_flags, *self.own_flags(node)]
        with self.hosts[node].entered():
            super().start(node, binary)

    def address(self, listener: str, node: int) -> str:
        return f"{self.hosts[node].address}:{self.ports[listener]}"

    @property
    def command(self) -> list[str]:
        return [self.binary, "--client-config", str(self.settings)]

    def login(self, mechanism: str = "certificate", user: str = "client") -> dict[str, str]:
        files = {"ca": "ca.pem", "certificate": f"{user}.pem", "key": f"{user}.key"}
        return {"mechanism": mechanism} | {field: str(self.certificates / name) for field, name in files.items()}
