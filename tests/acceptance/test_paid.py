"""Funding, payment and refunds with real processes and a Hardhat chain."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest

from harness.free_port import free_port
from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD, Paid, paying_on
from harness.preloaded import run
from harness.scene import Root, Scene, Worker, command, noop, until
from harness.services.hardhat import Hardhat, running_hardhat
from harness.sites import ReceivedRequest, open_site, reply
from harness.terminal import read_screen
from rendezvous.chain.escrow import TaskState
from swarm.eth.vouchers import chain_task_id


@pytest.fixture
def paid(hardhat: Hardhat, tmp_path: Path) -> Iterator[Paid]:
    with paying_on(hardhat, tmp_path) as set_up:
        yield set_up


#: A task that fails before its funding is signed is never funded, so there would be nothing to refund.
LATER = {"not_before_s": 3}


def settled(root: Root, tasks: list[str]) -> list[dict[str, Any]] | None:
    """Return the tasks if all of them have been paid or refunded."""
    views = [root.api.task(task) for task in tasks]
    return views if all(view.get("paid") or view.get("refunded") for view in views) else None


def show_screen(root: Root, *arguments: str) -> str:
    """Run a ``swarm`` command on a terminal, and return its output with single spaces."""
    lines = read_screen([*command("swarm"), *arguments], {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key})
    return "\n".join(" ".join(line.split()) for line in lines)


def read_page(root: Root, path: str) -> str:
    """Return the text of a dashboard page."""
    with httpx.Client(base_url=root.url, follow_redirects=True, trust_env=False, timeout=TEST_TIMEOUT_S) as browser:
        page = browser.post("/login", data={"key": root.operator_key, "to": path}).raise_for_status().text
    return " ".join(re.sub(r"<[^>]*>", " ", page).split())


def check_earnings(root: Root, worker: Worker, *, paid_wei: int, pending_wei: int) -> None:
    """Check a worker's earnings in the list of workers and in its wallet. The root's totals can lag by seconds."""

    def read_listed() -> dict[str, Any] | None:
        workers = root.api.call("GET", "/v1/workers").ok()["items"]
        (earnings,) = (item["earnings"] for item in workers if item["payout"] == worker.address)
        is_current = (earnings["paid_wei"], earnings["pending_wei"]) == (str(paid_wei), str(pending_wei))
        return earnings if is_current else None

    listed = until(read_listed, f"{paid_wei} wei paid and {pending_wei} wei pending", guard=[root.process])
    wallet = json.loads(run("swarm-worker", "wallet", "--data", str(worker.data), "--json").stdout)
    assert wallet["earnings"] == listed


def test_completed_tasks_are_paid_and_failed_ones_refunded(scene: Scene, paid: Paid) -> None:
    root = scene.root(*paid.options)
    settings = root.api.call("GET", "/settings").ok()
    chain_info = {"network": "hardhat", "chain_id": 31337, "contract": paid.chain.contract}
    assert settings["ethereum"] == {**chain_info, "payer": paid.chain.signer.address, "rpc": paid.url}
    alice = scene.worker(root, "--p2p", "off", "--name", "alice", name="alice")
    before = paid.ether(alice.address)
    reward = {"reward_wei": str(REWARD)}
    submitted = root.api.submit([*(noop(more=reward) for _ in range(5)), noop(more=reward | LATER, fail="http_4xx")])
    tasks = [task["id"] for task in submitted["tasks"]]
    views = until(lambda: settled(root, tasks), "every task to be settled", guard=[root.process])

    assert [view["status"] for view in views] == ["completed"] * 5 + ["failed"]
    assert [paid.state(task) for task in tasks] == [TaskState.PAID] * 5 + [TaskState.FAILED]
    assert all(view.get("on_chain") for view in views)
    assert paid.ether(alice.address) - before == 5 * REWARD
    assert paid.ether(paid.chain.contract) == REWARD  # the refund, in the requester's balance

    job, earned_wei = submitted["job"], paid.ether(alice.address) - before
    check_earnings(root, alice, paid_wei=earned_wei, pending_wei=0)
    cost = root.api.call("GET", f"/v1/jobs/{job}/cost").ok()
    assert cost == {"cost_wei": str(earned_wei), "rewards": 5, "on_chain": 6, "paid": 5, "refunded": 1}
    payment, refund = views[0]["payments"][1], views[5]["payments"][1]
    assert (payment["step"], payment["payee"], refund["step"]) == ("paid", alice.address, "refunded")
    for view in (views[0], views[5]):
        assert all(paid.mentions(step["transaction"], chain_task_id(view["id"], 1)) for step in view["payments"])
    assert "cost 0.005 eth for 5 rewards" in show_screen(root, "show", job)
    assert f"paid 0.001 eth sent\nto {alice.address}\ntx {payment['transaction']}" in show_screen(
        root, "show", tasks[0]
    )
    _, row = show_screen(root, "workers").splitlines()
    assert row.endswith("0.005 eth 0 eth")
    wallet = run("swarm-worker", "wallet", "--data", str(alice.data)).stdout
    assert wallet.split()[:6] == ["earned", "0.005", "eth", "in", "5", "rewards,"]
    page = read_page(root, f"/tasks/{tasks[0]}")
    assert all(text in page for text in ("granted to alice", "0.001 eth sent to alice", payment["transaction"]))
    assert "Paid 0.005 eth 0 eth pending" in read_page(root, f"/workers/{alice.address}")
    assert "0.005 eth 0 eth" in read_page(root, "/workers")

    assert "correct horse" not in scene.tails()
    assert paid.chain.key.hex() not in scene.tails()


def test_tasks_are_paid_through_a_gateway_that_allows_three_calls_per_batch(scene: Scene, paid: Paid) -> None:
    error = {"code": 31, "message": "Batch of more than 3 requests are not allowed on free plan"}

    def forward(request: ReceivedRequest) -> bytes:
        calls = json.loads(request.body)
        if isinstance(calls, list) and len(calls) > 3:
            errors = [{"jsonrpc": "2.0", "id": call["id"], "error": error} for call in calls]
            return reply(json.dumps(errors).encode(), 500, {"Connection": "close"})
        return reply(node.post(paid.url, json=calls).content, 200, {"Connection": "close"})

    with httpx.Client(timeout=TEST_TIMEOUT_S) as node, open_site({"/": forward}) as gateway:
        root = scene.root(*paid.options, "--rpc", gateway.url)
        alice = scene.worker(root, "--p2p", "off", name="alice")
        submitted = root.api.submit([noop(more={"reward_wei": str(REWARD)}) for _ in range(5)])
        tasks = [task["id"] for task in submitted["tasks"]]
        until(lambda: settled(root, tasks), "every task to be settled", guard=[root.process])
        assert root.process.events("chain_alert") == []
        root.kill()

    assert paid.ether(alice.address) == 5 * REWARD


def enough_steps(root: Root, steps: int) -> bool:
    """Return whether the root has logged at least this many transaction steps."""
    return len(root.process.events("chain_signed", "chain_sent", "chain_mined", "chain_finalized")) >= steps


def test_each_task_is_paid_once_despite_root_kills(scene: Scene, paid: Paid) -> None:
    root = scene.root(*paid.options)
    alice = scene.worker(root, "--p2p", "off", name="alice")
    before = paid.ether(alice.address)
    tasks: list[str] = []
    for wave in range(5):
        submitted = root.api.submit([noop(more={"reward_wei": str(REWARD + wave)}) for _ in range(4)])
        tasks += [task["id"] for task in submitted["tasks"]]
        # Kill the root at a different stage each time: unsigned, signed, sent, mined, final.
        until(partial(enough_steps, root, wave), f"{wave} steps of transactions", guard=[root.process])
        root.kill()
        root.start()
    until(lambda: settled(root, tasks), "every task to be settled", guard=[root.process])

    assert [paid.state(task) for task in tasks] == [TaskState.PAID] * len(tasks)
    assert paid.ether(alice.address) - before == sum(4 * (REWARD + wave) for wave in range(5))
    assert paid.ether(paid.chain.contract) == 0


def pay_one(root: Root) -> str:
    """Submit a task and wait until it is paid."""
    (task,) = root.api.submit([noop(more={"reward_wei": str(REWARD)})])["tasks"]
    until(lambda: settled(root, [task["id"]]), "the task to be paid", guard=[root.process])
    return str(task["id"])


def alerts(root: Root) -> set[str]:
    """Return the codes of the chain alerts that the root has logged."""
    return {entry["code"] for entry in root.process.events("chain_alert")}


def nonce(paid: Paid) -> int:
    return int(paid.ask("eth_getTransactionCount", paid.chain.signer.address, "latest"), 16)


def test_second_root_cannot_share_data_directory_or_payer_key(scene: Scene, paid: Paid) -> None:
    root, other = scene.root(*paid.options), scene.root(*paid.options, name="other")
    second = scene.start(
        "second",
        ["swarm-root", "run", "--data", str(root.data), "--bind", f"127.0.0.1:{free_port()}", *paid.options],
    )
    assert second.wait(TEST_TIMEOUT_S) == 6
    assert "is used by another process" in second.tail()

    alice = scene.worker(root, "--p2p", "off", name="alice")
    before = paid.ether(alice.address)
    ours = pay_one(root)
    used = nonce(paid)
    (theirs,) = other.api.submit([noop(more={"reward_wei": str(REWARD)})])["tasks"]
    until(lambda: "sender_stopped" in alerts(other), "the other root to stop signing", guard=[other.process])
    assert nonce(paid) == used  # it signed nothing
    assert paid.state(theirs["id"]) is TaskState.NONE

    more = pay_one(root)
    assert [paid.state(task) for task in (ours, more)] == [TaskState.PAID] * 2
    assert paid.ether(alice.address) - before == 2 * REWARD
    assert paid.ether(paid.chain.contract) == 0
    assert alerts(root) == set()


@pytest.mark.hardhat
def test_chain_state_loss_stops_payments_until_a_reset(scene: Scene, tmp_path: Path) -> None:
    port = free_port()
    with running_hardhat(port) as node, paying_on(node, tmp_path) as paid:
        root = scene.root(*paid.options)
        alice = scene.worker(root, "--p2p", "off", name="alice")
        task = pay_one(root)
        assert paid.state(task) is TaskState.PAID
        (funded,) = root.api.submit([noop(more={"reward_wei": str(REWARD), "requires": {"labels": ["late"]}})])["tasks"]
        until(lambda: root.api.task(funded["id"]).get("on_chain"), "the waiting task to be funded")
    until(lambda: "node is unreachable" in root.api.read_page("/money"), "the outage", guard=[root.process])
    assert "out of date, as of block" in root.api.read_page("/money")
    (later,) = root.api.submit([noop(more={"reward_wei": str(REWARD)})])["tasks"]
    until(lambda: root.api.task(later["id"])["status"] == "completed", "a task during the outage", guard=[root.process])
    with running_hardhat(port):
        paid.ask("hardhat_setBalance", paid.chain.signer.address, hex(10**21))
        paid.ask("hardhat_mine", hex(50))
        until(lambda: "chain_lost" in alerts(root), "the chain_lost alert", guard=[root.process])
        (alert,) = [entry for entry in root.process.events("chain_alert") if entry["code"] == "chain_lost"]
        assert "nothing is signed or sent" in alert["message"]
        assert "swarm-root contract reset" in alert["hint"]
        until(lambda: "nothing is signed or sent" in root.api.read_page("/money"), "the alert on the Money page")
        assert "as of block" not in root.api.read_page("/money")

        (held,) = root.api.submit([noop(more={"reward_wei": str(REWARD)})])["tasks"]
        until(lambda: "the alert chain_lost" in " ".join(scene.swarm("why", held["id"]).split()), "the reason to wait")
        view = root.api.task(later["id"])
        assert (view.get("on_chain"), view.get("paid")) == (None, None)
        assert nonce(paid) == 0

        options = ("--rpc", paid.url, "--passphrase-file", str(tmp_path / "passphrase"))
        reset = ("contract", "reset", *options, "--data", str(root.data), "--chain-key", str(tmp_path / "payer.json"))
        assert "is used by another process" in run("swarm-root", *reset).stderr
        root.process.stop()
        result = run("swarm-root", *reset)
        assert result.returncode == 0, result.stderr
        root.options = (*options, "--p2p", "off")
        root.start()
        pay_one(root)
        until(lambda: settled(root, [held["id"]]), "the task that waited to be paid", guard=[root.process])
        bob = scene.worker(root, "--p2p", "off", "--label", "late", name="bob")
        until(lambda: settled(root, [later["id"], funded["id"]]), "the open rewards to be paid", guard=[root.process])
        assert [paid.ether(worker.address) for worker in (alice, bob)] == [3 * REWARD, REWARD]
        assert root.api.call("GET", f"/v1/content/{root.api.task(task)['result']}").status == 200
