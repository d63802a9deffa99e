"""A new machine for the one-line installer, and the files that it would download from PyPI."""

from __future__ import annotations

import contextlib
import io
import os
import shutil
import subprocess
import sys
import tomllib
import zipfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest import mock

from uv import find_uv_bin

from harness.scene import PROJECT
from harness.tied import make_run_directory
from rendezvous.api.installer.python import read_builds
from swarm.installer.install import _DEPENDENCIES, SOURCE_PACKAGES, _hash_dependencies
from swarm.installer.python import WORKER_PYTHON
from swarm.system.downloads.files import ensure_wheel, name_file

#: The user "nobody".
USER_ID = 65534
#: All that the line may use. It finds no Python, bzip2 or unzip.
PROGRAMS = (
    *("cat", "chmod", "curl", "grep", "gzip", "head", "mkdir", "mv", "rm", "sh", "sha256sum", "tail", "tar"),
    *("mktemp", "uname"),
)
HOME_NAME = "Zoë d'Été $HOME"
INSTALLATION = ".local/share/task-swarm/worker-program"
WORKER_LOCK = "swarm/installer/worker.txt"


def _run_uv_pip(*arguments: str | Path, platform: str, python: str = WORKER_PYTHON) -> str:
    """Run ``uv pip`` with pip's index and the installer's rules for wheels, and return its output."""
    command = [find_uv_bin(), "pip", *arguments, "--no-deps"]
    command += ["--only-binary=:all:", *(f"--no-binary={name}" for name in SOURCE_PACKAGES)]
    command += [f"--python-platform={platform}", f"--python-version={python}", f"--python={sys.executable}"]
    command += ["--system-certs", "--no-python-downloads", "--quiet"]
    environment = os.environ | {"MACOSX_DEPLOYMENT_TARGET": "14.0"}
    if index := os.environ.get("PIP_INDEX_URL"):
        environment["UV_DEFAULT_INDEX"] = index
    return subprocess.check_output(command, cwd=PROJECT, env=environment, text=True)


def resolve_locks(platform: str, *locks: str, python: str = WORKER_PYTHON) -> list[dict[str, Any]]:
    """Return the file of each package in some of the installer's locks, for one of uv's platforms.

    This fails if a package would need a compiler there.
    """
    paths = [f"swarm/installer/{lock}.txt" for lock in locks]
    output = _run_uv_pip("compile", *paths, "--format=pylock.toml", platform=platform, python=python)
    packages = tomllib.loads(output)["packages"]
    return [package["wheels"][0] if "wheels" in package else package["sdist"] for package in packages]


def copy_packages(files: list[dict[str, Any]], directory: Path) -> None:
    """Put some packages in a directory. The user's cache keeps them for later runs."""

    def copy(file: dict[str, Any]) -> None:
        shutil.copyfile(ensure_wheel(file["url"], file["hashes"]["sha256"]), directory / name_file(file["url"]))

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(copy, files))


def _hash_worker_dependencies() -> bytes:
    """Return the digest that the installer computes in the Python that the line has unpacked."""
    wheel: Any = io.BytesIO()
    with zipfile.ZipFile(wheel, "w") as archive:
        archive.write(PROJECT / WORKER_LOCK, WORKER_LOCK)
    with mock.patch.object(sys, "base_prefix", f"python-{read_builds()['linux-64'].sha256[:12]}"):
        return _hash_dependencies(wheel)


class NewMachine:
    """An empty home, a few programs, and a directory that stands in for PyPI."""

    def __init__(self, directory: Path) -> None:
        self.home = directory / HOME_NAME
        self.programs = directory / "bin"
        self.index = directory / "index"
        self.installation = self.home / INSTALLATION
        for path in (self.home, self.programs, self.index):
            path.mkdir()
        for name in PROGRAMS:
            self.link_program(name)

    def link_program(self, name: str, program: str | None = None) -> None:
        (self.programs / name).unlink(missing_ok=True)
        (self.programs / name).symlink_to(shutil.which(program or name))

    def replace_curl_with_wget(self) -> None:
        (self.programs / "curl").unlink()
        self.link_program("wget")

    def add_program(self, name: str, script: str) -> None:
        (self.programs / name).unlink(missing_ok=True)
        (self.programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.programs / name).chmod(0o755)

    def build_command(self, line: str, *, program: tuple[str, ...] = ("sh", "-c")) -> list[str]:
        """Return the command that types a line in the machine's shell."""
        variables = {"HOME": self.home, "PATH": self.programs, "PIP_NO_INDEX": 1, "PIP_FIND_LINKS": self.index}
        variables |= {"LANG": "C.UTF-8", "PYTHONUNBUFFERED": 1}
        return ["env", "-i", "-C", str(self.home), *(f"{k}={v}" for k, v in variables.items()), *program, line]

    def build_user_command(self, line: str) -> list[str]:
        """Return the command that runs a line as the home's owner, who is not root."""
        os.chown(self.home, USER_ID, USER_ID)
        user = ("setpriv", f"--reuid={USER_ID}", f"--regid={USER_ID}", "--clear-groups", "--pdeathsig=KILL")
        return [*user, *self.build_command(f"exec {line}")]

    @contextlib.contextmanager
    def lend_dependencies(self) -> Iterator[None]:
        """Let the line copy the worker's dependencies from an earlier version, instead of running pip.

        That version has only a ``.pth`` file, so all later ones share one copy of the packages and their bytecode.
        """
        shared = self.home.with_name("dependencies")
        _run_uv_pip("install", "-r", WORKER_LOCK, "--target", shared, platform="x86_64-manylinux_2_28")
        earlier = self.installation / "packages-earlier"
        earlier.mkdir(parents=True)
        (earlier / "dependencies.pth").write_text(f"{shared}\n")
        (earlier / _DEPENDENCIES).write_bytes(_hash_worker_dependencies())
        yield
        shutil.rmtree(earlier)

    def list_files(self) -> list[Path]:
        return [path for path in self.home.rglob("*") if not path.is_dir()]


@contextlib.contextmanager
def new_machine() -> Iterator[NewMachine]:
    """Create a machine outside pytest's directory, which other users cannot enter."""
    directory = make_run_directory("swarm-one-line")
    directory.chmod(0o755)
    try:
        yield NewMachine(directory)
    finally:
        shutil.rmtree(directory)
