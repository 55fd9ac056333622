"""Tokens (JWT) for the users of a cluster under test."""
import base64
import json
import subprocess
import time
from pathlib import Path

ISSUER, AUDIENCE = "https://login.example", "strandline"


def url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def openssl(*words: str, data: bytes = b"") -> bytes:
    return subprocess.run(["openssl", *words], input=data, capture_output=True, check=True).stdout


class Issuer:
    """An identity provider with one RSA key."""

    def __init__(self, directory: Path) -> None:
        self.key, self.keys = directory / "issuer.key", directory / "keys.json"
        openssl("genrsa", "-out", str(self.key), "2048")
        told = openssl("rsa", "-in", str(self.key), "-noout", "-modulus").decode()
        modulus = bytes.fromhex(told.strip().removeprefix("Modulus="))
        key = {"kty": "RSA", "use": "sig", "alg": "RS256", "kid": "one", "n": url(modulus), "e": "AQAB"}
        self.keys.write_text(json.dumps({"keys": [key]}))
        # The flags of nodes that accept its tokens.
        self.flags = ["--sasl-oauthbearer-jwks-endpoint-url", str(self.keys), "--sasl-oauthbearer-expected-issuer", ISSUER,
                      "--sasl-oauthbearer-expected-audience", AUDIENCE]

    def token(self, user: str, **more: object) -> str:
        """A token with more claims, or with other values for the usual ones."""
        now = int(time.time())
        claims = {"iss": ISSUER, "aud": AUDIENCE, "sub": user, "iat": now, "exp": now + 3600, **more}
        signed = ".".join(url(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "one"}, claims))
        return f"{signed}.{url(openssl('dgst', '-sha256', '-sign', str(self.key), data=signed.encode()))}"
