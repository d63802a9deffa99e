"""The calls that 0.8.0 stored on Python 3.13 finish on a worker that has only another version."""

import shutil

import pytest

from harness.scene import Scene, until
from swarm.content.environment import OWN_PYTHON
from tests.upgrade.recordings import extract_recording
from tests.upgrade.store_functions import ROOT_OPTIONS, find_job


@pytest.mark.sandbox
@pytest.mark.slow
@pytest.mark.skipif(OWN_PYTHON == "3.13", reason="the worker would run the calls on its own Python")
def test_worker_gets_the_python_of_stored_calls_from_the_root(tmp_path):
    extract_recording("release_0.8.0.bytecode.tar.xz", tmp_path)
    (tmp_path / "bwrap").symlink_to(shutil.which("bwrap"))
    variables = {"UV_PYTHON_DOWNLOADS": "automatic", "UV_PYTHON_PREFERENCE": "only-system", "PATH": str(tmp_path)}
    with Scene(tmp_path / "remote") as scene:
        root = scene.root(*ROOT_OPTIONS)
        job = find_job(root, "drop_in_program")["id"]
        assert root.api.job(job)["counts"] == {"completed": 2, "pending": 3}

        worker = scene.worker(root, "--p2p", "off", "--accept-code", name="bob", env=variables)

        until(lambda: root.api.job(job)["counts"].keys() <= {"completed", "failed"}, "the pending tasks")
        assert root.api.job(job)["counts"] == {"completed": 4, "failed": 1}
        assert "UnknownTea" in scene.swarm("results", job, "--failed", code=4)  # the program expects this exception
        assert list(worker.data.glob("inputs/*/*/bin/python3.13"))
