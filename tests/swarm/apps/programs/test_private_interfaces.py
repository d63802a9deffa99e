"""The list of private interfaces is true, and a program that lacks one runs as under ``python``."""

import importlib.util
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from harness.caller import Caller
from swarm.apps.programs import private_interfaces
from swarm.apps.programs.launcher.runtime import prepare_runtime
from swarm.apps.programs.private_interfaces import DEPENDENCIES, LIBRARIES, OPTIONAL, find_missing
from swarm.content.environment import OWN_PYTHON, PYTHONS
from swarm.errors import ConfigurationError

PROJECT = Path(__file__).parents[4]
LIST = Path(private_interfaces.__file__)
POOLS = """
import concurrent.futures, multiprocessing, sys
import joblib, multiprocess, pandas
{damage}
multiprocessing.set_start_method("fork")
multiprocess.set_start_method("fork")
with multiprocessing.Pool(2) as pool, multiprocess.Pool(2) as other:
    print(type(pool), pool.map(abs, [-1]), type(other), other.map(abs, [-2]))
with concurrent.futures.ProcessPoolExecutor(2) as executor:
    print(type(executor), list(executor.map(abs, [-3])))
for backend in ("loky", "multiprocessing"):
    parallel = joblib.Parallel(2, backend=backend)
    print(type(parallel._backend), parallel(joblib.delayed(abs)(n) for n in (-4, -5)))
"""


@pytest.mark.slow
@pytest.mark.other_python
@pytest.mark.parametrize("version", PYTHONS)
def test_every_supported_python_has_its_interfaces(version):
    python = sys.executable
    if version != OWN_PYTHON:
        python = subprocess.check_output([PROJECT / "scripts/dev/install", "python", version], text=True).strip()
    source = f"""if True:
        import runpy, sys
        listed = runpy.run_path({str(LIST)!r})
        is_standard = lambda owner: owner.partition(".")[0] in sys.stdlib_module_names
        optional = {{owner: names for owner, names in listed["OPTIONAL"].items() if is_standard(owner)}}
        print(listed["find_missing"](listed["PYTHON"]), listed["find_missing"](optional))
    """
    assert subprocess.check_output([python, "-I", "-S", "-c", source], text=True) == "None None\n"


@pytest.mark.slow
@pytest.mark.parametrize("interfaces", [DEPENDENCIES, LIBRARIES, OPTIONAL], ids=["own", "libraries", "optional"])
def test_the_installed_libraries_have_their_interfaces(interfaces):
    packages = {owner: re.split("[.:]", owner)[0] for owner in interfaces}
    absent = {package for package in packages.values() if importlib.util.find_spec(package) is None}
    assert absent <= {"IPython", "loky", "xarray"}  # joblib has a copy of loky
    assert find_missing({owner: names for owner, names in interfaces.items() if packages[owner] not in absent}) is None


def test_an_unknown_name_is_missing():
    assert find_missing({"multiprocessing.pool:Pool": "_cache _caches"}) == "multiprocessing.pool.Pool._caches"
    assert find_missing({"multiprocessing.pools": "Pool"}) == "multiprocessing.pools.Pool"


@pytest.fixture
def caller(tmp_path, shared_cache):
    with Caller(tmp_path, {"HOME": str(tmp_path), "XDG_CACHE_HOME": shared_cache}) as user:
        user.activate(sys.prefix)
        yield user


@pytest.mark.slow
def test_a_library_without_an_interface_gets_the_standard_pools(caller):
    source = POOLS.format(damage="del pandas._config.config._get_root")
    expected = caller.run("python", "main.py", files={"main.py": source})
    done = caller.run_swarm("--with-local", "main.py")
    assert (done.returncode, done.stdout) == (0, expected.stdout)
    reason = "because this version of pandas lacks pandas._config.config._get_root"
    assert " ".join(done.stderr.split()) == f"The program runs as under python, {reason}."

    done = caller.run_swarm("--no-local", "main.py")
    assert (done.returncode, done.stdout) == (1, "")
    assert f"cannot use workers, {reason}" in " ".join(done.stderr.split())


@pytest.mark.slow
def test_imported_drop_ins_use_the_standard_pools_too(caller):
    source = """
        import joblib, multiprocessing, swarm, swarm.joblib, swarm.multiprocessing
        multiprocessing.set_start_method("fork")
        del joblib._store_backends
        with swarm.multiprocessing.Pool(2, with_local=True) as pool, swarm.ProcessPoolExecutor(2) as executor:
            print(type(pool).__module__, pool.map(abs, [-1]), list(executor.map(abs, [-2])))
            print(executor._executor_manager_thread.is_alive())
        with joblib.parallel_config("swarm", with_local=True):
            print(type(joblib.Parallel(2)._backend).__name__)
    """
    done = caller.run("python", "main.py", files={"main.py": source})
    assert done.stdout == "multiprocessing.pool [1] [2]\nTrue\nLokyBackend\n"
    assert done.stderr.count("runs as under python") == 1


@pytest.mark.slow
def test_a_python_without_an_interface_runs_the_program_plainly(caller, tmp_path):
    prefix = tmp_path / "python"
    library = prefix / f"lib/python{OWN_PYTHON}"
    library.mkdir(parents=True)
    for directory in (library.parent, library):
        for entry in Path(sys.base_prefix, directory.relative_to(prefix)).iterdir():
            if entry.name not in (library.name, "random.py", "__pycache__"):
                (directory / entry.name).symlink_to(entry)
    original = Path(sys.base_prefix, library.relative_to(prefix), "random.py").read_text()
    (library / "random.py").write_text(re.sub(r"\b_inst\b", "_instance", original))
    (prefix / "bin").mkdir()
    python = shutil.copy(Path(sys.executable).resolve(), prefix / "bin/python")
    caller.activate(prefix)

    done = caller.run_source("import multiprocessing as mp; print(type(mp.get_context('fork').Pool(1)).__module__)")
    assert (done.returncode, done.stdout) == (0, "multiprocessing.pool\n")
    assert " ".join(done.stderr.split()) == f"The program runs as under python, because {python} lacks random._inst."
    assert caller.run_swarm("--no-local", "main.py").returncode == 2


@pytest.mark.slow
@pytest.mark.parametrize("abi", ["cpython-314t-x86_64-linux-gnu", "cpython-313d-darwin", "pypy311-pp73"])
def test_an_untested_build_is_refused(tmp_path, abi):
    python = tmp_path / "python"
    python.write_text(f"#!/bin/sh\necho {OWN_PYTHON} {abi}")
    python.chmod(0o755)
    with pytest.raises(ConfigurationError, match=f"untested build of Python .{abi}"):
        prepare_runtime(str(python))


@pytest.mark.slow
def test_the_check_imports_no_library(caller):
    modules = sorted({owner.partition(":")[0] for owner in LIBRARIES})
    source = f"""
        import multiprocessing, sys
        with multiprocessing.Pool(1) as pool:
            print(type(pool).__module__, sys.modules.keys() & {modules})
    """
    assert caller.run_source(source).stdout == "swarm.apps.programs.process_pool set()\n"
