"""A worker process runs with any list of applications."""

import pytest

from harness.custom_worker import MODULES_FILE
from swarm.executors.function import FunctionExecutor
from swarm.worker.application import WorkerApplication

pytestmark = pytest.mark.slow


async def shout(task, tools):
    return {"text": task.spec["text"].upper()}


class Shouting(WorkerApplication):
    labels = ("loud",)

    def __init__(self):
        self.executors = {"shout": FunctionExecutor(shout)}


@pytest.mark.parametrize(
    ("applications", "kind", "spec"),
    [((), "noop", {"size": 10}), (("tests.acceptance.test_worker_applications:Shouting",), "shout", {"text": "tea"})],
    ids=["none", "third"],
)
def test_worker_loads_only_its_applications(scene, applications, kind, spec):
    root = scene.root("--p2p", "off")
    worker = scene.worker(root, "--p2p", "off", name="alice", applications=applications)

    job = root.api.submit([{"kind": kind, "spec": spec}])["job"]

    assert root.api.wait_done(job, guard=[worker.process])["counts"] == {"completed": 1}
    assert set(worker.listing()["kinds"]) == {"noop", kind}
    assert ("loud" in worker.listing()["labels"]) == bool(applications)
    assert worker.process.stop() == 0
    modules = (worker.data / MODULES_FILE).read_text().split()
    assert "swarm.worker.run" in modules
    assert [name for name in modules if name.startswith("swarm.apps")] == []
