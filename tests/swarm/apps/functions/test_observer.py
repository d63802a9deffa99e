"""What the observer of sent code reports, and that calls do not notice it."""

import json
import os
import subprocess
import sys

import pytest

from harness.package_index import write_files
from swarm.apps.functions.programs import list_missing_imports
from swarm.content.environment import UNKNOWN_PROGRAM, Kind

PROGRAM = """
import inspect, json, os, pathlib, pickle, shutil, subprocess
from swarm.apps.functions.observer import Observer
shell = subprocess.getoutput
observer = Observer(pathlib.Path("code").absolute())
observer.install()
{}
print(json.dumps(observer.report(has_failed=False).observations))
"""
LIBRARY = """
import os, shutil, subprocess
subprocess.getoutput("name=probed; $name-on-import"), shutil.which("optional")
def search(name):
    return [os.path.isfile(os.path.join(directory, name)) for directory in os.get_exec_path()]
"""


@pytest.fixture
def observe(tmp_path):
    """A function that runs some statements under an observer, and returns the names of one kind of observation."""

    def observe(statements, kind=Kind.PROGRAM):
        variables = {"PATH": "/usr/bin:/bin", "HOME": str(tmp_path / "home"), "TMPDIR": str(tmp_path / "tmp")}
        command = [sys.executable, "-c", PROGRAM.format(statements)]
        done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return {name for one, name in json.loads(done.stdout) if one == kind}

    write_files(tmp_path, {"tmp/file": "", "library.py": LIBRARY, "extra/late": "", "run.sh": "# /a/b\n/opt/absent"})
    (tmp_path / "home").mkdir()
    (tmp_path / "extra/late").chmod(0o755)
    return observe


@pytest.fixture
def _access_times(tmp_path):
    if os.statvfs(tmp_path).f_flag & getattr(os, "ST_NOATIME", -1):
        pytest.skip("the file system has no access times")


@pytest.mark.usefixtures("_access_times")
def test_only_the_programs_that_were_looked_for_and_not_found_are_reported(observe):
    statements = """
os.system("echo printed > /dev/null; command -v probed; echo | xargs indirect 2> /dev/null")
import library
library.search("by-library"), shutil.which("by-which"), os.spawnlp(os.P_WAIT, "in-fork", "in-fork")
import concurrent.futures
concurrent.futures.ThreadPoolExecutor().submit(shell, "sh run.sh").result()
os.environ["PATH"] += ":extra"
shell("late")
"""
    assert observe(statements) == {"probed", "indirect", "by-library", "by-which", "in-fork", "/opt/absent"}


@pytest.mark.usefixtures("_access_times")
def test_a_later_search_does_not_hide_one_for_an_unknown_program(observe):
    statements = "shell('name=com; ${name}puted'), shutil.which('second'), shell('third')"
    assert observe(statements) == {UNKNOWN_PROGRAM, "second", "third"}


@pytest.mark.usefixtures("_access_times")
def test_a_search_by_a_long_script_on_the_path_is_named(observe, tmp_path):
    (tmp_path / "extra/late").write_text("#!/bin/sh\n" + ": padding\n" * 10_000 + "command -v lfs; ls /opt/absent")
    assert observe("os.environ['PATH'] = 'extra:' + os.environ['PATH']; shell('late')") == {"lfs"}


@pytest.mark.parametrize(
    ("command", "missing"),
    [
        ("/environment/bin/python helper.py", ["absent", "also_absent"]),
        ("python3 -m absent.tool --version", ["absent"]),
        ("python -c import json; from absent import x", ["absent"]),
        ("cat helper.py -m five", []),
    ],
)
def test_the_imports_of_another_python_are_looked_up(tmp_path, command, missing):
    write_files(
        tmp_path, {"helper.py": "import absent\nimport pytest\nimport own\n", "own.py": "from also_absent import x"}
    )
    assert list(list_missing_imports(command, str(tmp_path))) == missing


def test_wrapped_functions_look_like_the_originals(observe):
    statements = """
for function in (open, os.stat, os.system):
    assert inspect.isbuiltin(function) and repr(function) == f"<built-in function {function.__name__}>"
    assert pickle.loads(pickle.dumps(function)) is function
assert os.stat.__self__.__name__ == "posix" and "follow_symlinks" in inspect.signature(os.stat).parameters
assert inspect.isfunction(shutil.which) and shutil.which.__code__.co_name == "which"
os.path.exists("")
"""
    assert observe(statements, Kind.PATH) == set()
