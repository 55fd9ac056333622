"""Three secured nodes and a separate gateway, whose people come from Keycloak."""
import contextlib
import http.client
import os
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path

from ..cluster import NO_SLOW_NODES, Cluster, wait
from ..ports import free_ports
from ..script import environment
from ..server import Server
from ..speed import patience
from . import keycloak, proxy


def issue_certificates(binary: Path, directory: Path) -> None:
    """One authority signs the certificates of all servers, and those of the users `admin` and `web`."""
    for words in [["authority"], ["node", "node", "127.0.0.1"], ["node", "provider", keycloak.HOST], ["node", "proxy", proxy.HOST],
                  ["client", "admin"], ["client", "web"]]:
        subprocess.run([binary, "cert", *words, "--dir", directory], env=environment(), capture_output=True, check=True)


class CompanyCluster(Cluster):
    """Its gateways serve plain HTTP, because the proxy at `dashboard` ends TLS. They log at the level `debug`."""

    def __init__(self, binary: Path, directory: Path, provider: keycloak.Keycloak) -> None:
        self.certificates = provider.certificates
        self.ca = self.certificates / "ca.pem"
        self.proxy_port = free_ports(1)
        self.origin = f"https://{proxy.HOST}:{self.proxy_port}"
        self.dashboard = self.origin + proxy.PREFIX
        self.redirect_url = self.dashboard + "login/callback"
        self.separate_address = f"127.0.0.1:{free_ports(1)}"
        self.separate: Server | None = None
        self.launcher = ["env", "NO_PROXY=*"]
        self.gateway_flags = ["--log-level=debug", "--ingest-store=none", "--http-client-header=x-forwarded-for"]
        secret_file = directory / "client-secret"
        secret_file.write_text(provider.client_secret + "\n")
        secret_file.chmod(0o600)
        flags = [*NO_SLOW_NODES, *self.gateway_flags, "--audit-log=all",
                 "--tls-listeners=grpc,kafka,peer", "--tls-client-auth=requested", f"--tls-ca-file={self.ca}",
                 f"--tls-certificate-file={self.certificates}/node.pem", f"--tls-key-file={self.certificates}/node.key",
                 "--client-authentication=required", "--authorizer-enable=true", "--super-users=User:admin",
                 "--ssl-principal-mapping-rules=RULE:^CN=([^,]+).*$/$1/",
                 f"--oidc-issuer={provider.issuer}", f"--oidc-client-id={keycloak.CLIENT}", f"--oidc-client-secret-file={secret_file}",
                 f"--oidc-redirect-url={self.redirect_url}", "--sasl-oauthbearer-sub-claim-name=email",
                 f"--sasl-oauthbearer-jwks-endpoint-url={provider.issuer}/protocol/openid-connect/certs",
                 f"--sasl-oauthbearer-expected-issuer={provider.issuer}", f"--sasl-oauthbearer-expected-audience={keycloak.CLIENT}"]
        super().__init__(binary, directory / "cluster", flags=flags, dev=False)

    def __exit__(self, failure: object = None, *_: object) -> None:
        if self.separate:
            self.separate.stop()
        super().__exit__(failure)

    @property
    def command(self) -> list[str]:
        return [self.binary, *self._options_of("admin")]

    @property
    def anonymous_options(self) -> list[str]:
        return [f"--bootstrap={self.addresses('grpc')}", f"--ca-file={self.ca}"]

    def _options_of(self, user: str) -> list[str]:
        return [*self.anonymous_options, f"--client-certificate={self.certificates}/{user}.pem", f"--client-key={self.certificates}/{user}.key"]

    @property
    def gateways(self) -> list[str]:
        return [*(self.address("http", node) for node in self.nodes), self.separate_address]

    @property
    def proxied_gateways(self) -> list[str]:
        """Those of two nodes, and the separate one. Node 3's is reached only directly."""
        return [self.address("http", 1), self.address("http", 2), self.separate_address]

    def start_separate_gateway(self) -> None:
        command = [*self.launcher, self.binary, "gateway", *self._options_of("web"), f"--listen-http={self.separate_address}", *self.gateway_flags]
        self.separate = Server(command, self.directory / "gateway.txt")
        self._wait_for_gateways()

    def kill_gateway(self, address: str) -> None:
        """Kills the separate gateway, or the node that has this one."""
        if address == self.separate_address:
            assert self.separate
            self.separate.stop()
        else:
            self.stop(self.gateways.index(address) + 1, signal.SIGKILL)

    def start_gateway(self, address: str) -> None:
        if address == self.separate_address:
            self.start_separate_gateway()
        else:
            self.start(self.gateways.index(address) + 1)
            self.heal()
            self._wait_for_gateways()

    def _wait_for_gateways(self) -> None:
        def are_ready() -> bool:
            assert self.separate
            self.separate.check()
            return all(status(address, "/readyz", {}) == 200 for address in self.gateways)
        wait("the gateways to be ready", are_ready, 60, every=0.3)

    def add_user(self, name: str) -> str:
        """Returns its password."""
        password = os.urandom(12).hex()
        file = self.directory.parent / f"{name}.password"
        file.write_text(password)
        self.cli("user", "add", name, "--new-password-file", str(file))
        return password


def status(gateway: str, path: str, headers: Mapping[str, str]) -> int | None:
    """The status of a GET request that bypasses the proxy, or None if the gateway does not listen."""
    with contextlib.closing(http.client.HTTPConnection(gateway, timeout=patience(60))) as connection:
        try:
            connection.request("GET", path, headers=headers)
        except ConnectionRefusedError:
            return None
        return connection.getresponse().status
