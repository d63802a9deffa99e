"""Tests for voucher delivery in poll responses, on a real node."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest
from eth_account import Account

from harness.api import ApiHarness, Worker, running_api
from harness.patience import TEST_TIMEOUT_S
from harness.services.hardhat import Chain, Hardhat
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.money.recovery.report import ResumePaidWork
from rendezvous.ledger.suspension import ConfirmAccess
from swarm.eth.calldata import redeem_data
from swarm.eth.vouchers import EMPTY_TASKS_ROOT, Escrow, Voucher, chain_task_id, next_tasks_root, voucher_signer
from swarm.ipfs.cid import parse_cid
from swarm.protocol.receipts import accepted_work, check_receipt
from swarm.wire import Receipt
from tests.rendezvous.api.requester.test_receipts import prove
from tests.rendezvous.apps.crawler.test_spot_checks import RIGHT, SCRAPER, SPEC, result, scraper
from tests.rendezvous.chain.test_channels import key_of, send

REWARD = 10**15


@pytest.fixture
def options(chain: Chain, hardhat: Hardhat, tmp_path: Path) -> dict[str, Any]:
    keystore, passphrase = tmp_path / "payer.json", tmp_path / "passphrase"
    keystore.write_text(json.dumps(Account.encrypt(chain.key, "correct horse", iterations=2)))
    passphrase.write_text("correct horse\n")
    for file in (keystore, passphrase):
        file.chmod(0o600)
    paying = {"rpc": hardhat.url, "contract": chain.contract, "chain_key": keystore, "passphrase_file": passphrase}
    return {**paying, "finality": 1, "host_rate": 0.0, "rpc_interval": 1.0}


@asynccontextmanager
async def mining(chain: Chain) -> AsyncIterator[None]:
    """Mine a block every 200 ms, so that transactions become final."""
    await chain.rpc.call("evm_setAutomine", False)
    await chain.rpc.call("evm_setIntervalMining", 200)
    try:
        yield
    finally:
        await chain.rpc.call("evm_setIntervalMining", 0)
        await chain.rpc.call("evm_setAutomine", True)


async def submit(api: ApiHarness, count: int, **submission: Any) -> dict[str, Any]:
    tasks = [
        {"kind": "noop", "urls": [f"http://h{number}.example/"], "reward_wei": str(REWARD)} for number in range(count)
    ]
    response: dict[str, Any] = (
        await api.operator.post("/v1/tasks", {"tasks": tasks, "settle": "channel", **submission})
    ).data
    return response


async def claim(worker: Worker, count: int = 1, **fields: Any) -> list[dict[str, Any]]:
    async with asyncio.timeout(TEST_TIMEOUT_S):
        while True:
            if grants := (await worker.poll(want=count, free=count, **fields)).get("grants"):
                return list(grants)
            await asyncio.sleep(0.1)  # a new root first reads its wallet


async def do_tasks(alice: Worker, count: int) -> list[dict[str, Any]]:
    """Claim and complete tasks, and return their grants."""
    grants = await claim(alice, count)
    await alice.poll(done=[alice.done(grant) for grant in grants])
    return list(grants)


async def poll_for_voucher(alice: Worker, payer: str, seen_wei: int, until: Callable[[Any], bool]) -> Any:
    """Poll until a voucher satisfies ``until``."""
    async with asyncio.timeout(TEST_TIMEOUT_S):
        while True:
            payload = (await alice.poll(vouchers_seen={payer: str(seen_wei)})).get("vouchers", [])
            if payload and until(payload[0]):
                return payload[0]
            await asyncio.sleep(0.1)  # a real chain: polled with a deadline


def compute_tasks_root(payload: Any, root: bytes = EMPTY_TASKS_ROOT) -> bytes:
    for item in payload["tasks"]:
        root = next_tasks_root(
            root,
            chain_task=chain_task_id(item["task"], item["generation"]),
            output=parse_cid(item["result"]).digest,
            reward_wei=int(item["reward_wei"]),
        )
    return root


async def test_poll_returns_signed_voucher_with_new_tasks(
    chain: Chain, options: dict[str, Any], tmp_path: Path
) -> None:
    async with running_api(tmp_path, **options) as api, mining(chain):
        payload = (await api.anyone.get("/settings")).body["data"]["ethereum"]
        payer = chain.signer.address
        assert payload["payer"] == payer
        job = (await submit(api, 5))["job"]
        assert (await api.operator.get(f"/v1/jobs/{job}")).data["settle"] == "channel"
        alice = await api.worker("alice")
        grants = await do_tasks(alice, 2)
        assert [grant["task"]["voucher_wei"] for grant in grants] == [str(REWARD)] * 2

        first = await poll_for_voucher(alice, payer, 0, lambda payload: int(payload["cumulative_wei"]) == 2 * REWARD)
        assert (first["payer"], first["payee"], first["contract"]) == (payer, alice.address, chain.contract)
        assert {item["task"] for item in first["tasks"]} == {grant["task"]["id"] for grant in grants}
        voucher = Voucher(
            requester=payer,
            worker=alice.address,
            cumulative_wei=2 * REWARD,
            tasks_root=bytes.fromhex(first["tasks_root"][2:]),
        )
        signature = bytes.fromhex(first["signature"][2:])
        deployment = Escrow(chain_id=payload["chain_id"], address=chain.contract)
        assert voucher_signer(deployment, voucher, signature) == payer
        assert compute_tasks_root(first) == voucher.tasks_root

        # An up-to-date worker gets no voucher. One that lost its voucher gets the full task list again.
        assert (await alice.poll(vouchers_seen={payer: str(2 * REWARD)})).get("vouchers", []) == []
        await do_tasks(alice, 1)
        again = await poll_for_voucher(alice, payer, 0, lambda payload: len(payload["tasks"]) == 3)
        assert compute_tasks_root(again) == bytes.fromhex(again["tasks_root"][2:])
        newer = await poll_for_voucher(alice, payer, 2 * REWARD, lambda payload: True)
        assert (newer["since_wei"], len(newer["tasks"])) == (str(2 * REWARD), 1)
        assert compute_tasks_root(newer, voucher.tasks_root) == bytes.fromhex(newer["tasks_root"][2:])
        assert newer["signature"] == again["signature"]

        # A third party's redemption marks the tasks as paid.
        await chain.rpc.call("evm_setAutomine", True)
        await send(chain.rpc, key_of("relayer"), chain.contract, redeem_data(voucher, signature))
        async with asyncio.timeout(TEST_TIMEOUT_S):
            while True:
                views = [(await api.operator.get(f"/v1/tasks/{grant['task']['id']}")).data for grant in grants]
                if all(view.get("paid") for view in views):
                    break
                await asyncio.sleep(0.2)  # a real chain: polled with a deadline
        assert await chain.ether(alice.address) == 2 * REWARD


async def test_both_workers_get_vouchers_after_spot_check(
    chain: Chain, options: dict[str, Any], tmp_path: Path
) -> None:
    async with running_api(tmp_path, **options) as api, mining(chain):
        task = {"kind": "scrape", "urls": ["http://h.example/"], "spec": SPEC, "reward_wei": str(REWARD)}
        await api.operator.post("/v1/tasks", {"tasks": [task], "settle": "channel", "acceptance": "spot-check"})
        alice, bob = await scraper(api, "alice"), await scraper(api, "bob")
        grants = {}
        for worker, status in ((alice, "pending"), (bob, "completed")):
            (grant,) = await claim(worker)
            done = prove(api, worker, grant, await result(api, worker, grant, [RIGHT]))
            assert (await worker.poll(done=[done]))["outcomes"][0]["status"] == status
            grants[worker.address] = [(grant["task"]["generation"], done["cid"], str(REWARD))]
        for worker in (alice, bob):
            payload = await poll_for_voucher(worker, chain.signer.address, 0, lambda payload: True)
            paid = [(item["generation"], item["result"], item["reward_wei"]) for item in payload["tasks"]]
            assert paid == grants[worker.address]  # workers reject a voucher that differs from their grants
        receipt = msgspec.convert((await bob.get(f"/v1/tasks/{grant['task']['id']}/receipt")).data, Receipt)
        assert check_receipt(receipt, signer=chain.signer.address) is None
        assert accepted_work([receipt])[bob.address].reward_wei == REWARD


async def test_first_worker_gets_voucher_after_restart_during_spot_check(
    chain: Chain, options: dict[str, Any], tmp_path: Path
) -> None:
    async with mining(chain):
        async with running_api(tmp_path, **options) as api:
            page = {"kind": "scrape", "urls": ["http://shop.example/"], "spec": SPEC, "reward_wei": str(REWARD)}
            await api.operator.post("/v1/tasks", {"tasks": [page], "settle": "channel", "acceptance": "spot-check"})
            alice, bob = await scraper(api, "alice"), await scraper(api, "bob")
            (grant,) = await claim(alice)
            await alice.poll(done=[prove(api, alice, grant, await result(api, alice, grant, [RIGHT]))])
        async with running_api(tmp_path, **options) as api:
            for worker in (alice, bob):
                worker.http, worker.url, worker.n, worker.boot = api.http, api.url, 0, "boot-0002"
                await worker.poll(hello=SCRAPER)
            (grant,) = await claim(bob)
            await bob.poll(done=[prove(api, bob, grant, await result(api, bob, grant, [RIGHT]))])
            payload = await poll_for_voucher(alice, chain.signer.address, 0, lambda payload: True)
            assert int(payload["cumulative_wei"]) == REWARD


async def test_automining_chain_keeps_funding_channels(chain: Chain, options: dict[str, Any], tmp_path: Path) -> None:
    """By default, Hardhat mines only on demand, so no block would reach twelve confirmations."""
    async with running_api(tmp_path, **{**options, "finality": 12}) as api:
        await submit(api, 30)
        alice, payer = await api.worker("alice"), chain.signer.address
        for done in range(5, 31, 5):
            await do_tasks(alice, 5)
            wanted_wei = done * REWARD
            await poll_for_voucher(
                alice, payer, 0, lambda payload, wei=wanted_wei: int(payload["cumulative_wei"]) == wei
            )  # type: ignore[misc]


async def test_task_explanation_reports_pending_collateral(
    chain: Chain, options: dict[str, Any], tmp_path: Path
) -> None:
    await chain.rpc.call("evm_setAutomine", False)  # no blocks are mined
    async with running_api(tmp_path, **options) as api:
        job = (await submit(api, 6))["job"]
        alice = await api.worker("alice")
        await do_tasks(alice, 5)

        async def explain() -> Any:
            (left,) = (await api.operator.get(f"/v1/tasks?job={job}&status=pending")).data["items"]
            return (await api.operator.get(f"/v1/tasks/{left['id']}/why")).data

        await alice.poll(free=0)  # a worker with too much unpaid work reports no capacity
        payload = await explain()
        assert payload["message"].startswith("the task is waiting for funding")
        (row,) = payload["workers"]
        assert row["refusal"]["code"] == "funding_waits"
        assert "5 completed tasks" in row["refusal"]["message"]
        assert (await api.operator.get("/v1/status")).data["awaiting_funding"] == 1

        async with mining(chain):
            await poll_for_voucher(alice, chain.signer.address, 0, lambda payload: len(payload["tasks"]) == 5)
        await alice.poll(free=1)
        assert (await explain())["message"].startswith("an eligible worker is live")
        assert (await api.operator.get("/v1/status")).data["awaiting_funding"] == 0


async def test_restarted_root_signs_earlier_earnings(chain: Chain, options: dict[str, Any], tmp_path: Path) -> None:
    payer = chain.signer.address
    async with mining(chain):
        async with running_api(tmp_path, **options) as api:
            await submit(api, 3)
            alice = await api.worker("alice")
            await do_tasks(alice, 2)  # the root stops before the channel is funded
        async with running_api(tmp_path, **options) as api:
            alice.http, alice.url, alice.n = api.http, api.url, 0
            alice.boot = "boot-0002"
            payload = await poll_for_voucher(alice, payer, 0, lambda payload: len(payload["tasks"]) == 2)
            assert int(payload["cumulative_wei"]) == 2 * REWARD


async def test_restored_root_adopts_voucher_from_worker(chain: Chain, options: dict[str, Any], tmp_path: Path) -> None:
    payer = chain.signer.address
    async with mining(chain):
        async with running_api(tmp_path / "first", **options) as api:
            await submit(api, 3)
            alice = await api.worker("alice")
            await do_tasks(alice, 3)
            last = await poll_for_voucher(alice, payer, 0, lambda payload: len(payload["tasks"]) == 3)
        async with running_api(tmp_path / "second", **options) as api:  # an empty ledger with the same key
            presented = {name: value for name, value in last.items() if name not in ("tasks", "since_wei")}
            mallory = await api.worker("mallory")
            await mallory.poll(voucher=presented)  # another worker's voucher
            forged = {**presented, "payee": mallory.address, "cumulative_wei": str(10**18)}
            mallory.boot, mallory.n = "boot-0002", 0
            await mallory.poll(voucher=forged)
            ledger = api.server.ledger
            assert await ledger.read(lambda reader: MoneyReader(reader).channel(payer, mallory.address)) is None

            alice = await api.worker("alice")
            await alice.poll(voucher=presented, vouchers_seen={payer: last["cumulative_wei"]})
            assert await ledger.read(lambda reader: MoneyReader(reader).recovery_state().cause) == "voucher"
            await ledger.call(ConfirmAccess(who="operator"))
            api.server.keys.clear_cache()
            assert await ledger.call(ResumePaidWork(who="operator", max_wei=10**18)) is None
            (task,) = (await submit(api, 1))["tasks"]
            (grant,) = await claim(alice, offers=[task["id"]])  # by ID, because of the grace period
            await alice.poll(done=[alice.done(grant)])
            payload = await poll_for_voucher(alice, payer, 3 * REWARD, lambda payload: True)
            assert (int(payload["cumulative_wei"]), len(payload["tasks"])) == (4 * REWARD, 1)
            assert compute_tasks_root(payload, bytes.fromhex(last["tasks_root"][2:])) == bytes.fromhex(
                payload["tasks_root"][2:]
            )


async def test_settlement_mode_cannot_be_changed(chain: Chain, options: dict[str, Any], tmp_path: Path) -> None:
    async with running_api(tmp_path, **options) as api:
        job = (await submit(api, 1))["job"]
        task = {"kind": "noop", "urls": ["http://h9.example/"], "reward_wei": "1"}
        response = await api.operator.post("/v1/tasks", {"tasks": [task], "job": job, "settle": "task"})
        assert response.status == 400
        assert "settle can only be set when a job is created" in response.body["error"]["message"]
        assert chain.contract


async def test_metrics_report_chain_state(chain: Chain, options: dict[str, Any], tmp_path: Path) -> None:
    async with running_api(tmp_path, **options) as api, asyncio.timeout(TEST_TIMEOUT_S):
        text = ""
        while "\nswarm_chain_head_block " not in text:
            await asyncio.sleep(0.1)  # a real chain: polled with a deadline
            text = (await api.operator.get("/metrics")).body.decode()
        payload = dict(line.split(" ") for line in text.splitlines() if line.startswith("swarm_chain_"))
        assert float(payload["swarm_chain_head_block"]) >= float(payload["swarm_chain_final_block"]) > 0
        assert float(payload["swarm_chain_wallet_ether"]) > 0
