"""The swarm runs without its applications, and accepts another one without a change to the core."""

import json

import httpx
import pytest

from harness.custom_worker import MODULES_FILE
from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD, paying_on
from harness.scene import PROJECT, noop, until
from harness.services.kubo import read_file, running_kubo
from rendezvous.chain.escrow import TaskState
from swarm.client import Client
from swarm.content.manifest import decode_manifest

pytestmark = pytest.mark.slow


def stop_and_list_modules(node):
    assert node.process.stop() == 0
    return (node.data / MODULES_FILE).read_text().split()


def select_applications(modules):
    return [name for name in modules if name.startswith(("rendezvous.apps", "swarm.apps"))]


@pytest.mark.kubo
def test_swarm_without_applications_pays_a_task_through_gossip_and_kubo(scene, hardhat, tmp_path):
    with paying_on(hardhat, tmp_path) as paid, running_kubo(tmp_path / "kubo") as kubo:
        root = scene.root(*paid.options, "--p2p", "on", "--ipfs", kubo.multiaddr, applications=())
        alice = scene.worker(root, "--want", "off", name="alice", applications=())
        until(lambda: alice.listing().get("gossip"), "alice to hear gossip")
        before = paid.ether(alice.address)

        submitted = root.api.submit([noop(more={"reward_wei": str(REWARD)}, size=100_000)])
        task = submitted["tasks"][0]["id"]
        until(lambda: root.api.task(task).get("paid"), "the payment", guard=[root.process, alice.process])

        view = root.api.task(task)
        assert (view["status"], view["via"], bool(view["on_chain"])) == ("completed", "offer", True)
        assert (paid.state(task), paid.ether(alice.address) - before) == (TaskState.PAID, REWARD)
        manifest = decode_manifest(read_file(kubo.multiaddr, view["result"], 10_000))
        assert (manifest.task, manifest.worker) == (task, alice.address)
        assert task[:8] in root.api.read_page(f"/jobs/{submitted['job']}")
        assert list(alice.listing()["kinds"]) == ["noop"]
        worker_modules = stop_and_list_modules(alice)
        root_modules = stop_and_list_modules(root)

    assert json.loads((alice.data / "status.json").read_text())["tasks_by_gossip"] == 1
    assert {"swarm.peer.gossip", "ipfshttpclient"} <= set(worker_modules)
    assert "rendezvous.chain.reconcile" in root_modules
    assert select_applications(worker_modules + root_modules) == []


def test_example_in_contributing_adds_a_route_a_hook_and_an_executor(scene):
    section = (PROJECT / "CONTRIBUTING.md").read_text().partition("### Add an application")[2]
    (scene.directory / "greeter.py").write_text(section.partition("```python\n")[2].partition("```")[0])
    env = {"PYTHONPATH": f"{scene.directory}:{PROJECT}"}
    root = scene.root("--p2p", "off", env=env, applications=["greeter:RootGreeter"])
    alice = scene.worker(root, "--p2p", "off", name="alice", env=env, applications=["greeter:WorkerGreeter"])

    job = root.api.submit([{"kind": "greet", "spec": {"name": "Ada"}}])["job"]
    root.api.wait_done(job, guard=[alice.process])

    with Client(root.url, root.operator_key) as client:
        assert [row["text"] for result in client.results(job) for row in result.records] == ["Hello, Ada!"]
    assert root.api.call("GET", "/v1/greeting").ok() == {"greeting": "Hello"}
    assert httpx.get(f"{root.url}/v1/greeting", trust_env=False, timeout=TEST_TIMEOUT_S).status_code == 401
    assert select_applications(stop_and_list_modules(alice) + stop_and_list_modules(root)) == []
