"""Restoring a paid root from a backup that predates some payments."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.payments import REWARD, Paid, paying_on
from harness.scene import AWAIT_WORKERS, Scene, noop, until
from harness.services.hardhat import ETHER, Hardhat
from harness.vouchers import all_have, money, wait_for_vouchers
from tests.acceptance.test_away import swarm_root
from tests.acceptance.test_channels import settled_wei, submit
from tests.acceptance.test_paid import alerts, settled

TASKS = 4


@pytest.fixture
def paid(hardhat: Hardhat, tmp_path: Path) -> Iterator[Paid]:
    with paying_on(hardhat, tmp_path) as set_up:
        yield set_up


def test_restored_root_does_not_repeat_payments(scene: Scene, paid: Paid) -> None:
    root = scene.root(*paid.options)
    alice = scene.worker(root, "--p2p", "off", name="alice")
    assert alice.address is not None
    first = submit(root, TASKS)
    wait_for_vouchers(root, alice, TASKS * REWARD)
    swarm_root("pause", "--why", "migration", "--data", root.data)
    by_voucher = submit(root, TASKS)
    submitted = root.api.submit([noop(more={"reward_wei": str(REWARD)}) for _ in range(TASKS)])
    by_task = [task["id"] for task in submitted["tasks"]]
    swarm_root("backup", scene.directory / "backup", "--data", root.data)
    swarm_root("resume", "--data", root.data)
    wait_for_vouchers(root, alice, 2 * TASKS * REWARD)
    until(lambda: settled(root, by_task), "the per-task payments", guard=[root.process])
    before = paid.ether(alice.address)
    assert before == TASKS * REWARD

    root.kill()
    swarm_root("restore", scene.directory / "backup", "--data", scene.directory / "second-data")
    swarm_root("recovery", "confirm", "--yes", "--data", scene.directory / "second-data")
    second = scene.root(*paid.options, name="second", port=root.port, waits=AWAIT_WORKERS)
    until(lambda: alice.process.events("root_restored"), "alice to detect the restore")
    swarm_root("resume", "--data", second.data)
    until(lambda: "sender_stopped" in alerts(second), "the nonce conflict", guard=[second.process])
    until(lambda: settled(second, by_task), "the restored root to detect the payments", guard=[second.process])
    until(lambda: all_have(second, by_voucher, "accepted"), "all to be accepted again", guard=[second.process])
    last = submit(second, TASKS)
    wait_for_vouchers(second, alice, 3 * TASKS * REWARD)

    assert paid.ether(alice.address) == before
    paid.ask("hardhat_setBalance", alice.address, hex(ETHER))  # for gas
    money(alice, "redeem", "--rpc", paid.url, "--yes")
    assert settled_wei(paid, alice.address) == 3 * TASKS * REWARD
    until(lambda: all_have(second, last, "paid"), "the ledger to follow", guard=[second.process])
    done = [line["task_id"] for line in alice.process.events("task_completed")]
    assert sorted(done) == sorted([*first, *by_voucher, *by_task, *last])
