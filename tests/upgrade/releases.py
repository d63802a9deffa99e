"""Earlier releases, from this repository's history, and callers that run programs with any release.

To run a command of a release by hand, such as a worker of 0.4.0:

    python -m tests.upgrade.releases 0.4.0 swarm-worker LINK --accept-code --data DIRECTORY
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import venv
from pathlib import Path
from typing import Final

from harness.package_index import Index
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, Root, Scene, Worker, command

COMMITS: Final = {
    "0.2.0": "d1a8c662",
    "0.3.0": "9d0fdfe1",
    "0.4.0": "ddb40dd8",
    "0.5.0": "7c85d8cc",
    "0.6.0": "37efd946",
    "0.7.0": "ee9ad1ee",
    "0.8.0": "1b12d707",
}


def extract_release(version: str, directory: Path) -> Path:
    """Write a release's packages to a new directory. They run with this checkout's dependencies."""
    directory.mkdir()
    archive = subprocess.check_output(["git", "archive", COMMITS[version], "swarm", "rendezvous"], cwd=PROJECT)
    subprocess.run(["tar", "x", "-C", directory], input=archive, check=True)
    return directory


def start_worker(root: Root, source: Path, *options: str, name: str) -> Worker:
    """Start a worker that accepts code, with the release in ``source``. It ends with the root's scene."""
    directory = root.scene.directory / name
    directory.mkdir()
    scene = root.scene.closing.enter_context(Scene(directory, cold_start=source != PROJECT, source=source))
    environment = {**Index(directory / "index").environment, "HOME": str(directory), "UV_PYTHON_DOWNLOADS": "never"}
    return scene.worker(root, "--p2p", "off", "--accept-code", *options, name=name, env=environment)


def create_home(directory: Path) -> None:
    """Create a user's home directory, with a virtual environment that has no packages."""
    venv.create(directory / "venv", symlinks=True)
    (directory / "project").mkdir(exist_ok=True)


def build_environment(home: Path, source: Path, root: Root | None) -> dict[str, str]:
    """Return the variables of a user who has the release in ``source``. Without a root, calls run locally."""
    environment = {
        "HOME": str(home),
        "PATH": f"{home}/venv/bin:/usr/bin:/bin",
        "PYTHONPATH": str(source),
        "PYTHONDONTWRITEBYTECODE": "1",
        "PIP_CONFIG_FILE": os.devnull,
        "UV_OFFLINE": "1",
        "TZ": "UTC",
    }
    if root is not None:
        environment |= {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}
    return environment


def allow_code(root: Root, *options: str, name: str = "operator") -> None:
    """Let the operator's key send code."""
    process = root.scene.start("allow", ["swarm-root", "code", "allow", name, "--data", str(root.data), *options])
    assert process.wait(TEST_TIMEOUT_S) == 0, root.scene.tails()


def main(version: str, program: str, *arguments: str) -> int:
    with tempfile.TemporaryDirectory() as directory:
        source = extract_release(version, Path(directory, version))
        # Without -P, a checkout in the working directory would come before the release.
        python, *options = command(program)
        return subprocess.call([python, "-P", *options, *arguments], env={**os.environ, "PYTHONPATH": str(source)})


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
