"""A real Keycloak with one realm, set up as the manual says. Its database is in memory."""
import json
import os
import ssl
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any, Self

from ..clients import JAVA, Ecosystem, home
from ..cluster import wait
from ..kafka import JVM, LIGHT
from ..ports import free_ports
from ..server import Server
from ..speed import patience

VERSION = "26.7.3"
DISTRIBUTION = f"target/keycloak-{VERSION}"
# Keycloak's support for SSSD would look for that service on the machine's D-Bus.
BUILD = [f"{DISTRIBUTION}/bin/kc.sh", "build", "--db=dev-mem", "--spi-storage--sssd--enabled=false"]
KEYCLOAK = Ecosystem("keycloak", [["rm", "-rf", "target"], *JAVA.steps, BUILD])
HOST = "127.0.0.2"
REALM = "corp"
# The client of single sign-on, which is also the audience of access tokens.
CLIENT = "strandline"
# The client with which a person's own programs get access tokens.
APPLICATION = "application"
START_SECONDS = 300


def email(person: str) -> str:
    return f"{person}@corp.example"


class Keycloak:
    """Runs while the context is entered, on HTTPS. `certificates` has `ca.pem`, `provider.pem` and `provider.key`."""

    def __init__(self, directory: Path, certificates: Path) -> None:
        self.directory = directory
        self.certificates = certificates
        self.port = free_ports(1)
        self.url = f"https://{HOST}:{self.port}"
        self.issuer = f"{self.url}/realms/{REALM}"
        self.client_secret = os.urandom(16).hex()
        # Of the administrator and of every person.
        self.password = os.urandom(12).hex()
        trust = ssl.create_default_context(cafile=certificates / "ca.pem")
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=trust))

    def __enter__(self) -> Self:
        distribution = home("keycloak") / DISTRIBUTION
        # As in kc.sh, which would keep the JVM as a child that outlives a kill.
        java = [*JVM, *LIGHT, "-Xmx512m", f"-Dkc.home.dir={distribution}", f"-Djboss.server.config.dir={distribution}/conf",
                "-Djava.util.logging.manager=org.jboss.logmanager.LogManager",
                "-Djava.util.concurrent.ForkJoinPool.common.threadFactory=io.quarkus.bootstrap.forkjoin.QuarkusForkJoinWorkerThreadFactory",
                *(f"--add-opens=java.base/java.{package}=ALL-UNNAMED" for package in ("util", "util.concurrent", "security", "lang")),
                "-cp", f"{distribution}/lib/quarkus-run.jar", "io.quarkus.bootstrap.runner.QuarkusEntryPoint"]
        # By default, Keycloak listens on all addresses, and forms a cluster on port 7800 of the machine's own address.
        # The management port stays closed while health checks and metrics are off.
        listeners = [f"--http-host={HOST}", f"--http-management-host={HOST}", f"--https-port={self.port}", "--cache=local"]
        self.server = Server([*java, "start", "--optimized", *listeners, f"--hostname={self.url}",
                              f"--https-certificate-file={self.certificates}/provider.pem",
                              f"--https-certificate-key-file={self.certificates}/provider.key",
                              "--bootstrap-admin-username=admin", f"--bootstrap-admin-password={self.password}"],
                             self.directory / "keycloak.txt")
        return self

    def __exit__(self, *_: object) -> None:
        self.server.stop()

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            self.server.check()
            try:
                self._token("master", "admin-cli", "admin")
            except OSError:
                return False
            return True
        wait("Keycloak to start", is_ready, START_SECONDS, every=1)

    def create_realm(self, redirect_url: str, people: dict[str, list[str]]) -> None:
        """`people` has each person's groups, which are paths below /eng."""
        groups = {"name": "groups", "protocol": "openid-connect", "protocolMapper": "oidc-group-membership-mapper",
                  "config": {"claim.name": "groups", "full.path": "true", "id.token.claim": "true", "access.token.claim": "true"}}
        audience = {"name": "audience", "protocol": "openid-connect", "protocolMapper": "oidc-audience-mapper",
                    "config": {"included.client.audience": CLIENT, "access.token.claim": "true"}}
        sign_on = {"clientId": CLIENT, "secret": self.client_secret, "redirectUris": [redirect_url], "protocolMappers": [groups],
                   "attributes": {"pkce.code.challenge.method": "S256"}}
        application = {"clientId": APPLICATION, "publicClient": True, "standardFlowEnabled": False, "directAccessGrantsEnabled": True,
                       "protocolMappers": [groups, audience]}
        teams = sorted({path.removeprefix("/eng/") for paths in people.values() for path in paths})
        users = [{"username": name, "firstName": name, "lastName": "Example", "email": email(name), "emailVerified": True,
                  "enabled": True, "groups": paths, "credentials": [{"type": "password", "value": self.password}]}
                 for name, paths in people.items()]
        self._administer("POST", "", {"realm": REALM, "enabled": True, "accessTokenLifespan": 3600, "accessCodeLifespan": 600,
                                      "groups": [{"name": "eng", "subGroups": [{"name": team} for team in teams]}],
                                      "clients": [sign_on, application], "users": users})

    def remove_from_group(self, person: str, path: str) -> None:
        [user] = self._administer("GET", f"/{REALM}/users?exact=true&username={person}")
        group = self._administer("GET", f"/{REALM}/group-by-path{path}")
        self._administer("DELETE", f"/{REALM}/users/{user['id']}/groups/{group['id']}")

    def access_token(self, person: str) -> str:
        return self._token(REALM, APPLICATION, person)

    def _token(self, realm: str, client: str, user: str) -> str:
        form = urllib.parse.urlencode({"grant_type": "password", "client_id": client, "username": user, "password": self.password})
        with self.opener.open(f"{self.url}/realms/{realm}/protocol/openid-connect/token", form.encode(), patience(60)) as response:
            return json.load(response)["access_token"]

    def _administer(self, method: str, path: str, body: object = None) -> Any:
        headers = {"authorization": f"Bearer {self._token('master', 'admin-cli', 'admin')}", "content-type": "application/json"}
        content = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"{self.url}/admin/realms{path}", content, headers, method=method)
        with self.opener.open(request, timeout=patience(120)) as response:
            return json.loads(response.read() or "null")
