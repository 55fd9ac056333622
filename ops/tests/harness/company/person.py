"""A person with a browser, the command line, kcat and Kafka's tools for Java."""
import contextlib
import re
import sqlite3
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from ..check import require
from ..clients import CLASSPATH, JAVASCRIPT, Ecosystem, home
from ..cluster import wait
from ..driver import Driver
from ..kafka import JVM, light, tool_class, write_properties
from ..script import environment
from ..server import Server
from ..speed import patience
from . import keycloak
from .cluster import CompanyCluster

CHROMIUM = Ecosystem("chromium", JAVASCRIPT.steps)


def run(command: Sequence[str | Path]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, stdin=subprocess.DEVNULL, env=environment(), capture_output=True, text=True, timeout=patience(120))


def output_of(command: Sequence[str | Path]) -> str:
    done = run(command)
    require(done.returncode == 0, f"{command[0]} ended with {done.returncode}: {(done.stdout + done.stderr)[-2000:]}")
    return done.stdout


class Person:
    def __init__(self, name: str, directory: Path, cluster: CompanyCluster, provider: keycloak.Keycloak) -> None:
        self.name = name
        self.email = keycloak.email(name)
        self.cluster = cluster
        self.provider = provider
        self.directory = directory / name
        self.directory.mkdir()
        # The client files that `strandline login` writes.
        self.files = self.directory / "login"
        self.token_file = self.directory / "access-token"
        # Every token that this person has had.
        self.tokens: set[str] = set()
        self.login_logs: list[Path] = []
        self.profile = self.directory / "profile"
        self.browser = Driver(["node", "browser.mjs", str(self.profile)], home("chromium"), cluster.dashboard, self.directory / "browser.txt")

    def browse(self, do: str, **request: Any) -> dict[str, Any]:
        return self.browser.ask(do, 90, wait_ms=patience(30) * 1000, **request)

    def close_browser(self) -> list[str]:
        """Returns the URLs that Chromium has stored as visited."""
        self.browser.close()
        with contextlib.closing(sqlite3.connect(self.profile / "Default/History")) as history:
            return [url for (url,) in history.execute("SELECT url FROM urls")]

    # -- the dashboard

    def begin_login(self, fragment: str = "") -> str:
        """Goes as far as Keycloak's form. Returns the gateway that began the login."""
        self.browse("forget", host=keycloak.HOST)
        return self.browse("begin", fragment=fragment)["gateway"]

    def authenticate(self) -> None:
        self.browse("authenticate", user=self.name, password=self.provider.password)

    def finish_login(self) -> str:
        """Returns the URL at which the dashboard opens."""
        self.authenticate()
        url = self.browse("read", text=f"Log out {self.email}")["url"]
        self.tokens.add(self.session_cookie()["value"])
        return url

    def session_cookie(self) -> dict[str, Any]:
        cookies = [cookie for cookie in self.browse("cookies")["cookies"] if cookie["value"].startswith("session.")]
        require(len(cookies) == 1, f"{self.name} has {len(cookies)} cookies with a session")
        return cookies[0]

    def cookie_header(self) -> dict[str, str]:
        cookie = self.session_cookie()
        return {"cookie": f"{cookie['name']}={cookie['value']}"}

    def log_out_of_dashboard(self) -> None:
        self.browse("open", url=self.cluster.dashboard + "#/topics")
        self.browse("click", role="button", name=f"Log out {self.email}")
        self.browse("read", text="Log in with your company")

    # -- the command line

    def try_login_command(self, *flags: str) -> tuple[int, str]:
        """Runs `strandline login`, and does its part in the browser. Returns the command's exit code and output."""
        log = self.directory / f"login-{len(self.login_logs)}.txt"
        self.login_logs.append(log)
        command = ["setpriv", "--pdeathsig", "KILL", self.cluster.binary, *self.cluster.anonymous_options, "login", f"--dir={self.files}", *flags]
        variables = environment() | {"BROWSER": "true", "HOME": str(self.directory), "XDG_CONFIG_HOME": str(self.directory)}
        with open(log, "w") as out, subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=out, stderr=out, text=True) as login:
            def provider_url() -> re.Match[str] | None:
                require(login.poll() is None, f"strandline login has ended: {log.read_text()}")
                return re.search(rf"({re.escape(self.provider.issuer)}\S+)\s", log.read_text())

            try:
                url = wait("the provider's URL", provider_url, 60)[1]
                self.browse("forget", host=keycloak.HOST)
                self.browse("open", url=url)
                self.authenticate()
                if "--no-browser" in flags:
                    login.communicate(self.browse("code")["code"] + "\n", patience(60))
                else:
                    self.browse("click", role="button", name="Continue")
                return login.wait(patience(60)), log.read_text()
            finally:
                login.kill()

    def login_command(self, *flags: str) -> str:
        code, output = self.try_login_command(*flags)
        require(code == 0, f"strandline login ended with {code}: {output}")
        self.tokens.add(self.plain_login()["password"])
        return output

    def cli(self, *words: str) -> str:
        return output_of([self.cluster.binary, "--client-config", self.files / "env", *words])

    # -- Kafka's clients

    def plain_login(self) -> dict[str, str]:
        """The session as a driver's credentials."""
        lines = (self.files / "librdkafka.properties").read_text().splitlines()
        written = dict(line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))
        return {"mechanism": "PLAIN", "user": written["sasl.username"], "password": written["sasl.password"], "ca": written["ssl.ca.location"]}

    def fetch_access_token(self) -> dict[str, str]:
        """Replaces the token in `token_file`, and returns it as a driver's credentials."""
        token = self.provider.access_token(self.name)
        self.tokens.add(token)
        self.token_file.write_text(token)
        return {"mechanism": "OAUTHBEARER", "token_file": str(self.token_file), "ca": str(self.cluster.ca)}

    def kcat(self, *words: str) -> list[str]:
        return ["kcat", "-F", str(self.files / "librdkafka.properties"), "-m", "30", *words]

    def kcat_topics(self) -> list[str]:
        return sorted(re.findall(r'topic "([^"]+)"', output_of(self.kcat("-L"))))

    def start_kcat(self, topic: str) -> Server:
        """A consumer that prints each record at once, and goes on after errors."""
        log = self.directory / f"kcat-{len(self.login_logs)}.txt"
        return Server(self.kcat("-C", "-t", topic, "-o", "beginning", "-u", "-E"), log)

    def java_topics_by_session(self) -> list[str]:
        return self._java_topics(self.files / "java.properties")

    def java_topics_by_access_token(self) -> list[str]:
        oauth = "org.apache.kafka.common.security.oauthbearer"
        return self._java_topics(write_properties(self.directory / "oauth.properties", {
            "security.protocol": "SASL_SSL", "ssl.truststore.type": "PEM", "ssl.truststore.location": self.cluster.ca,
            "sasl.mechanism": "OAUTHBEARER", "sasl.oauthbearer.token.endpoint.url": self.token_file.as_uri(),
            "sasl.login.callback.handler.class": f"{oauth}.OAuthBearerLoginCallbackHandler",
            "sasl.jaas.config": f"{oauth}.OAuthBearerLoginModule required;"}))

    def _java_topics(self, settings: Path) -> list[str]:
        java = [*JVM, *light("256m"), f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={self.token_file.as_uri()}", "-cp", CLASSPATH]
        tool = tool_class(home("java") / "target/jars", "topics")
        return sorted(output_of([*java, tool, "--bootstrap-server", self.cluster.bootstrap, "--command-config", settings, "--list"]).split())
