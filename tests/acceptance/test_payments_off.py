"""A paying root that is restarted without ``--rpc``."""

from __future__ import annotations

from harness.payments import REWARD, Paid
from harness.scene import Scene, noop, until
from tests.acceptance.test_paid import paid, show_screen

__all__ = ["paid"]


def test_unfunded_task_waits_until_the_root_pays_again(scene: Scene, paid: Paid) -> None:
    root = scene.root(*paid.options)
    submitted = root.api.submit([noop(more={"reward_wei": str(REWARD)})], settle="channel")
    (task,) = (each["id"] for each in submitted["tasks"])
    until(lambda: root.process.events("sender_claimed"), "the root's first payment round")
    root.process.stop()
    root.options = ("--p2p", "off")
    root.start()
    scene.worker(root, "--p2p", "off", name="alice")
    (unpaid,) = root.api.submit([noop()])["tasks"]
    until(lambda: root.api.task(unpaid["id"])["status"] == "completed", "the unpaid task", guard=[root.process])
    assert root.api.task(task)["status"] == "pending"
    assert "the root's payments are off" in show_screen(root, "why", task)
    assert "restarts the root with --rpc" in show_screen(root, "show", submitted["job"])

    root.process.stop()
    root.options = paid.options
    root.start()
    until(lambda: root.api.task(task).get("on_chain"), "the task's voucher", guard=[root.process])
