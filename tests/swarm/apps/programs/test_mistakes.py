"""The messages for small mistakes and interruptions."""

import importlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import swarm
from harness.patience import TEST_TIMEOUT_S
from harness.scene import command
from harness.tied import tied
from swarm.apps.functions.code.packing import collect_project
from swarm.apps.programs.imitation.sources import find_edited, restore_imported
from swarm.content.locations import Location


def run(*words, **variables):
    return subprocess.run(
        tied(words), env=os.environ | variables, timeout=TEST_TIMEOUT_S, capture_output=True, text=True, check=False
    )


def test_the_executor_names_the_pool_that_accepts_hosts():
    with pytest.raises(TypeError, match=r"use swarm\.multiprocessing\.Pool"):
        swarm.Pool(on="lab1")


@pytest.mark.slow
def test_an_option_for_programs_names_its_command():
    assert "swarm python --on" in run(*command("swarm"), "--on", "lab1", "count.py").stderr


@pytest.mark.slow
def test_a_failure_to_add_a_host_names_no_option_of_another_command():
    errors = run(*command("swarm"), "hosts", "add", "--yes", "env false").stderr
    assert "env false: failed" in errors
    assert "--on" not in errors


def test_an_interrupted_start_prints_nothing(tmp_path):
    (tmp_path / "swarm_imports.py").write_text("raise KeyboardInterrupt")
    startup = Path(swarm.__file__).with_name("apps") / "programs/launcher/startup"

    done = run(sys.executable, "-c", "print(1)", PYTHONPATH=f"{tmp_path}:{startup}", SWARM_LAUNCH="{}")

    assert (done.returncode, done.stdout, done.stderr) == (-signal.SIGINT, "", "")


@pytest.mark.slow
def test_a_calls_traceback_begins_in_its_function():
    program = "import multiprocessing\ndef divide(x): 1 / x\nmultiprocessing.Pool(2).map(divide, [0])"
    errors = run(*command("swarm"), "python", "--local", "-c", program).stderr
    assert errors.split("Traceback (most recent call last):\n")[1].splitlines()[0].endswith("in divide"), errors


def test_a_module_whose_functions_were_reloaded_in_place_is_sent_again(tmp_path, monkeypatch):
    file = tmp_path / "reloaded_tools.py"
    file.write_text("import math\ndef scale(x): return 2 * x")
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module(file.stem)
    monkeypatch.setitem(sys.modules, file.stem, sys.modules.pop(file.stem))

    def send():
        project = restore_imported(collect_project([Location(file.stem, "")], (), None))
        assert find_edited(project) is None
        return project.contents[Path(file.name)]

    first = send()
    edited = "def scale(x): return math.sqrt(x)"
    file.write_text(f"import math\n{edited}")
    assert send() == first

    module.scale.__code__ = compile(edited, file, "exec").co_consts[0]  # as IPython's autoreload does
    assert send() == file.read_bytes()
