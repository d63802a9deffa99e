"""A few seeds of ``scripts/checks/generated_programs``."""

import signal
import subprocess
import sys

import pytest

from harness.generated_programs.generator import BOTH_LANES, RESUMED, Program
from harness.generated_programs.runner import Runner
from harness.scene import PROJECT
from harness.tied import tied

pytestmark = pytest.mark.slow


def check(*arguments):
    script = [sys.executable, PROJECT / "scripts/checks/generated_programs", *arguments, "--jobs=3"]
    return subprocess.run(tied(script, death_signal=signal.SIGTERM), capture_output=True, text=True, check=False)


@pytest.mark.parametrize("seeds", ["1,3,7", pytest.param("2,4,10", marks=pytest.mark.exhaustive)])
def test_programs_without_a_login_equal_python(seeds):
    done = check("own-lane", seeds)

    assert done.returncode == 0, done.stdout + done.stderr


def compare(caller, program, total_s):
    runner = Runner(caller, caller.directory, total_s)
    found = runner.run_swarm(program)
    assert found.outcome == runner.get_expected(program), found.messages
    return found


@pytest.mark.parametrize(
    ("seed", "reuses"), [(2, True), (9, False), pytest.param(83, True, marks=pytest.mark.exhaustive)]
)
def test_programs_that_resume_equal_python(caller, seed, reuses):
    """Program 9 empties the log that its calls append to, so they must run again."""
    found = compare(caller, Program(seed, RESUMED), total_s=2)

    assert bool(found.reused_calls) == reuses, found.messages


@pytest.mark.parametrize("seed", [2, pytest.param(10, marks=pytest.mark.exhaustive)])
def test_programs_that_use_a_worker_equal_python(caller, lab, seed):
    found = compare(caller, Program(seed, BOTH_LANES), total_s=8)

    assert min(found.own_calls, found.worker_calls) > 0, found.messages


def test_a_command_that_changes_the_results_fails_the_check(tmp_path):
    swarm = tmp_path / "swarm"
    swarm.write_text('#!/bin/sh\n"$@" | tr 7 8\n')
    swarm.chmod(0o755)
    (tmp_path / "python").symlink_to(sys.executable)

    done = check("own-lane", "3", f"--swarm={swarm}")

    assert done.returncode == 1
    assert " 1 differs\n" in done.stdout, done.stdout + done.stderr
