"""An import from another product: Apicurio Registry from Maven Central, through its Confluent-compatible API."""
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ..clients import home
from ..cluster import Cluster, wait
from . import api, samples
from .api import expect
from .samples import FIRST, SECOND, TYPES, Schema

VERSION = "2.3.1.Final"
CONTEXT = ".apicurio"


def install(log: Path) -> Path:
    """Returns the program."""
    folder = home("apicurio") / VERSION
    if not (folder / ".installed").exists():
        folder.mkdir(parents=True, exist_ok=True)
        with open(log, "a") as out:
            for step in (["mvn", "--batch-mode", "--quiet", "dependency:copy", "-DoutputDirectory=.",
                          f"-Dartifact=io.apicurio:apicurio-registry-app:{VERSION}:tar.gz:all"],
                         ["tar", "-xzf", f"apicurio-registry-app-{VERSION}-all.tar.gz"]):
                subprocess.run(step, cwd=folder, stdout=out, stderr=subprocess.STDOUT, check=True, timeout=900)
        (folder / ".installed").touch()
    return folder / f"apicurio-registry-app-{VERSION}-runner.jar"


@contextmanager
def running(port: int, directory: Path) -> Iterator[str]:
    """Starts an empty registry that keeps its data in memory, and yields its address."""
    log, url = directory / "apicurio.txt", f"http://127.0.0.1:{port}/apis/ccompat/v6"
    command = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-Dquarkus.http.host=127.0.0.1", f"-Dquarkus.http.port={port}",
               "-jar", str(install(log))]

    def answers() -> bool:
        if process.poll() is not None:
            raise RuntimeError(f"Apicurio has ended; see {log}")
        try:
            return api.call(f"{url}/subjects") == []
        except (OSError, RuntimeError):
            return False

    with open(log, "a") as out, subprocess.Popen(command, cwd=directory, stdout=out, stderr=subprocess.STDOUT) as process:
        try:
            wait("Apicurio to answer", answers, 180, every=0.5)
            yield url
        finally:
            process.kill()


def register(url: str, subject: str, schema: Schema) -> None:
    references = [{name: each[name] for name in ("name", "subject", "version")} for each in schema["references"]]
    api.call(f"{url}/subjects/{subject}/versions", {"schemaType": schema["type"], "schema": schema["text"], "references": references})


def import_from(cluster: Cluster, port: int, directory: Path) -> str:
    ours, prefix = f"http://127.0.0.1:{cluster.http_port}", f":{CONTEXT}:"

    def imported(source: str) -> dict[tuple[str, int], dict[str, Any]]:
        cluster.cli("schema", "import", "--from", source, "--context", CONTEXT)
        found = api.versions(ours, prefix)
        expect("the ids", {key: each["id"] for key, each in found.items()}, {key: each["id"] for key, each in api.versions(source).items()})
        return found

    with running(port, directory) as source:
        # The gap that this leaves in the ids shows that they are copied and not counted again.
        register(source, "gone", samples.items("gone")[0])
        api.call(f"{source}/subjects/gone", method="DELETE")
        for kind in TYPES:
            name, text = samples.ADDRESS[kind]
            register(source, name, samples.plain(kind, text))
            for version in (FIRST, SECOND):
                register(source, f"{kind}-value", samples.parcel(kind, version))
        register(source, "copy-value", samples.parcel("AVRO", FIRST))
        api.call(f"{source}/config/AVRO-value", {"compatibility": "FULL"}, "PUT")

        found = imported(source)
        expect("the repeated import", imported(source), found)
        for kind in TYPES:
            expect(f"the type of {kind}-value", found[f"{kind}-value", 2].get("schemaType", "AVRO"), kind)
        expect("the compatibility", api.call(f"{ours}/config/{prefix}AVRO-value")["compatibilityLevel"], "FULL")
        register(source, "later", samples.items("later")[0])
        return f"{len(imported(source))} versions with equal ids; a repetition changes nothing"
