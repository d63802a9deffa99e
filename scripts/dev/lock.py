"""Write or check the lock files. Usage: python scripts/lock.py [--check | --upgrade | --python]

A lock pins every dependency by hash and names no index. Its first line is a digest of the requirements in
pyproject.toml, so ``--check`` needs no network. The Pythons that a root serves change only with ``--python``.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PROJECT = ROOT / "pyproject.toml"

#: uv arguments per lock. ``root`` covers all commands, and ``dev`` constrains the versions.
LOCKS = {
    "dev": [PROJECT.name, "--all-extras"],
    "root": [PROJECT.name, "--extra=markdown", "--extra=postgres", "--extra=s3", "--constraint=locks/dev.txt"],
    "build": ["--group", f"{PROJECT.name}:build", "--constraint", "locks/dev.txt"],
    "conda": ["--group", f"{PROJECT.name}:conda"],
    "slither": ["--group", f"{PROJECT.name}:slither"],
    "worker": [PROJECT.name, "--constraint=locks/dev.txt", "--excludes=locks/worker-excludes.in"],
    "worker-build": ["--group", f"{PROJECT.name}:worker-build", "--constraint=locks/dev.txt"],
    "worker-uv": ["--group", f"{PROJECT.name}:worker-uv", "--constraint=locks/dev.txt"],
}
#: The one-line installer reads these from the wheel.
PACKAGED = {"worker": "worker.txt", "worker-build": "build.txt", "worker-uv": "uv.txt"}
#: Its platforms, with the oldest system that each supports. ``swarm.installer.python`` checks for the same versions.
SYSTEMS = {
    "linux-64": {"__unix": "0", "__linux": "4.18", "__glibc": "2.28"},
    "linux-aarch64": {"__unix": "0", "__linux": "4.18", "__glibc": "2.28"},
    "osx-arm64": {"__unix": "0", "__osx": "14.0"},
    "win-64": {"__win": "10"},
}
#: What the worker's own Python includes beside the interpreter.
WORKER_PROGRAMS = {"linux-64": ("bubblewrap",)}
#: Python requires these, but a worker has no windows, and links no programs.
UNUSED_CONDA_PACKAGES = ("ld_impl", "pip", "tk")
#: The oldest supported Python. Newer versions get the same pins (``--universal``).
OLDEST_PYTHON = "3.11"


def hash_requirements() -> str:
    project = tomllib.loads(PROJECT.read_text())
    inputs = [
        project["project"]["requires-python"],
        sorted(project["project"]["dependencies"]),
        {extra: sorted(names) for extra, names in project["project"]["optional-dependencies"].items()},
        project["dependency-groups"],
        LOCKS,
        [line for line in (ROOT / "locks/worker-excludes.in").read_text().splitlines() if line[:1].isalnum()],
    ]
    return hashlib.sha256(json.dumps(inputs, sort_keys=True).encode()).hexdigest()


def header(name: str) -> str:
    return f"# {name}: written by scripts/lock.py for pyproject.toml {hash_requirements()[:16]}\n"


def path_of(name: str) -> Path:
    if name in PACKAGED:
        return ROOT / "swarm/installer" / PACKAGED[name]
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


def write_python_lock() -> None:
    from rendezvous.api.installer.python import write_archive
    from swarm.content.environment import PYTHONS
    from swarm.installer.python import LOCK_FILE, WORKER_PYTHON

    lock: dict[str, dict[str, object]] = {version: {} for version in PYTHONS}
    for version, builds in lock.items():
        for platform in SYSTEMS:
            is_for_worker = version == WORKER_PYTHON
            if platform == "win-64" and not is_for_worker:  # it runs no sent code
                continue
            packages = solve_packages(version, WORKER_PROGRAMS.get(platform, ()) if is_for_worker else (), platform)
            if packages is None:
                print(f"conda-forge has no Python {version} for {platform}", flush=True)
                if is_for_worker:
                    os._exit(1)
                continue
            with tempfile.TemporaryDirectory() as directory:
                builds[platform] = {"sha256": write_archive(packages, Path(directory, "python")), "packages": packages}
    LOCK_FILE.write_text(json.dumps(lock, indent=2) + "\n")
    print(f"wrote {LOCK_FILE.relative_to(ROOT)}", flush=True)
    os._exit(0)  # do not finalize the interpreter while rattler's threads run


def solve_packages(version: str, programs: Sequence[str], platform: str) -> dict[str, str] | None:
    """Return the digests of the packages for a Python and some programs by their paths, or None if any is missing."""
    import installer

    from rendezvous.api.installer.python import CHANNEL

    sys.path.append(str(installer.install_rattler()))
    import rattler
    from rattler.exceptions import SolverError

    virtual = [
        rattler.GenericVirtualPackage(rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0"))
        for name, version in SYSTEMS[platform].items()
    ]
    solution = rattler.solve(
        [CHANNEL],
        [f"python {version}.*", *programs],
        platforms=[platform, "noarch"],
        virtual_packages=virtual,
        constraints=[f"python_abi * *_cp{version.replace('.', '')}"],  # a free-threaded build's name ends with "t"
    )
    try:
        records = asyncio.run(solution)
    except SolverError:
        return None
    return {
        f"{record.subdir}/{record.file_name}": record.sha256.hex()
        for record in sorted(records, key=lambda record: record.file_name)
        if not record.name.normalized.startswith(UNUSED_CONDA_PACKAGES)
    }


def main() -> None:
    if sys.argv[1:] == ["--python"]:
        write_python_lock()
    elif sys.argv[1:] != ["--check"]:
        write_locks()
    elif stale := stale_locks():
        sys.exit(f"error: lock files are out of date: {', '.join(stale)}\n       python scripts/lock.py")


if __name__ == "__main__":
    main()
