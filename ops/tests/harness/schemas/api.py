"""Plain requests to a registry, to check what clients did without relying on them."""
import json
import urllib.error
import urllib.request
from typing import Any


def call(url: str, body: Any = None, method: str | None = None) -> Any:
    """Returns the answer; raises RuntimeError if it is an error."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/vnd.schemaregistry.v1+json"}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=30) as answer:
            return json.load(answer)
    except urllib.error.HTTPError as error:
        raise RuntimeError(f"{request.get_method()} {url}: {error.code} {error.read().decode()[:300]}") from None


def versions(url: str, prefix: str = "") -> dict[tuple[str, int], dict[str, Any]]:
    """Every version that is not deleted, by subject (without `prefix`, which selects a context) and number."""
    subjects = call(f"{url}/subjects" + (f"?subjectPrefix={prefix}" if prefix else ""))
    return {(subject.removeprefix(prefix), version): call(f"{url}/subjects/{subject}/versions/{version}")
            for subject in subjects for version in call(f"{url}/subjects/{subject}/versions")}


def expect(what: str, found: Any, expected: Any) -> None:
    if found != expected:
        raise AssertionError(f"{what}: {found!r}, expected {expected!r}")
