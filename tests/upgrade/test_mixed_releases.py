"""Callers and workers of the previous releases, which are taken from Git's history, work with today's.

To add a scenario, put a program in ``scenarios``. It must print and write the same with ``swarm python`` as with
``python``. If its first line starts with ``# swarm python``, the rest of that line gives the options.
"""

import compileall
import functools
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import attrs
import pytest

import swarm
from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, Root, Scene, command
from harness.tied import tied
from tests.upgrade import code_program, releases

pytestmark = [pytest.mark.long, pytest.mark.xdist_group("mixed-releases")]

PREVIOUS = "0.6.0"
FIRST_WITH_DROP_INS = "0.4.0"
#: The releases of a caller, its root and the worker. None is this checkout.
SWARMS = {
    "old caller": (PREVIOUS, None, None),
    "old worker": (None, None, PREVIOUS),
    "old root": (None, PREVIOUS, None),
    "oldest caller": (FIRST_WITH_DROP_INS, None, None),
    "oldest worker": (None, None, FIRST_WITH_DROP_INS),
}
SCENARIOS = sorted(Path(__file__).with_name("scenarios").glob("*.py"))
OPTIONS_PREFIX = "# swarm python"
MPMATH = "import types\nmp = types.SimpleNamespace(prec=53)\n"


@attrs.frozen
class Caller:
    """A user with the release in ``source``, whose root has one worker."""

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
def get_source(tmp_path_factory):
    @functools.cache
    def get(version):
        if version is None:
            return PROJECT
        source = releases.extract_release(version, tmp_path_factory.mktemp("release") / version)
        compileall.compile_dir(source / "swarm", quiet=1)  # callers and sandboxes write no bytecode
        return source

    return get


@pytest.fixture(scope="module", params=SWARMS)
def caller(request, get_source, tmp_path_factory):
    caller_version, root_version, worker_version = SWARMS[request.param]
    directory = tmp_path_factory.mktemp("mixed")
    with Scene(directory, cold_start=root_version is not None, source=get_source(root_version)) as scene:
        root = scene.root("--p2p", "off")
        releases.allow_code(root)
        worker = releases.start_worker(root, get_source(worker_version), name="alice")
        assert worker.listing()["version"] == (worker_version or swarm.__version__)
        releases.create_home(directory / "home")
        yield Caller(root, get_source(caller_version), directory / "home")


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


INHERITED = """
import math, numpy, swarm
SETS = [set([7, 15]), frozenset([7, 15])]
ROWS = [math.nan, numpy.nan]  # the call does not use NumPy, so the worker lacks it
def describe():
    return [*map(list, SETS)], math.nan in ROWS, ROWS
with swarm.ProcessPoolExecutor(2, with_local=False) as pool:
    print(*pool.submit(describe).result())
"""


@pytest.mark.parametrize("caller", ["oldest worker"], indirect=True)
def test_an_old_worker_keeps_the_order_of_sets_and_the_identity_of_nans(caller, tmp_path):
    (tmp_path / "inherited.py").write_text(INHERITED)
    earlier = caller.list_completed()

    done = caller.run(tmp_path, sys.executable, "inherited.py")

    assert done.stdout == "[[15, 7], [15, 7]] True [nan, nan]\n"
    assert caller.list_completed() > earlier, done.stderr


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


def test_the_own_lane_works_beside_an_old_root_and_worker(get_source, tmp_path):
    """Such a worker reports a missing file only once for each process, and such a root cannot return waiting calls."""
    previous = get_source(FIRST_WITH_DROP_INS)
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
