"""Write or check the lock files. Usage: python scripts/lock.py [--check | --upgrade]

A lock pins every dependency by hash and names no index. Its first line is a digest of the requirements in
pyproject.toml, so ``--check`` needs no network.
"""

from __future__ import annotations

import hashlib
import json
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PROJECT = ROOT / "pyproject.toml"

ROOT_ARGUMENTS = [PROJECT.name, "--extra=markdown", "--extra=postgres", "--extra=s3", "--constraint=locks/dev.txt"]
#: uv arguments per lock. ``root`` covers all commands, and ``dev`` constrains the versions.
LOCKS = {
    "dev": [PROJECT.name, "--all-extras"],
    "demo": [*ROOT_ARGUMENTS, "--extra=demo"],
    "root": ROOT_ARGUMENTS,
    "build": ["--group", f"{PROJECT.name}:build", "--constraint", "locks/dev.txt"],
    "conda": ["--group", f"{PROJECT.name}:conda"],
    "slither": ["--group", f"{PROJECT.name}:slither"],
}
#: The oldest supported Python. Newer versions get the same pins (``--universal``).
OLDEST_PYTHON = "3.11"


def hash_requirements() -> str:
    project = tomllib.loads(PROJECT.read_text())
    inputs = [
        project["project"]["requires-python"],
        sorted(project["project"]["dependencies"]),
        {extra: sorted(names) for extra, names in project["project"]["optional-dependencies"].items()},
        project["dependency-groups"],
        project["tool"]["uv"],
        LOCKS,
    ]
    return hashlib.sha256(json.dumps(inputs, sort_keys=True).encode()).hexdigest()


def header(name: str) -> str:
    return f"# {name}: written by scripts/lock.py for pyproject.toml {hash_requirements()[:16]}\n"


def path_of(name: str) -> Path:
    return ROOT / "locks" / f"{name}.txt"


def stale_locks() -> list[str]:
    return [
        name for name in LOCKS if not path_of(name).exists() or not path_of(name).read_text().startswith(header(name))
    ]


def write_locks() -> None:
    uv = shutil.which("uv", path=f"{Path(sys.executable).parent}:/usr/local/bin:/usr/bin")
    if uv is None:
        sys.exit("error: uv is not installed\n       run ./scripts/setup dev to install it")
    (ROOT / "locks").mkdir(exist_ok=True)
    for name, resolved in LOCKS.items():
        command = [uv, "pip", "compile", *resolved, "--universal", "--python-version", OLDEST_PYTHON, "--no-header"]
        command += ["--generate-hashes", "--no-emit-index-url", "--no-annotate", "--quiet", *sys.argv[1:]]
        # uv keeps the pins in an existing output file unless --upgrade is given.
        command += ["--output-file", str(path_of(name))]
        subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.DEVNULL)
        path_of(name).write_text(header(name) + path_of(name).read_text())
        print(f"wrote {path_of(name).relative_to(ROOT)}")


def main() -> None:
    if sys.argv[1:] != ["--check"]:
        write_locks()
    elif stale := stale_locks():
        sys.exit(f"error: lock files are out of date: {', '.join(stale)}\n       python scripts/lock.py")


if __name__ == "__main__":
    main()
