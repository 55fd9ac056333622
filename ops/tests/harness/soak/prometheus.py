"""A Prometheus with the alert rules and the intervals that the project ships."""
import contextlib
import json
import urllib.request
from pathlib import Path
from typing import Any, Self

from ..cluster import wait
from ..ports import free_ports
from ..script import ROOT
from ..server import Server


class Prometheus:
    """Runs while the context is entered."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.address = f"127.0.0.1:{free_ports(1)}"

    def __enter__(self) -> Self:
        self.directory.mkdir()
        settings = {
            "global": {"scrape_interval": "15s", "evaluation_interval": "15s"},
            "rule_files": [str(ROOT / "ops/deploy/prometheus/alerts.yml")],
            "scrape_configs": [{"job_name": "strandline", "file_sd_configs": [{"files": [str(self.directory / "targets.json")]}]}],
        }
        (self.directory / "prometheus.yml").write_text(json.dumps(settings))
        command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={self.address}"]
        self.server = Server(command, self.directory / "server.txt")
        wait("Prometheus to load the rules", self._has_rules, 120, every=0.5)
        return self

    def __exit__(self, *_: object) -> None:
        self.server.stop()

    def scrape(self, addresses: str) -> None:
        """Replaces the targets."""
        draft = self.directory / "targets.new"
        draft.write_text(json.dumps([{"targets": addresses.split(","), "labels": {"strandline_cluster": "soak"}}]))
        draft.rename(self.directory / "targets.json")

    def firing(self) -> list[dict[str, str]]:
        """The labels of each alert that fires."""
        return [alert["labels"] for alert in self._get("alerts")["alerts"] if alert["state"] == "firing"]

    def scraped(self) -> int:
        """The number of targets whose last scrape succeeded."""
        return sum(target["health"] == "up" for target in self._get("targets")["activeTargets"])

    def _has_rules(self) -> bool:
        self.server.check()
        with contextlib.suppress(OSError):
            return bool(self._get("rules")["groups"])
        return False

    def _get(self, route: str) -> dict[str, Any]:
        with urllib.request.urlopen(f"http://{self.address}/api/v1/{route}", timeout=60) as response:
            return json.load(response)["data"]
