"""The machines of a Kubernetes cluster. They stand in for kubelets, DNS, kube-proxy, a load balancer and a provisioner of volumes.

Pods are on one network. The machines, the load balancers and external clients are on another, without a route to it.
"""
import functools
import threading
import traceback
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Self

from ..namespaces import Host, Network
from .control_plane import PORT, ControlPlane
from .pods import Pod, Shared
from .runtime import Forwarder, Image, Names

ZONES = ("zone-a", "zone-b", "zone-c")
# A label that Kubernetes does not copy to pods.
ROW = "example.com/row"


class Machines:
    """Two machines in each zone. While the context is entered, they run the pods of the namespaces in `namespaces`."""

    def __init__(self, api: ControlPlane, images: Mapping[str, Image], work: Path) -> None:
        self.api, self.inside, self.outside = api, Network("10.244.0.0/24"), Network("192.0.2.0/24")
        self.names, self.outside_names = Names(work / "hosts"), Names(work / "outside-hosts")
        self.shared = Shared(api, images, self.names, work, stops=[], held=set())
        self.namespaces: set[str] = set()
        self.proxy = self.inside.add("proxy")
        self.machines: dict[str, Host] = {}
        # By uid.
        self.pods: dict[str, Pod] = {}
        # By DNS name of the service: the hosts with its cluster address and its load balancer, and its ready endpoints by port name.
        self.service_hosts: dict[str, Host] = {}
        self.balancers: dict[str, Host] = {}
        self.endpoints: dict[tuple[str, str], tuple[str, int]] = {}
        self.forwarders: dict[tuple[Host, int, str], Forwarder] = {}
        self.threads: list[threading.Thread] = []
        self.failure: Exception | None = None
        self.ended = threading.Event()

    def __enter__(self) -> Self:
        for zone in ZONES:
            for number in (1, 2):
                name = f"{zone}-{number}"
                self.machines[name] = self.outside.add(name)
                labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone, ROW: f"row-of-{name}"}
                # The scheduler would put all pods into the largest zone, unless they ask for a spread.
                capacity = {"cpu": "64" if zone == ZONES[0] else "4", "memory": "256Gi" if zone == ZONES[0] else "16Gi", "pods": "110"}
                status = {"capacity": capacity, "conditions": [{"type": "Ready", "status": "True"}]}
                self.api.request("POST", "nodes", {"metadata": {"name": name, "labels": labels}, "status": status})
        self.api_forwarder = Forwarder(self.proxy, ("0.0.0.0", PORT), self.api.host, lambda: ("127.0.0.1", PORT))
        self._spawn(self._reconcile)
        return self

    def __exit__(self, *_: object) -> None:
        self.ended.set()
        self.threads[0].join()
        for pod in self.pods.values():
            pod.abandoned.set()
            pod.deleted.set()
            if pod.container:
                pod.container.stop(0)
        for thread in self.threads:
            thread.join()
        for forwarder in [self.api_forwarder, *self.forwarders.values()]:
            forwarder.close()
        self.inside.__exit__()
        self.outside.__exit__()

    def check(self) -> None:
        """Raises the error that has ended one of the threads."""
        if self.failure:
            raise self.failure

    def pod(self, name: str) -> Pod:
        """The latest pod with this name."""
        return [pod for pod in list(self.pods.values()) if pod.name == name][-1]

    def _spawn(self, job: Callable[[], None]) -> None:
        def run() -> None:
            try:
                job()
            except Exception as error:
                traceback.print_exc()
                self.failure = error

        self.threads.append(threading.Thread(target=run, daemon=True))
        self.threads[-1].start()

    def _items(self, path: str) -> list[Any]:
        return [item for item in self.api.items(path) if item["metadata"]["namespace"] in self.namespaces]

    def _reconcile(self) -> None:
        provisioned: set[str] = set()
        while not self.ended.wait(1):
            for claim in self._items("persistentvolumeclaims"):
                if claim["metadata"]["uid"] not in provisioned:
                    provisioned.add(claim["metadata"]["uid"])
                    self._provision(claim)
            self._route()
            for stored in self._items("pods"):
                uid, machine = stored["metadata"]["uid"], stored["spec"].get("nodeName")
                if machine and uid not in self.pods:
                    self.pods[uid] = Pod(self.shared, stored, self.inside.add(stored["metadata"]["name"]), self.machines[machine].address)
                    self._spawn(self.pods[uid].run)
                if machine and "deletionTimestamp" in stored["metadata"]:
                    self.pods[uid].deleted.set()

    def _provision(self, claim: Any) -> None:
        reference = {field: claim["metadata"][field] for field in ("name", "namespace", "uid")}
        spec = {"claimRef": reference, "capacity": claim["spec"]["resources"]["requests"], "accessModes": claim["spec"]["accessModes"],
                "csi": {"driver": "example.com", "volumeHandle": reference["uid"]}}
        self.api.request("POST", "persistentvolumes", {"metadata": {"name": reference["uid"]}, "spec": spec})

    def _route(self) -> None:
        """Makes names and ports follow the services, and the endpoints that the real controller has chosen for them."""
        names = {"kubernetes.default.svc": self.proxy.address}
        endpoints: dict[tuple[str, str], tuple[str, int]] = {}
        for part in self._items("/apis/discovery.k8s.io/v1/endpointslices"):
            service, namespace = part["metadata"]["labels"]["kubernetes.io/service-name"], part["metadata"]["namespace"]
            for endpoint in part["endpoints"] or []:
                if endpoint["conditions"]["ready"]:
                    address, name = endpoint["addresses"][0], f"{service}.{namespace}.svc.cluster.local"
                    endpoints |= {(name, port["name"]): (address, port["port"]) for port in part["ports"]}
                    if pod := endpoint.get("hostname"):
                        # The second name is for a search path.
                        names |= {f"{pod}.{name}": address, f"{pod}.{service}": address}

        wanted: dict[tuple[Host, int, str], str] = {}
        for service in self._items("services"):
            metadata, spec = service["metadata"], service["spec"]
            name = f"{metadata['name']}.{metadata['namespace']}.svc.cluster.local"
            fronts = []
            if spec["type"] == "LoadBalancer":
                fronts = [(self._balancer(name, service), "port")]
            elif spec["type"] == "NodePort":
                fronts = [(machine, "nodePort") for machine in self.machines.values()]
            elif spec["clusterIP"] != "None":
                if name not in self.service_hosts:
                    self.service_hosts[name] = self.inside.add(name)
                fronts = [(self.service_hosts[name], "port")]
                names |= dict.fromkeys([name, metadata["name"]], self.service_hosts[name].address)
            wanted |= {(host, port[field], name): port["name"] for host, field in fronts for port in spec["ports"]}

        self.endpoints = endpoints
        if names != self.names.addresses:
            self.names.set(names)
        for key in self.forwarders.keys() - wanted.keys():
            self.forwarders.pop(key).close()
        for key in wanted.keys() - self.forwarders.keys():
            host, port, name = key
            self.forwarders[key] = Forwarder(host, ("0.0.0.0", port), self.proxy, functools.partial(self._endpoint, name, wanted[key]))

    def _endpoint(self, service: str, port: str) -> tuple[str, int] | None:
        return self.endpoints.get((service, port))

    def _balancer(self, name: str, service: Any) -> Host:
        metadata = service["metadata"]
        if name not in self.balancers:
            self.balancers[name] = self.outside.add(name)
        host = self.balancers[name]
        if not service["status"]["loadBalancer"]:
            status = {"loadBalancer": {"ingress": [{"ip": host.address}]}}
            self.api.request("PATCH", f"namespaces/{metadata['namespace']}/services/{metadata['name']}/status", {"status": status})
        public = metadata.get("annotations", {}).get("external-dns.alpha.kubernetes.io/hostname")
        if public and public not in self.outside_names.addresses:
            self.outside_names.add(public, host.address)
        return host
