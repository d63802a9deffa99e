"""A root on a real file system that fills up. ``programs/full_disk/recover.py`` also takes larger disks."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT
from harness.tied import tied

pytestmark = [pytest.mark.slow, pytest.mark.netns]

PROGRAMS = Path(__file__).parent / "programs" / "full_disk"


def run_program(name, *arguments):
    argv = tied(["unshare", "--mount", sys.executable, str(PROGRAMS / name), *arguments])
    environment = {**os.environ, "PYTHONPATH": str(PROJECT)}
    result = subprocess.run(argv, env=environment, capture_output=True, text=True, timeout=TEST_TIMEOUT_S, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout


@pytest.mark.parametrize(("kind", "way"), [("permanent", "arguments"), ("local", "results")])
def test_root_recovers_from_a_full_disk(tmp_path, kind, way):
    notice, recovery = run_program("recover.py", str(tmp_path), "40", kind, way).splitlines()

    assert "disk" in notice
    assert "MB more needed" in notice
    assert str(tmp_path) in notice
    assert recovery.startswith(f"{way} recovered")


def test_local_pool_waits_on_a_full_disk_and_resumes(tmp_path):
    notice = run_program("resume.py", str(tmp_path))

    assert "disk is nearly full" in notice
    assert str(tmp_path) in notice
