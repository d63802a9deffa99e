"""Recorder of two interrupted runs of ``swarm python``: one on the local swarm, and one on a worker.

``scripts/dev/old_data --drop-ins`` calls ``record``. The result has each run's home directory, with its journal, and
what the run printed. The remote run also has its root's data, with tasks that no worker has taken.
"""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Final

from swarm.content.environment import OWN_PYTHON
from tests.acceptance.harness import Root, Scene, command, until
from tests.package_index import list_files, write_files
from tests.patience import TEST_TIMEOUT_S
from tests.upgrade import releases
from tests.upgrade.store_crawls import delete_machine_files
from tests.upgrade.store_functions import ROOT_OPTIONS

PROGRAM: Final = "drop_in_program.py"
OUTPUT: Final = "output.txt"
#: Journals and tasks have absolute paths, so the program always sees its home directory here.
HOME: Final = Path("/srv")


def start_program(home: Path, source: Path, root: Root | None, *options: str) -> subprocess.Popen[str]:
    """Start the program with the release in ``source``. Its other processes are killed with it, as in a power cut."""
    releases.create_home(home)
    sandbox = ["bwrap", "--dev-bind", "/", "/", "--bind", str(home), str(HOME), "--chdir", str(HOME / "project")]
    sandbox += ["--unshare-pid", "--proc", "/proc", "--die-with-parent"]
    if root is None:
        arguments = ["--local", PROGRAM, "local"]
    else:
        arguments = ["--files", "data", "--files", "results", PROGRAM, "remote"]
    return subprocess.Popen(
        [*sandbox, *command("swarm"), "python", *options, *arguments],
        env=releases.build_environment(HOME, source, root),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def install_metadata(home: Path, version: str) -> None:
    """Make the program's environment list a version of this project, as it does after ``pip install``."""
    files = {path: text for path, text in list_files("task_swarm", version).items() if ".dist-info/" in path}
    write_files(home / f"venv/lib/python{OWN_PYTHON}/site-packages", files)


def record(code: Path, directory: Path) -> None:
    """Fill ``directory`` by running the release in ``code``."""
    version = (code / "pyproject.toml").read_text().partition('\nversion = "')[2].partition('"')[0]
    for place, interrupt in (("local", _interrupt_local), ("remote", _interrupt_remote)):
        home = directory / place
        (home / "project").mkdir(parents=True)
        shutil.copy(Path(__file__).with_name(PROGRAM), home / "project")
        install_metadata(home, version)
        (home / OUTPUT).write_text(interrupt(code, home))
        for name in ("venv", ".cache", "project/data", "project/results"):
            shutil.rmtree(home / name)
    delete_machine_files(directory)


def _interrupt_local(code: Path, home: Path) -> str:
    output, errors = start_program(home, code, None).communicate("die\n", TEST_TIMEOUT_S)
    assert output.count("Quote") == 2, errors
    return output


def _interrupt_remote(code: Path, home: Path) -> str:
    with tempfile.TemporaryDirectory() as scratch, Scene(Path(scratch), cold_start=True, source=code) as scene:
        root = scene.root(*ROOT_OPTIONS)
        releases.allow_code(root)
        worker = releases.start_worker(root, code, name="alice")
        with start_program(home, code, root) as program:
            scene.closing.callback(program.kill)
            output = "".join(program.stdout.readline() for _ in range(4))
            assert output.count("Quote") == 2, program.stderr.read()
            worker.process.stop()
            print(file=program.stdin, flush=True)
            until(lambda: len(root.api.call("GET", "/v1/tasks", status="pending").ok()["items"]) >= 2, "the tasks")
            program.kill()
        root.process.stop()
        shutil.move(root.data, home)
    return output
