"""A short version of ``scripts/checks/lab broken-beside-busy``."""

import pytest

from harness.lab_suite.code_lab import DROP_IN, POOL, CodeLab
from harness.lab_suite.faults_code import check_busy_workers
from harness.scene import Scene


@pytest.mark.sandbox
def test_sent_code_waits_for_the_healthy_worker(tmp_path):
    with Scene(tmp_path) as scene:
        cases = [(DROP_IN, "map"), (POOL, "submit")]
        check_busy_workers(CodeLab(scene, owner=None), healthy=1, calls=12, busy_s=0.0, cases=cases)
