"""A root on a real file system that fills up. ``programs/full_disk/recover.py`` also takes larger disks."""

import subprocess
import sys
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT
from harness.tied import tied

pytestmark = [pytest.mark.slow, pytest.mark.netns]

PROGRAM = Path(__file__).parent / "programs" / "full_disk" / "recover.py"


@pytest.mark.parametrize(("kind", "way"), [("permanent", "arguments"), ("local", "results")])
def test_root_recovers_from_a_full_disk(tmp_path, monkeypatch, kind, way):
    monkeypatch.setenv("PYTHONPATH", str(PROJECT))
    argv = ["unshare", "--mount", sys.executable, str(PROGRAM), str(tmp_path), "40", kind, way]
    result = subprocess.run(tied(argv), capture_output=True, text=True, timeout=2 * TEST_TIMEOUT_S, check=False)

    assert result.returncode == 0, result.stderr
    notice, recovery = result.stdout.splitlines()
    assert "disk" in notice
    assert "MB more needed" in notice or kind == "local"  # a local swarm has the amount in its hint
    assert str(tmp_path) in notice
    assert recovery.startswith(f"{way} recovered")
