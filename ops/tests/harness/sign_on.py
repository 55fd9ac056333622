"""A minimal OpenID Connect provider, and a browser that logs in through it."""
import http.cookiejar
import http.server
import json
import threading
import urllib.parse
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from .issuer import Issuer
from .speed import patience

CLIENT_ID = "dashboard"


class Provider(http.server.ThreadingHTTPServer):
    """Runs on loopback while the context is entered. It trusts its client, and its login page asks for nothing."""

    def __init__(self, issuer: Issuer, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.issuer = issuer
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.secret_file = directory / "client.secret"
        self.secret_file.write_text("secret")
        # The person of the present login, and the nonce of its request.
        self.user = ""
        self.groups: list[str] = []
        self.nonce = ""

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def flags(self, gateway: str) -> list[str]:
        """The flags of nodes whose logins return to this gateway."""
        return [f"--oidc-issuer={self.url}", f"--oidc-client-id={CLIENT_ID}", f"--oidc-client-secret-file={self.secret_file}",
                f"--oidc-redirect-url=http://{gateway}/login/callback"]

    def log_in(self, gateway: str, user: str, groups: Sequence[str]) -> str:
        """Follows the redirects of a login, and returns the session's token. Raises `HTTPError` if it is refused."""
        self.user = user
        self.groups = list(groups)
        cookies = http.cookiejar.CookieJar()
        browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(cookies))
        browser.open(f"http://{gateway}/login/begin", timeout=patience(60)).close()
        return next(cookie.value for cookie in cookies if cookie.value and cookie.value.startswith("session."))


class Handler(http.server.BaseHTTPRequestHandler):
    server: Provider

    def do_GET(self) -> None:
        provider = self.server
        path, _, query = self.path.partition("?")
        if path == "/keys":
            self.send_json(json.loads(provider.issuer.keys.read_text()))
        elif path == "/authorize":
            request = dict(urllib.parse.parse_qsl(query))
            provider.nonce = request["nonce"]
            response = urllib.parse.urlencode({"code": "a-code", "state": request["state"]})
            self.send_response(302)
            self.send_header("location", f"{request['redirect_uri']}?{response}")
            self.end_headers()
        else:
            self.send_json({"issuer": provider.url, "authorization_endpoint": f"{provider.url}/authorize",
                            "token_endpoint": f"{provider.url}/token", "jwks_uri": f"{provider.url}/keys"})

    def do_POST(self) -> None:
        provider = self.server
        self.rfile.read(int(self.headers["content-length"]))
        token = provider.issuer.token(provider.user, iss=provider.url, aud=CLIENT_ID, nonce=provider.nonce, groups=provider.groups)
        self.send_json({"token_type": "Bearer", "access_token": "unused", "id_token": token})

    def send_json(self, document: object) -> None:
        body = json.dumps(document).encode()
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Logs nothing."""
