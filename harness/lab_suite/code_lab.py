"""A swarm on loopback whose requesters run the files in ``programs`` as sent code, through either interface.

Example:
    ::

        lab = CodeLab(scene)
        lab.start_worker("attic", "--processes", "3")
        for interface in INTERFACES:
            reports = lab.start_program(interface, "alice", "model.py", 3, 0.2, 150).finish()
"""

from __future__ import annotations

import itertools
import json
import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Any

from harness.lab_suite.commands import OWNER, build_user_prefix
from harness.package_index import Index
from harness.patience import TEST_TIMEOUT_S
from harness.scene import ChildProcess, Scene, Worker, command, run, until
from swarm.content.environment import OWN_PYTHON

POOL = "Pool"
DROP_IN = "swarm python"
INTERFACES = (POOL, DROP_IN)
#: Unlike the developer's own interpreter, every user can read this one.
SYSTEM_PYTHON = f"/usr/bin/python{OWN_PYTHON}"


class Program:
    """A requester's running program."""

    def __init__(self, process: ChildProcess) -> None:
        self.process = process

    def read_reports(self) -> list[dict[str, Any]]:
        """Return what the program has passed to ``report`` so far."""
        *lines, _unfinished = self.process.out.read_text().split("\n")
        return [json.loads(line) for line in lines if line.startswith("{")]

    def wait_for_reports(self, count: int, within_s: float = TEST_TIMEOUT_S) -> list[dict[str, Any]]:
        what = f"{count} reports of {self.process.name}"
        until(lambda: len(self.read_reports()) >= count, what, within_s=within_s, guard=[self.process])
        return self.read_reports()

    def finish(self, within_s: float = TEST_TIMEOUT_S) -> list[dict[str, Any]]:
        """Wait for the program to succeed, and return its reports."""
        assert self.process.wait(within_s) == 0, self.process.tail()
        assert "runs on this machine" not in self.process.log.read_text(), self.process.tail()
        return self.read_reports()


class CodeLab:
    """A root, workers that accept code, and requesters that send it.

    Args:
        scene: The owner of the processes.
        root_options: Further options of the root.
        owner: The user that runs the workers. This needs root privileges, ``SYSTEM_PYTHON`` and a checkout that the
            user can read, so tests pass None for the current user.
    """

    def __init__(self, scene: Scene, *root_options: str, owner: str | None = OWNER) -> None:
        self.scene = scene
        self.root = scene.root("--p2p", "off", *root_options)
        self.index = Index(scene.directory / "index")
        self.project = scene.directory / "project"
        shutil.copytree(Path(__file__).with_name("programs"), self.project)
        self.project.chmod(0o700)
        self._owner = owner
        self._worker_program = ["swarm-worker"] if owner is None else self._install_worker(owner)
        self._keys: dict[str, str] = {}
        self._numbers = itertools.count(1)

    def _install_worker(self, owner: str) -> list[str]:
        """Give another user an environment with this one's packages, and return its ``swarm-worker`` command."""
        self.scene.directory.chmod(0o711)
        environment = self.scene.directory / "worker-environment"
        subprocess.run([SYSTEM_PYTHON, "-m", "venv", "--without-pip", environment], check=True)
        (environment / f"lib/python{OWN_PYTHON}/site-packages/project.pth").write_text(sysconfig.get_path("purelib"))
        return [*build_user_prefix(owner), str(environment / "bin/python"), *command("swarm-worker")[1:]]

    def operate(self, *arguments: str) -> str:
        """Run ``swarm-root``, and return its output."""
        done = run("swarm-root", *arguments, "--data", str(self.root.data))
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def get_key(self, requester: str) -> str:
        """Return a requester's key, which is added on first use."""
        if requester not in self._keys:
            self._keys[requester] = self.operate("keys", "add", "requester", requester, "--allow-code")
        return self._keys[requester]

    def start_worker(self, name: str, *options: str, wait: bool = True, **variables: str) -> Worker:
        home = self.scene.directory / f"home-{name}"
        home.mkdir(mode=0o700)
        if self._owner is not None:
            shutil.chown(home, self._owner)
        env = {"HOME": str(home), "PATH": "/usr/bin:/bin", "UV_PYTHON_DOWNLOADS": "never"}
        env |= self.index.environment | variables
        options = ("--accept-code", "--p2p", "off", "--name", name, *options)
        worker = Worker(self.scene, self.root, options, name=name, link=self.root.join_link, netns=None, env=env)
        worker.program, worker.data = self._worker_program, home / "worker"
        worker.start()
        if wait:
            worker.wait_listed()
        return worker

    def start_program(self, interface: str, requester: str, file: str, *arguments: object, **variables: str) -> Program:
        """Start a file of ``programs``, whose ``open_executor`` then uses the given interface."""
        env = {"SWARM_URL": self.root.login_url, "SWARM_KEY": self.get_key(requester), "LAB_INTERFACE": interface}
        env |= {"HOME": str(self.scene.directory / f"home-{requester}"), "PIP_CONFIG_FILE": os.devnull}
        env |= {"PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin", **self.index.environment, **variables}
        python = [sys.executable] if interface == POOL else [*command("swarm"), "python", "--no-local"]
        argv = ["env", "-C", str(self.project), "-u", "PYTHONPATH", *python, file, *map(str, arguments)]
        return Program(self.scene.start(f"{requester}-{next(self._numbers)}", argv, env=env))
