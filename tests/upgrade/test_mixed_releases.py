"""Callers and workers of the previous release, which is taken from Git's history, work with today's.

To add a scenario, put a program in ``scenarios``. It must print and write the same with ``swarm python`` as with
``python``. If its first line starts with ``# swarm python``, the rest of that line gives the options.
"""

import compileall
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import attrs
import pytest

from tests.acceptance.harness import PROJECT, Root, Scene, command
from tests.package_index import write_files
from tests.patience import TEST_TIMEOUT_S
from tests.tied import tied
from tests.upgrade import code_program, releases

pytestmark = [pytest.mark.long, pytest.mark.xdist_group("mixed-releases")]

PREVIOUS = "0.4.0"
SCENARIOS = sorted(Path(__file__).with_name("scenarios").glob("*.py"))
OPTIONS_PREFIX = "# swarm python"
MPMATH = "import types\nmp = types.SimpleNamespace(prec=53)\n"


@attrs.frozen
class Caller:
    """A user with the release in ``source``, whose root has only a worker of the other release."""

    root: Root
    source: Path
    home: Path

    def run(self, directory, *arguments):
        environment = releases.build_environment(self.home, self.source, self.root)
        done = subprocess.run(
            tied(arguments),
            cwd=directory,
            env=environment,
            capture_output=True,
            text=True,
            timeout=TEST_TIMEOUT_S,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done

    def list_completed(self):
        return {task["id"] for task in self.root.api.call("GET", "/v1/tasks", status="completed").ok()["items"]}


@pytest.fixture(scope="module")
def previous(tmp_path_factory):
    source = releases.extract_release(PREVIOUS, tmp_path_factory.mktemp("release") / PREVIOUS)
    compileall.compile_dir(source / "swarm", quiet=1)  # callers and sandboxes write no bytecode
    return source


@pytest.fixture(scope="module", params=["old caller", "old worker"])
def caller(request, previous, tmp_path_factory):
    with Scene(tmp_path_factory.mktemp("mixed")) as scene:
        root = scene.root("--p2p", "off")
        releases.allow_code(root)
        is_worker_old = request.param == "old worker"
        worker = releases.start_worker(root, previous if is_worker_old else PROJECT, name="alice")
        assert (worker.listing()["version"] == PREVIOUS) == is_worker_old
        releases.create_home(scene.directory / "home")
        yield Caller(root, PROJECT if is_worker_old else previous, scene.directory / "home")


def create_project(directory, program):
    directory.mkdir()
    shutil.copy(program, directory)
    (directory / "mpmath.py").write_text(MPMATH)
    return directory


def read_files(directory):
    return {str(path.relative_to(directory)): path.is_dir() or path.read_bytes() for path in directory.rglob("*")}


@pytest.mark.parametrize("program", SCENARIOS, ids=lambda program: program.stem)
def test_program_prints_and_writes_the_same_as_with_python(caller, program, tmp_path):
    first_line = program.read_text().partition("\n")[0]
    options = shlex.split(first_line.removeprefix(OPTIONS_PREFIX)) if first_line.startswith(OPTIONS_PREFIX) else []
    plain = create_project(tmp_path / "plain", program)
    sent = create_project(tmp_path / "sent", program)
    expected = caller.run(plain, "python", program.name)
    earlier = caller.list_completed()

    done = caller.run(sent, *command("swarm"), "python", *options, program.name)

    assert (done.stdout, read_files(sent)) == (expected.stdout, read_files(plain)), done.stderr
    assert caller.list_completed() > earlier, done.stderr


def test_pool_returns_values_files_and_errors(caller, tmp_path):
    shutil.copy(code_program.__file__, tmp_path)
    (tmp_path / code_program.PRICES_FILE).write_text(code_program.PRICES)

    done = caller.run(tmp_path, sys.executable, "code_program.py", "finished")

    assert done.stdout == "Quote(price=Decimal('6.20'), currency='EUR')\nASSAM\n('mate',)\n"


SHARING = """
import functools, multiprocessing, os, socket, sys, time
@functools.cache
def has_settings():
    return os.path.exists("settings.txt")
def work(number):
    time.sleep(0.1)
    return socket.gethostname(), number != 1 or has_settings()
with multiprocessing.Pool(2) as pool:
    while len({host for host, _ in pool.map(work, [0] * 40)}) < int(sys.argv[1]):
        pass
    print([pool.apply(work, [number])[1] for number in (1, 0, 1, 1)])
"""


def test_the_own_lane_works_beside_an_old_root_and_worker(previous, tmp_path):
    """Such a worker reports a missing file only once for each process, and such a root cannot return waiting calls."""
    write_files(tmp_path, {"project/sharing.py": SHARING, "project/settings.txt": ""})
    with Scene(tmp_path, cold_start=True, source=previous) as scene:
        root = scene.root("--p2p", "off")
        releases.allow_code(root)
        releases.start_worker(root, previous, name="alice")
        releases.create_home(tmp_path / "home")
        caller = Caller(root, PROJECT, tmp_path / "home")
        for arguments in (["sharing.py", "1"], ["--with-local", "sharing.py", "2"]):
            done = caller.run(tmp_path / "project", *command("swarm"), "python", *arguments)
            assert done.stdout == "[True, True, True, True]\n", done.stderr
