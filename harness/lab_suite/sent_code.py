"""A scenario in which unprivileged workers run sent code with real packages.

It needs root privileges, bubblewrap, Debian's python3 and a package index. All downloads happen before the namespaces
exist. The requester's programs are in ``sent_code_project``.
"""

from __future__ import annotations

import json
import os
import pwd
import shutil
import statistics
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import psutil
import uv

from harness.cpu_time import read_cpu_time
from harness.internet_check.deployment import Worker
from harness.lab_suite.commands import OWNER, build_user_prefix, run
from harness.lab_suite.networks import PROGRAM_TIMEOUT_S, deploy
from harness.network.internet import Host
from harness.package_index import Index
from harness.scene import PROJECT, ChildProcess, Scene
from swarm.protocol.identity import ETH_FILE

#: Unlike the developer's own interpreter, every user can read this one.
PYTHON = "/usr/bin/python3"
#: The only programs on a worker's PATH.
WORKER_PROGRAMS = ("bwrap",)
#: The scenario edits the helper once for each of these values.
SCALES = (15, 14, 13, 12, 11)
MAX_FIRST_RESULT_S = 3.0
FIRST_RESULT = "after an edit: first result from the pool's creation, s"


def download_index(directory: Path) -> Index:
    """Create a file index with scikit-learn and its dependencies, and psutil, which joblib loads if it can."""
    wheels = directory / "wheels"
    download = ("download", "--only-binary=:all:", "--dest", wheels, "scikit-learn", f"psutil=={psutil.__version__}")
    run(sys.executable, "-m", "pip", "--python", PYTHON, *download)
    index = Index(directory / "index")
    for wheel in wheels.iterdir():
        index.add_wheel(wheel)
    return index


def install_project(environment: Path) -> None:
    """Install the project as uv does by default, without bytecode. Its files are copies, so their owner can change."""
    run(uv.find_uv_bin(), "venv", "--python", PYTHON, environment)
    install = (uv.find_uv_bin(), "pip", "install", "--python", environment, "--system-certs", "--link-mode=copy")
    run(*install, "--no-deps", "--require-hashes", "-r", PROJECT / "locks/root.txt")
    run(*install, "--no-deps", "--reinstall", PROJECT)


class ScikitLearnLab:
    """A root, a requester that has scikit-learn, and an installation for workers that has not."""

    def __init__(self, scene: Scene) -> None:
        self.directory = scene.directory
        self.directory.chmod(0o711)
        self.index = download_index(self.directory)
        self.installation = self.directory / "worker-environment"
        self.python = self.directory / "requester-environment/bin/python"
        for environment in (self.installation, self.python.parents[1]):
            install_project(environment)
        self.programs = self.directory / "programs"
        self.programs.mkdir()
        for name in WORKER_PROGRAMS:
            (self.programs / name).symlink_to(str(shutil.which(name)))
        run("chown", "-hR", OWNER, self.installation)
        assert not list(self.installation.glob("lib/*/site-packages/numpy*"))
        index = self.index.directory.as_uri()
        run(uv.find_uv_bin(), "pip", "install", "-n", "--python", self.python, "--default-index", index, "scikit-learn")

        self.project = self.directory / "project"
        shutil.copytree(Path(__file__).with_name("sent_code_project"), self.project)
        shutil.copy(PROJECT / "harness/sent_functions.py", self.project)
        self.project.chmod(0o700)

        self.swarm = deploy(scene)
        self.router = self.swarm.internet.add_router("lab")
        self.swarm.start_root(self.router.add_host("server"), "--share")
        self.key = self.swarm.add_requester("--allow-code").read_text().strip()
        self.laptop = self.router.add_host("laptop")

    def _start(self, host: Host, name: str, user: str, variables: Mapping[str, object], *argv: object) -> ChildProcess:
        """Start a command as a user, with none of this process's environment variables."""
        account = pwd.getpwnam(user)
        home = self.swarm.get_home(host)
        home.mkdir(mode=0o700, exist_ok=True)
        os.chown(home, account.pw_uid, account.pw_gid)
        variables = {"HOME": home, "PATH": self.programs, "LANG": "C.UTF-8", **self.index.environment, **variables}
        assignments = [f"{key}={value}" for key, value in variables.items()]
        directory = home if user == OWNER else self.project
        command = (*build_user_prefix(user), "env", "-i", "-C", directory, *assignments, *argv)
        return self.swarm.start(host, *command, name=name)

    def start_worker(self, name: str, *more_options: str) -> Worker:
        host = self.router.add_host(name)
        data = self.swarm.get_home(host) / "worker"
        options = ("--accept-code", "--data", data, "--label", name, *more_options)
        process = self._start(host, name, OWNER, {}, self.installation / "bin/swarm-worker", self.swarm.link, *options)
        worker = Worker(name, host, process, data)
        self.swarm.workers.append(worker)
        self.swarm.wait_for(lambda: self.swarm.read_listing(worker).get("kinds"), f"{name} to join")
        assert psutil.Process(process.pid).username() == OWNER
        return worker

    def run_python(self, *arguments: object) -> str:
        """Run a program of the requester, and return its output."""
        variables = {"SWARM_URL": self.swarm.login_url, "SWARM_KEY": self.key}
        process = self._start(self.laptop, "requester", "root", variables, self.python, *arguments)
        assert process.wait(PROGRAM_TIMEOUT_S) == 0, process.tail()
        return process.out.read_text()

    def search(self) -> dict[str, Any]:
        """Run the search on the swarm, check that both workers gave the local results, and return its report."""
        before = [read_cpu_time(worker.process.pid) for worker in self.swarm.workers]
        started_at = time.monotonic()
        report: dict[str, Any] = json.loads(self.run_python("-m", "tuning.search"))
        report["started_at"] = started_at
        report["worker_cpu_s"] = statistics.mean(
            read_cpu_time(worker.process.pid).count_living_since(earlier)
            for worker, earlier in zip(self.swarm.workers, before, strict=True)
        )
        assert report["results"] == self.search_locally()
        assignees = {task["assignee"] for task in self.swarm.api.tasks_of(report["job"])}
        assert assignees == {self.swarm.read_listing(worker)["address"] for worker in self.swarm.workers}, assignees
        return report

    def search_locally(self) -> list[list[float]]:
        return list(json.loads(self.run_python("-m", "tuning.search", "--local"))["results"])


def check_cold_run(lab: ScikitLearnLab) -> dict[str, float]:
    lab.search_locally()  # as the user would have done, which writes the requester's bytecode

    def measure_builds() -> float:
        return statistics.mean(read_cpu_time(one.process.pid).reaped_s for one in lab.swarm.workers)

    before_s = measure_builds()
    report = lab.search()
    return {
        "cold run: first result from the pool's creation, s": report["first_at"] - report["pool_at"],
        "cold run: last result from the pool's creation, s": report["last_at"] - report["pool_at"],
        "cold run: last result from the program's start, s": report["last_at"] - report["started_at"],
        "cold run: CPU of a worker, building the environment, s": measure_builds() - before_s,
        "cold run: CPU of a worker, for all else, s": report["worker_cpu_s"],
    }


def check_edits(lab: ScikitLearnLab) -> dict[str, float]:
    """Check that each edit changes every result, and return the median times."""
    helper = lab.project / "tuning/features.py"
    source = helper.read_text()
    previous = lab.search_locally()
    runs = []
    for scale in SCALES:
        helper.write_text(source.replace("SCALE = 16", f"SCALE = {scale}"))
        report = lab.search()
        assert all(new != old for new, old in zip(report["results"], previous, strict=True))
        previous = report["results"]
        runs.append(
            {
                FIRST_RESULT: report["first_at"] - report["pool_at"],
                "after an edit: first result from the program's start, s": report["first_at"] - report["started_at"],
                "after an edit: last result from the program's start, s": report["last_at"] - report["started_at"],
                "after an edit: CPU of the program before the pool, s": report["cpu_before_pool_s"],
                "after an edit: CPU of the program until the first result, s": report["cpu_until_first_s"],
                "after an edit: CPU of a worker for the whole run, s": report["worker_cpu_s"],
            }
        )
    for worker in lab.swarm.workers:
        assert len(worker.process.events("environment_built")) == 1
    return {label: statistics.median(figures[label] for figures in runs) for label in runs[0]}


def check_guards(lab: ScikitLearnLab) -> None:
    worker = lab.start_worker("carol", "--processes", "2", "--max-memory", "400MB")
    diary = lab.swarm.get_home(worker.host) / "diary.txt"
    diary.write_text("private")
    shutil.chown(diary, OWNER)
    neighbour = lab.run_python("guards.py", worker.data / ETH_FILE, diary).strip()
    assert lab.swarm.api.task(neighbour).get("attempts", 0) <= 1


def check_sent_code(scene: Scene) -> dict[str, float]:
    """Check a scikit-learn search on two workers that have neither its code nor its packages, and their sandbox."""
    lab = ScikitLearnLab(scene)
    for name in ("alice", "bob"):
        lab.start_worker(name, "--processes", "1")  # so that each has a core on a machine with two
    figures = check_cold_run(lab) | check_edits(lab)
    lab.run_python("parallel.py")
    check_guards(lab)
    assert figures[FIRST_RESULT] < MAX_FIRST_RESULT_S, json.dumps(figures, indent=2)
    return figures


#: Each raises ``AssertionError`` if it misses a goal, and otherwise returns its figures.
SCENARIOS: dict[str, Callable[[Scene], dict[str, float]]] = {"sent-code": check_sent_code}
