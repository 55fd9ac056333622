"""The real control plane of Kubernetes, on the loopback interface of a network namespace of its own."""
import contextlib
import http.client
import json
import secrets
import ssl
import subprocess
from pathlib import Path
from typing import Any, Self

from ..cluster import wait
from ..namespaces import Host
from ..script import environment
from ..server import Server
from .runtime import SOON

PORT = 6443
CONTROLLERS = ["statefulset", "job", "disruption", "endpointslice", "garbage-collector", "serviceaccount", "root-ca-certificate-publisher",
               "persistentvolume-binder", "persistentvolumeclaim-protection"]


class ApiError(RuntimeError):
    """A response with an error status."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status}: {text}")
        self.status = status


class ControlPlane:
    """etcd, API server, controller manager and scheduler. They run while the context is entered."""

    def __init__(self, work: Path) -> None:
        self.host, self.directory, self.logs = Host("control-plane"), work / "control-plane", work / "logs"
        self.directory.mkdir(0o700)
        self.certificate, self.kubeconfig = self.directory / "server.pem", self.directory / "kubeconfig"
        self.token = secrets.token_hex(16)
        self.stack = contextlib.ExitStack()

    def __enter__(self) -> Self:
        key, tokens = self.directory / "server.key", self.directory / "tokens.csv"
        self.host.run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=kubernetes", "-addext",
                      "subjectAltName=IP:127.0.0.1,DNS:kubernetes.default.svc", "-keyout", key, "-out", self.certificate)
        self.tls = ssl.create_default_context(cafile=self.certificate)
        tokens.write_text(f"{self.token},admin,admin,system:masters\n")
        self.kubeconfig.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": str(self.certificate)}}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        }))
        with contextlib.ExitStack() as stack:
            def start(*command: str) -> Server:
                server = Server(self.host.command(*command), self.logs / f"{command[0]}.txt")
                stack.callback(server.stop)
                return server

            etcd = "http://127.0.0.1:2379"
            start("etcd", f"--data-dir={self.directory / 'etcd'}", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}",
                  "--listen-peer-urls=http://127.0.0.1:2380")
            api = start("kube-apiserver", f"--etcd-servers={etcd}", "--bind-address=127.0.0.1", f"--secure-port={PORT}",
                        "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/24",
                        f"--tls-cert-file={self.certificate}", f"--tls-private-key-file={key}", f"--token-auth-file={tokens}",
                        "--authorization-mode=RBAC", "--service-account-issuer=https://kubernetes.default.svc",
                        f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
                        # No controller here would remove the taint of a new machine. The gate is on by default from 1.35.
                        "--disable-admission-plugins=TaintNodesByCondition", "--feature-gates=PodTopologyLabelsAdmission=true")
            wait("the API server", lambda: self._is_ready(api), SOON, every=1)
            shared = [f"--kubeconfig={self.kubeconfig}", "--secure-port=0", "--leader-elect=false"]
            start("kube-controller-manager", *shared, "--controllers=" + ",".join(f"{name}-controller" for name in CONTROLLERS),
                  f"--root-ca-file={self.certificate}", "--pvclaimbinder-sync-period=2s", f"--flex-volume-plugin-dir={self.directory}/plugins")
            start("kube-scheduler", *shared)
            self.stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self.stack.close()
        self.host.close()

    def _is_ready(self, api: Server) -> bool:
        api.check()
        try:
            self.request("GET", "/readyz")
        except (OSError, ApiError):
            return False
        return True

    def request(self, method: str, path: str, body: object = None) -> Any:
        """Sends a request as the administrator. A path without a leading slash is below /api/v1."""
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": f"application/{'merge-patch+' * (method == 'PATCH')}json"}
        with contextlib.closing(http.client.HTTPSConnection("127.0.0.1", PORT, context=self.tls, timeout=SOON)) as connection:
            with self.host.entered():
                connection.connect()
            connection.request(method, path if path.startswith("/") else f"/api/v1/{path}", json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            text = response.read().decode()
        if response.status >= 400:
            raise ApiError(response.status, text)
        return json.loads(text) if text.startswith("{") else text

    def items(self, path: str) -> list[Any]:
        return list(self.request("GET", path)["items"])

    def run(self, *command: str | Path, stdin: str = "") -> str:
        """Runs `kubectl` or `helm`, without the settings of the user. A warning, as of Pod Security, is a failure."""
        variables = {"PATH": environment()["PATH"], "HOME": str(self.directory), "KUBECONFIG": str(self.kubeconfig)}
        done = subprocess.run(self.host.command(*command), env=variables, input=stdin, capture_output=True, text=True, timeout=5 * SOON)
        if done.returncode or "would violate" in done.stderr:
            raise RuntimeError(f"{' '.join(map(str, command))}: {done.stderr.strip()}")
        return done.stdout

    def add_namespace(self, name: str, restricted: bool = True) -> None:
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn") if restricted}
        self.request("POST", "namespaces", {"metadata": {"name": name, "labels": labels}})
