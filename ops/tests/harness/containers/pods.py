"""Runs one pod as the API server stores it, in place of a kubelet: volumes, variables, containers, probes and the preStop hook."""
import base64
import http.client
import math
import os
import re
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ..namespaces import Host
from .control_plane import PORT, ApiError, ControlPlane
from .runtime import Container, Image, Names, Options

# Interval between probes, and pause before a container starts again. Both are shorter than a kubelet's.
PROBE_SECONDS, RESTART_SECONDS = 1.0, 3.0


@dataclass
class Stop:
    """The end of a deleted pod. `hook` is the result of its preStop hook."""

    pod: str
    hook: subprocess.CompletedProcess[str] | None
    exit_code: int


@dataclass
class Shared:
    """The surroundings of all pods."""

    api: ControlPlane
    images: Mapping[str, Image]
    names: Names
    work: Path
    stops: list[Stop]
    # Pods whose containers do not start, as on a broken machine.
    held: set[str]


def expand(text: str, variables: Mapping[str, str]) -> str:
    """Replaces $(NAME) and $$ as Kubernetes does. An unknown name stays."""
    return re.sub(r"\$\$|\$\(([^)]*)\)", lambda found: "$" if found[0] == "$$" else variables.get(found[1], found[0]), text)


class Pod:
    """`run` returns when the pod has ended, or has stopped after `deleted` was set."""

    def __init__(self, shared: Shared, stored: Any, host: Host, machine_address: str) -> None:
        self.shared, self.host, self.spec, self.metadata = shared, host, stored["spec"], stored["metadata"]
        self.name, self.namespace = self.metadata["name"], f"namespaces/{self.metadata['namespace']}"
        self.fields = {f"metadata.{name}": self.metadata[name] for name in ("name", "namespace")}
        self.fields |= {"spec.nodeName": self.spec["nodeName"], "status.hostIP": machine_address}
        self.deleted, self.abandoned = threading.Event(), threading.Event()
        self.container: Container | None = None
        self.reported: tuple[str, bool] | None = None

    def run(self) -> None:
        self.volumes = {volume["name"]: self._volume(volume) for volume in self.spec.get("volumes", [])}
        self._report("Pending")
        for container in self.spec.get("initContainers", []):
            while not self.deleted.is_set() and self._supervise(container) != 0:
                self.deleted.wait(RESTART_SECONDS)
        main, = self.spec["containers"]
        while not self.deleted.is_set():
            if self.name not in self.shared.held:
                code = self._supervise(main)
                if self.spec["restartPolicy"] == "Never":
                    self._report("Succeeded" if code == 0 else "Failed")
                    self.deleted.wait()
            self.deleted.wait(RESTART_SECONDS)
        if not self.abandoned.is_set():
            self._ignoring_absence("DELETE", "", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}})

    def _supervise(self, spec: Any) -> int:
        self.container = container = self._start(spec)
        has_started, last_ready = "startupProbe" not in spec, -math.inf
        while container.exit_code is None and not self.deleted.wait(PROBE_SECONDS):
            if "readinessProbe" in spec:
                has_started = has_started or all(self._probe(spec, kind) for kind in ("startupProbe", "livenessProbe"))
                if has_started and self._probe(spec, "readinessProbe"):
                    last_ready = time.monotonic()
                tolerance = spec["readinessProbe"]["failureThreshold"] * spec["readinessProbe"]["periodSeconds"]
                self._report("Running", time.monotonic() - last_ready < tolerance)
        if container.exit_code is not None:
            if "readinessProbe" in spec:
                self._report("Running")
            return container.exit_code
        if self.abandoned.is_set():
            return container.stop(0)
        deadline, hook = time.monotonic() + self.spec["terminationGracePeriodSeconds"], None
        if "lifecycle" in spec:
            hook = container.exec(*spec["lifecycle"]["preStop"]["exec"]["command"], seconds=deadline - time.monotonic())
        code = container.stop(deadline - time.monotonic())
        self.shared.stops.append(Stop(self.name, hook, code))
        return code

    def _start(self, spec: Any) -> Container:
        variables = {"KUBERNETES_SERVICE_HOST": "kubernetes.default.svc", "KUBERNETES_SERVICE_PORT": str(PORT)}
        for variable in spec.get("env", []):
            if "valueFrom" in variable:
                variables[variable["name"]] = self._field(variable["valueFrom"])
            else:
                variables[variable["name"]] = expand(variable.get("value", ""), variables)
        mounts = {mount["mountPath"]: (self.volumes[mount["name"]], mount.get("readOnly", False)) for mount in spec.get("volumeMounts", [])}
        command, arguments = ([expand(word, variables) for word in spec.get(part, [])] for part in ("command", "args"))
        options = Options(arguments, command or None, variables, mounts, self.spec["securityContext"]["runAsUser"])
        return Container(self.shared.images[spec["image"]], self.host, self.shared.names, options)

    def _field(self, source: Any) -> str:
        path = source["fieldRef"]["fieldPath"]
        label = re.fullmatch(r"metadata\.labels\['(.*)'\]", path)
        return str(self.metadata["labels"].get(label[1], "") if label else self.fields[path])

    def _volume(self, volume: Any) -> Path:
        """A directory that belongs to root and to the pod's `fsGroup`."""
        api, group = self.shared.api, self.spec["securityContext"]["fsGroup"]
        name = f"{self.metadata['uid']}-{volume['name']}"
        if claim := volume.get("persistentVolumeClaim"):
            name = api.request("GET", f"{self.namespace}/persistentvolumeclaims/{claim['claimName']}")["spec"]["volumeName"]
        directory = self.shared.work / "volumes" / name
        directory.mkdir(parents=True, exist_ok=True)
        os.chown(directory, 0, group)
        directory.chmod(0o2775)

        files: dict[str, bytes] = {}
        if secret := volume.get("secret"):
            stored = api.request("GET", f"{self.namespace}/secrets/{secret['secretName']}")["data"]
            files = {key: base64.b64decode(value) for key, value in stored.items()}
        for source in volume.get("projected", {}).get("sources", []):
            files |= {key: text.encode() for key, text in self._project(source).items()}
        for key, content in files.items():
            (directory / key).write_bytes(content)
            (directory / key).chmod((secret or volume["projected"])["defaultMode"])
        return directory

    def _project(self, source: Any) -> dict[str, str]:
        api = self.shared.api
        if token := source.get("serviceAccountToken"):
            issued = api.request("POST", f"{self.namespace}/serviceaccounts/{self.spec['serviceAccountName']}/token", {"spec": {}})
            return {token["path"]: issued["status"]["token"]}
        if "configMap" in source:
            return dict(api.request("GET", f"{self.namespace}/configmaps/{source['configMap']['name']}")["data"])
        return {item["path"]: self._field(item) for item in source["downwardAPI"]["items"]}

    def _probe(self, spec: Any, kind: str) -> bool:
        probe = spec[kind]["httpGet"]
        port, = (port["containerPort"] for port in spec["ports"] if port["name"] == probe["port"])
        connection = http.client.HTTPConnection(self.host.address, port)
        try:
            with self.host.entered():
                connection.sock = socket.create_connection((self.host.address, port), spec[kind]["timeoutSeconds"])
            if probe["scheme"] == "HTTPS":
                # A kubelet does not check the certificate either.
                tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
                connection.sock = tls.wrap_socket(connection.sock)
            connection.request("GET", probe["path"])
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()

    def _report(self, phase: str, is_ready: bool = False) -> None:
        if self.reported != (phase, is_ready):
            self.reported = phase, is_ready
            with open(self.shared.work / "logs/pods.txt", "a") as log:
                print(time.strftime("%T", time.gmtime()), self.name, phase, "ready" if is_ready else "not ready", file=log)
            condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
            status = {"phase": phase, "podIP": self.host.address, "podIPs": [{"ip": self.host.address}], "conditions": [condition]}
            self._ignoring_absence("PATCH", "/status", {"status": status})

    def _ignoring_absence(self, method: str, part: str, body: object) -> None:
        try:
            self.shared.api.request(method, f"{self.namespace}/pods/{self.name}{part}", body)
        except ApiError as error:
            if error.status not in (404, 409):
                raise
