"""The checks of `ops/tests/upgrade --logins`: passwords, tokens, roles and single sign-on, before and after an upgrade."""
import base64
import contextlib
import http.client
import json
import subprocess
import urllib.error
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from .cluster import Cluster, wait
from .issuer import Issuer
from .ports import free_ports
from .script import environment, say
from .server import Server
from .sign_on import Provider
from .speed import patience

PASSWORD = "correct-horse"
PROVIDER_GROUP = "/eng/pay"
# A new node that refuses a new feature must name the version that it needs.
VERSION_NEEDED = "metadata version 15"
# An old node knows neither the methods nor the principal of roles.
OLD_REFUSALS = ("it runs an older release", "a principal is written User:NAME")

# Requests by name: method, path and body.
REQUESTS = {
    "read wiki": ("GET", "/v1/topics/wiki/records?partition=0&offset=0", ""),
    "read pay": ("GET", "/v1/topics/pay/records?partition=0&offset=0", ""),
    "write pay": ("POST", "/v1/topics/pay/records", '{"value":1}'),
    "list pay": ("GET", "/v1/topics", ""),
    "read the schema of pay": ("GET", "/subjects/pay-value/versions/1", ""),
    "describe the cluster": ("GET", "/v1/cluster", ""),
    "read vault": ("GET", "/v1/topics/vault/records?partition=0&offset=0", ""),
    "add a user": ("POST", "/v1/users", '{"name":"no:user","password":"x"}'),
}
OF_EVERYBODY = {"read wiki"}
OF_THE_ROLE = OF_EVERYBODY | {"read pay", "write pay", "list pay", "read the schema of pay", "describe the cluster"}

Headers = dict[str, str]


class SecuredCluster(Cluster):
    """Three nodes that demand logins and enforce ACLs. Commands run as `admin`."""

    def __init__(self, binary: Path, secrets: Path, port: int | None) -> None:
        self.secrets = secrets
        self.issuer = Issuer(secrets)
        self.password_file = secrets / "password"
        self.password_file.write_text(PASSWORD)
        self.client_file = secrets / "admin.env"
        self.client_file.write_text(f"STRANDLINE_USER=admin\nSTRANDLINE_PASSWORD={PASSWORD}\n")
        self.secure_flags = ["--client-authentication=required", "--authorizer-enable=true", "--super-users=User:admin",
                             f"--super-user-password-file={self.password_file}", *self.issuer.flags]
        super().__init__(binary, port=port, flags=self.secure_flags, spacing=5, dev=False)

    @property
    def command(self) -> list[str]:
        return [*super().command, f"--client-config={self.client_file}"]


@dataclass
class Response:
    status: int
    body: str
    cookies: str


class Logins:
    """Runs a provider and a separate gateway of the old program while the context is entered."""

    def __init__(self, cluster: SecuredCluster, new: Path) -> None:
        self.cluster = cluster
        self.new = new
        self.provider = Provider(cluster.issuer, cluster.secrets)
        self.old_gateway = f"127.0.0.1:{free_ports(1)}"
        self.node_gateways = [cluster.address("http", node) for node in cluster.nodes]
        self.running = contextlib.ExitStack()
        self.by_password = basic("bob", PASSWORD)
        self.by_token = bearer(cluster.issuer.token("ann", groups=[PROVIDER_GROUP]))
        self.without_group = bearer(cluster.issuer.token("ann"))

    def __enter__(self) -> Self:
        cluster = self.cluster
        for topic in ("wiki", "pay", "vault"):
            cluster.cli("topic", "create", topic, "--partitions", "1", "--replication", "3")
        cluster.cli("user", "add", "bob", f"--new-password-file={cluster.password_file}")
        cluster.cli("acl", "add", "--user", "*", "--topic", "wiki", "--group", "*", "--allow", "read")
        self.running.enter_context(self.provider)
        command = [*cluster.command, "gateway", f"--listen-http={self.old_gateway}", "--ingest-store=none"]
        self.running.callback(Server(command, cluster.directory / "node-gateway.txt").stop)
        wait("the old gateway to serve", self.register_schema, 60)
        return self

    def __exit__(self, *_: object) -> None:
        self.running.close()

    def register_schema(self) -> bool:
        schema = json.dumps({"schema": '"int"'})
        try:
            return send(self.old_gateway, basic("admin", PASSWORD), "POST", "/subjects/pay-value/versions", schema).status == 200
        except OSError:
            return False

    def configure_nodes(self, has_sign_on: bool) -> None:
        """Sets the flags for the next starts. The old program does not know those of single sign-on."""
        sign_on = self.provider.flags(self.node_gateways[0]) if has_sign_on else []
        self.cluster.flags = self.cluster.secure_flags + sign_on

    def check_without_roles(self) -> None:
        """Before the new metadata version, old logins work, a group grants nothing, and the new features are refused."""
        for gateway in (*self.node_gateways, self.old_gateway):
            for login in (self.by_password, self.by_token):
                expect_allowed(gateway, login, OF_EVERYBODY)
        self.expect_refusal("role", "add", "payments", "--user", "bob")
        self.expect_refusal("acl", "add", "--role", "payments", "--topic", "pay", "--allow", "read")
        # A logout without a session writes nothing, so the old program can still read the metadata.
        logout = self.try_new("user", "logout", "ann")
        assert "has no session" in logout.stdout + logout.stderr or self.is_refused(logout), logout
        roles = self.run_new("role", "list")
        assert "payments" not in roles, roles
        rules = self.cluster.cli("acl", "list")
        assert "payments" not in rules, rules
        # Node 1 is the first to restart, so it has the present flags.
        if self.cluster.flags != self.cluster.secure_flags:
            self.expect_no_sign_on()

    def expect_no_sign_on(self) -> None:
        try:
            self.provider.log_in(self.node_gateways[0], "carol", [PROVIDER_GROUP])
        except urllib.error.HTTPError as refusal:
            page = refusal.read().decode()
            assert VERSION_NEEDED in page, page
        else:
            raise AssertionError("single sign-on works before its metadata version")

    def check_with_roles(self) -> None:
        """Raises the metadata version. The nodes' gateways then grant a role's permissions, and the old one no more than these."""
        self.run_new("cluster", "upgrade")
        self.run_new("role", "add", "payments", "--user", "bob", "--provider-group", PROVIDER_GROUP)
        self.run_new("acl", "add", "--role", "payments", "--topic", "pay", "--allow", "read,write")
        self.run_new("acl", "add", "--role", "payments", "--cluster", "--allow", "describe")
        self.check_member("a password", self.by_password)
        self.check_member("a token", self.by_token)
        for gateway in (*self.node_gateways, self.old_gateway):
            expect_allowed(gateway, self.without_group, OF_EVERYBODY)
        self.check_old_consumer()
        self.check_logout()

        self.run_new("role", "remove", "payments", "--user", "bob", "--provider-group", PROVIDER_GROUP)
        for gateway in (*self.node_gateways, self.old_gateway):
            for login in (self.by_password, self.by_token):
                expect_allowed(gateway, login, OF_EVERYBODY)
        say("no gateway grants a role to its former members")

    def check_member(self, name: str, login: Headers) -> None:
        for gateway in self.node_gateways:
            expect_allowed(gateway, login, OF_THE_ROLE)
        granted = allowed(self.old_gateway, login)
        assert OF_EVERYBODY <= granted <= OF_THE_ROLE, f"the old gateway allows {name}: {granted}"
        say(f"with {name}, the old gateway withholds: {sorted(OF_THE_ROLE - granted)}")

    def check_old_consumer(self) -> None:
        """A consumer in the old gateway must not lend the groups of the token that created it to another token."""
        body = json.dumps({"topics": ["pay"], "autoOffsetReset": "earliest"})
        created = send(self.old_gateway, self.by_token, "POST", "/v1/groups/readers/consumers", body)
        assert created.status in (201, 403), created
        if created.status == 201:
            poll = send(self.old_gateway, self.without_group, "GET", json.loads(created.body)["path"] + "/records?wait_ms=5000")
            assert poll.status == 403, poll

    def check_logout(self) -> None:
        """A session ends at the old gateway too: as a token, as a password, and behind the cookie of its login form."""
        token = self.provider.log_in(self.node_gateways[0], "carol", [PROVIDER_GROUP])
        logins = [bearer(token), basic("carol", token)]
        for login in logins:
            self.check_member("a session", login)
        form = send(self.old_gateway, {}, "POST", "/login", f"user=carol&password={token}")
        cookie = {"cookie": form.cookies}
        assert OF_EVERYBODY <= allowed(self.old_gateway, cookie) <= OF_THE_ROLE, form

        self.run_new("user", "logout", "carol")
        for gateway in (*self.node_gateways, self.old_gateway):
            for login in logins:
                expect_logged_out(gateway, login)
        expect_logged_out(self.old_gateway, cookie)
        say("every gateway refuses the session after a logout")

    def try_new(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [str(self.new), *self.cluster.command[1:], *words]
        return subprocess.run(command, env=environment(), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=patience(180))

    def run_new(self, *words: str) -> str:
        done = self.try_new(*words)
        assert done.returncode == 0, f"{words}: {done.stderr}"
        return done.stdout

    def expect_refusal(self, *words: str) -> None:
        done = self.try_new(*words)
        assert self.is_refused(done), f"{words}: {done.stdout}{done.stderr}"

    def is_refused(self, done: subprocess.CompletedProcess[str]) -> bool:
        reasons = [VERSION_NEEDED, *OLD_REFUSALS] if self.has_old_node() else [VERSION_NEEDED]
        return done.returncode != 0 and any(reason in done.stderr for reason in reasons)

    def has_old_node(self) -> bool:
        return any(Path(f"/proc/{server.pid}/exe").resolve() != self.new.resolve() for server in self.cluster.servers.values())


def bearer(token: str) -> Headers:
    return {"authorization": f"Bearer {token}"}


def basic(user: str, password: str) -> Headers:
    return {"authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}


def send(gateway: str, headers: Headers, method: str, path: str, body: str = "") -> Response:
    with contextlib.closing(http.client.HTTPConnection(gateway, timeout=patience(60))) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        cookies = [line.split(";")[0] for line in response.headers.get_all("set-cookie", [])]
        return Response(response.status, response.read().decode(), "; ".join(cookies))


def allowed(gateway: str, login: Headers) -> set[str]:
    """The names of the requests that a gateway does not refuse."""
    names = set()
    for name, request in REQUESTS.items():
        response = send(gateway, login, *request)
        is_hidden = name == "list pay" and '"pay"' not in response.body
        if response.status not in (401, 403) and not is_hidden:
            names.add(name)
    return names


def expect_allowed(gateway: str, login: Headers, expected: set[str]) -> None:
    """A change of permissions takes a moment to reach all nodes, and gateways remember permissions for a second."""
    try:
        wait("the permissions", lambda: allowed(gateway, login) == expected, 10, every=0.2)
    except TimeoutError:
        raise AssertionError(f"{gateway} allows {allowed(gateway, login)}, not {expected}") from None


def expect_logged_out(gateway: str, login: Headers) -> None:
    wait(f"{gateway} to refuse the ended session", lambda: send(gateway, login, *REQUESTS["read wiki"]).status == 401, 10, every=0.2)
