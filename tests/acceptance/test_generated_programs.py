"""A few seeds of ``scripts/checks/generated_programs``."""

import signal
import subprocess
import sys

import pytest

from harness.scene import PROJECT
from harness.tied import tied


def check(*arguments):
    script = [sys.executable, PROJECT / "scripts/checks/generated_programs", *arguments, "--jobs=3"]
    return subprocess.run(tied(script, death_signal=signal.SIGTERM), capture_output=True, text=True, check=False)


def test_programs_without_a_login_equal_python():
    done = check("own-lane", "1-4,7,10")

    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(("mode", "seeds", "seconds"), [("resumed", "2,9,83", 2), ("both-lanes", "2,10", 12)])
def test_programs_that_resume_or_use_a_worker_equal_python(mode, seeds, seconds):
    # On a busy machine, a program may end before the worker has joined, or before any result has been recorded.
    for factor in (1, 6):
        done = check(mode, seeds, f"--seconds={seconds * factor}")
        assert f" {len(seeds.split(','))} equal\n" in done.stdout, done.stdout + done.stderr
        if done.returncode == 0:
            break

    assert done.returncode == 0, done.stdout


def test_a_command_that_changes_the_results_fails_the_check(tmp_path):
    swarm = tmp_path / "swarm"
    swarm.write_text('#!/bin/sh\n"$@" | tr 7 8\n')
    swarm.chmod(0o755)
    (tmp_path / "python").symlink_to(sys.executable)

    done = check("own-lane", "3", f"--swarm={swarm}")

    assert done.returncode == 1
    assert " 1 differs silently\n" in done.stdout, done.stdout + done.stderr
