"""Callers and workers of the previous releases, which are taken from Git's history, work with today's.

To add a scenario, put a program in ``scenarios``. It must print and write the same with ``swarm python`` as with
``python``. A line such as ``# swarm: --files out`` gives the options.
"""

import compileall
import functools
import shutil
import sys
from pathlib import Path

import pytest

import swarm
from harness.caller import Caller
from harness.package_index import write_files
from harness.scene import PROJECT, Scene
from swarm.client import Client
from tests.upgrade import code_program, releases

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("mixed-releases")]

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
MPMATH = "import types\nmp = types.SimpleNamespace(prec=53)\n"


def log_in(root, source):
    """Return a user who has the release in ``source``."""
    home = root.scene.directory / "home"
    releases.create_home(home)
    caller = root.scene.closing.enter_context(Caller(home, releases.build_environment(home, source, root)))
    caller.client = root.scene.closing.enter_context(Client(root.url, root.operator_key))
    return caller


def count_completed(caller):
    return len(list(caller.client.tasks(status="completed")))


@pytest.fixture(scope="module")
def get_source(tmp_path_factory, needs_git):
    @functools.cache
    def get(version):
        if version is None:
            return PROJECT
        source = releases.extract_release(version, tmp_path_factory.mktemp("release") / version)
        compileall.compile_dir(source / "swarm", quiet=1)  # callers and sandboxes write no bytecode
        return source

    return get


@pytest.fixture(
    scope="module",
    params=[pytest.param(name, marks=[pytest.mark.exhaustive] if name == "oldest caller" else []) for name in SWARMS],
)
def caller(request, get_source, tmp_path_factory, needs_sandbox):
    caller_version, root_version, worker_version = SWARMS[request.param]
    directory = tmp_path_factory.mktemp("mixed")
    with Scene(directory, cold_start=root_version is not None, source=get_source(root_version)) as scene:
        root = scene.root("--p2p", "off")
        releases.allow_code(root)
        worker = releases.start_worker(root, get_source(worker_version), name="alice")
        assert worker.listing()["version"] == (worker_version or swarm.__version__)
        yield log_in(root, get_source(caller_version))


@pytest.mark.parametrize("program", SCENARIOS, ids=lambda program: program.stem)
def test_program_prints_and_writes_the_same_as_with_python(caller, program, tmp_path, request):
    if (request.node.callspec.params["caller"], program.stem) == ("oldest caller", "shared_chunks"):
        pytest.skip("0.4.0 divides the chunks itself, which no worker can correct")
    copy = Path(shutil.copy(program, tmp_path))
    (tmp_path / "mpmath.py").write_text(MPMATH)
    expected = caller.run_copy(copy, None)
    earlier = count_completed(caller)

    found = caller.run_copy(copy, [])

    assert expected.result.exit_code == 0, expected.messages
    assert found.result == expected.result, found.messages
    assert count_completed(caller) > earlier, found.messages


def test_pool_returns_values_files_and_errors(caller, tmp_path):
    shutil.copy(code_program.__file__, tmp_path)
    (tmp_path / code_program.PRICES_FILE).write_text(code_program.PRICES)

    done = caller.run(sys.executable, "code_program.py", "finished", cwd=tmp_path)

    assert done.returncode == 0, done.stderr
    assert done.stdout == "Quote(price=Decimal('6.20'), currency='EUR')\nASSAM\n('mate',)\n"


INHERITED = """
import math, numpy, swarm
SETS = [set([7, 15]), frozenset([7, 15])]
ROWS = [math.nan, numpy.nan]  # the call does not use NumPy, so the worker lacks it
def describe():
    return [*map(list, SETS)], math.nan in ROWS, ROWS
with swarm.ProcessPoolExecutor(2) as pool:
    print(*pool.submit(describe).result())
"""


@pytest.mark.parametrize("caller", ["old caller", "old worker", "old root"], indirect=True)
def test_sets_keep_their_order_and_nans_their_identity(caller, tmp_path, request):
    (tmp_path / "inherited.py").write_text(INHERITED)
    earlier = count_completed(caller)

    done = caller.run(sys.executable, "inherited.py", cwd=tmp_path)

    assert done.returncode == 0, done.stderr
    assert done.stdout == "[[15, 7], [15, 7]] True [nan, nan]\n"
    runs_here = request.node.callspec.params["caller"] == "old worker"
    assert (count_completed(caller) == earlier) == runs_here, done.stderr
    assert ("older workers" in done.stderr) == runs_here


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


@pytest.mark.sandbox
def test_the_own_lane_works_beside_an_old_root_and_worker(get_source, tmp_path):
    """Such a worker reports a missing file only once for each process, and such a root cannot return waiting calls."""
    previous = get_source(FIRST_WITH_DROP_INS)
    write_files(tmp_path, {"project/sharing.py": SHARING, "project/settings.txt": ""})
    with Scene(tmp_path, cold_start=True, source=previous) as scene:
        root = scene.root("--p2p", "off")
        releases.allow_code(root)
        releases.start_worker(root, previous, name="alice")
        caller = log_in(root, PROJECT)
        for arguments in (["sharing.py", "1"], ["--with-local", "sharing.py", "2"]):
            done = caller.run_swarm(*arguments, cwd=tmp_path / "project")
            assert done.returncode == 0, done.stderr
            assert done.stdout == "[True, True, True, True]\n", done.stderr
