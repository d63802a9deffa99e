"""Short versions of the scenarios in ``scripts/checks/lab``."""

import pytest

from harness.lab_suite.code_lab import INTERFACES
from harness.lab_suite.faults import BrokenWorkerLab, check_bad_inputs, check_broken_worker, check_spot_checked_job
from harness.lab_suite.faults_calls import validate_twice, work
from harness.lab_suite.sharing import open_code_lab, run_long_calls, run_models
from harness.scene import Scene


@pytest.mark.exhaustive
def test_broken_worker_is_blamed_and_bad_inputs_are_not(tmp_path):
    with Scene(tmp_path) as scene:
        lab = BrokenWorkerLab(scene)
        check_bad_inputs(lab, validate_twice, range(0, 40, 20), calls=40)
        check_broken_worker(lab, "file", work, calls=40)
        check_spot_checked_job(lab, calls=30)


@pytest.mark.sandbox
@pytest.mark.exhaustive
def test_jobs_keep_their_processes_and_stay_within_their_shares(tmp_path):
    with Scene(tmp_path) as scene:
        lab = open_code_lab(scene, owner=None)
        run_models(lab, INTERFACES * 2, load_s=1.0, call_s=0.1, calls=30)
        for interface in INTERFACES:
            run_long_calls(lab, interface, long_s=1.0, long_calls=3)
        assert lab.operate("keys", "cores", "requester-0", "1") == "requester-0\tlimit 1 core"
        assert run_models(lab, INTERFACES[:1], load_s=0.1, call_s=0.01, calls=6)["loads"] == 1
