"""Certificates for a test's Kafka cluster: an authority, the brokers' certificate and that of one client."""
import subprocess
from pathlib import Path

STORE_PASSWORD = "store-secret"


class Certificates:
    """Writes `ca.pem` and `trust.p12`, and for `broker` and `client` each NAME.pem, NAME.key and NAME.p12."""

    def __init__(self, directory: Path, client: str) -> None:
        """`client` is the common name in the client's certificate."""
        self.directory = directory
        directory.mkdir()
        self._certify("ca", "Test authority", "-addext", "basicConstraints=critical,CA:TRUE", "-addext", "keyUsage=keyCertSign")
        for name, subject in [("broker", "localhost"), ("client", client)]:
            self._certify(name, subject, "-CA", "ca.pem", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE",
                          "-addext", "subjectAltName=IP:127.0.0.1,DNS:localhost")
            self._run("openssl", "pkcs12", "-export", "-in", f"{name}.pem", "-inkey", f"{name}.key", "-out", f"{name}.p12",
                      "-passout", f"pass:{STORE_PASSWORD}")
        # Java trusts only certificates that keytool has marked.
        self._run("keytool", "-importcert", "-noprompt", "-file", "ca.pem", "-keystore", "trust.p12", "-storepass", STORE_PASSWORD)

    def _certify(self, name: str, subject: str, *more: str) -> None:
        self._run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "30", "-subj", f"/CN={subject}",
                  "-keyout", f"{name}.key", "-out", f"{name}.pem", *more)

    def _run(self, *command: str) -> None:
        subprocess.run(command, cwd=self.directory, stdin=subprocess.DEVNULL, capture_output=True, check=True, timeout=120)

    def java(self, owner: str | None) -> dict[str, str]:
        """Java's settings to trust the authority, and to show the certificate of `owner`."""
        settings: dict[str, str] = {}
        for kind, name in [("truststore", "trust"), ("keystore", owner)]:
            if name:
                settings |= {f"ssl.{kind}.type": "PKCS12", f"ssl.{kind}.location": str(self.directory / f"{name}.p12"),
                             f"ssl.{kind}.password": STORE_PASSWORD}
        return settings

    def librdkafka(self, owner: str | None) -> dict[str, str]:
        """The same for librdkafka, with PEM files."""
        files = {"ca": "ca.pem"} | ({"certificate": f"{owner}.pem", "key": f"{owner}.key"} if owner else {})
        return {f"ssl.{kind}.location": str(self.directory / name) for kind, name in files.items()}
