"""Writes a wheel (PEP 427) and prints its path, for ops/package/wheel: write_wheel.py PROGRAM VERSION DIRECTORY"""
import base64
import hashlib
import platform
import re
import stat
import subprocess
import sys
import zipfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
METADATA = """\
Metadata-Version: 2.1
Name: strandline
Version: {version}
Summary: A replicated event-streaming broker for Kafka clients, with fixtures for pytest
License: Apache-2.0
Classifier: Framework :: Pytest
Requires-Python: >=3.14
Requires-Dist: pytest>=7
"""
# Libraries that a manylinux wheel may expect on each system.
SYSTEM_LIBRARY = re.compile(r"(libc|libm|libdl|librt|libpthread|libgcc_s|ld-linux[\w-]*)\.so\.\d+")


def platform_tag(program: Path) -> str:
    """Names the oldest system that can run the program, so that pip refuses older ones (PEP 600)."""
    machine = platform.machine()
    if platform.system() == "Darwin":
        # Python may run under Rosetta.
        return "macosx_11_0_" + subprocess.check_output(["lipo", "-archs", program], text=True).strip()
    headers = subprocess.check_output(["objdump", "--private-headers", program], text=True)
    minors = [int(minor) for minor in re.findall(r"\bGLIBC_2\.(\d+)", headers)]
    if minors and all(map(SYSTEM_LIBRARY.fullmatch, re.findall(r"NEEDED\s+(\S+)", headers))):
        return f"manylinux_2_{max(minors)}_{machine}"
    return f"linux_{machine}"


def record_line(name: str, content: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
    return f"{name},sha256={digest},{len(content)}\n"


def write(program: Path, version: str, directory: Path) -> Path:
    stem, tag = f"strandline-{version}", f"py3-none-{platform_tag(program)}"
    script, info = f"{stem}.data/scripts/strandline", f"{stem}.dist-info"
    files = {
        "pytest_strandline.py": (HERE / "pytest_strandline.py").read_bytes(),
        script: program.read_bytes(),
        f"{info}/LICENSE": (HERE.parents[2] / "LICENSE").read_bytes(),
        f"{info}/METADATA": METADATA.format(version=version).encode(),
        f"{info}/WHEEL": f"Wheel-Version: 1.0\nGenerator: strandline\nRoot-Is-Purelib: false\nTag: {tag}\n".encode(),
        f"{info}/entry_points.txt": b"[pytest11]\nstrandline = pytest_strandline\n",
    }
    files[f"{info}/RECORD"] = ("".join(record_line(*file) for file in files.items()) + f"{info}/RECORD,,\n").encode()
    path = directory / f"{stem}-{tag}.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        for name, content in files.items():
            entry = zipfile.ZipInfo(name)
            entry.external_attr = (stat.S_IFREG | (0o755 if name == script else 0o644)) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED)
    return path


if __name__ == "__main__":
    print(write(Path(sys.argv[1]), sys.argv[2], Path(sys.argv[3])))
