"""Vouchers over HTTP: a root that pays by channels on a real node, and what its turns bring."""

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

from swarm.content.cid import parse_cid
from swarm.eth.calldata import redeem_data
from swarm.eth.vouchers import EMPTY_TASKS_ROOT, Escrow, Voucher, chain_task_id, next_tasks_root, voucher_signer
from swarm.protocol.receipts import accepted_work, check_receipt
from swarm.wire import Receipt
from tests.patience import TEST_TIMEOUT_S
from tests.rendezvous.api.test_receipts import prove
from tests.rendezvous.api.test_spot_checks import RIGHT, SCRAPER, SPEC, result, scraper, take
from tests.rendezvous.api_harness import ApiHarness, Worker, running_api
from tests.rendezvous.chain.hardhat import Chain, Hardhat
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
    return {**paying, "finality": 1, "host_rate": 0.0}


@asynccontextmanager
async def mining(chain: Chain) -> AsyncIterator[None]:
    """A block every fifth of a second: what was sent becomes final."""
    await chain.rpc.call("evm_setAutomine", False)
    await chain.rpc.call("evm_setIntervalMining", 200)
    try:
        yield
    finally:
        await chain.rpc.call("evm_setIntervalMining", 0)
        await chain.rpc.call("evm_setAutomine", True)


async def submit(stage: ApiHarness, count: int, **submission: Any) -> dict[str, Any]:
    tasks = [
        {"kind": "noop", "urls": [f"http://h{number}.example/"], "reward_wei": str(REWARD)} for number in range(count)
    ]
    answer: dict[str, Any] = (
        await stage.operator.post("/v1/tasks", {"tasks": tasks, "settle": "channel", **submission})
    ).data
    return answer


async def do_tasks(alice: Worker, count: int) -> list[dict[str, Any]]:
    """Take so many tasks and complete them; the grants."""
    grants = (await alice.poll(want=count, free=count))["grants"]
    await alice.poll(done=[alice.done(grant) for grant in grants])
    return list(grants)


async def vouchers(alice: Worker, payer: str, seen_wei: int, until: Callable[[Any], bool]) -> Any:
    """Turns until one brings a voucher that is right."""
    async with asyncio.timeout(TEST_TIMEOUT_S):
        while True:
            told = (await alice.poll(vouchers_seen={payer: str(seen_wei)})).get("vouchers", [])
            if told and until(told[0]):
                return told[0]
            await asyncio.sleep(0.1)  # a real chain: polled with a deadline


def root_over(told: Any, root: bytes = EMPTY_TASKS_ROOT) -> bytes:
    for each in told["tasks"]:
        root = next_tasks_root(
            root,
            chain_task=chain_task_id(each["task"], each["generation"]),
            output=parse_cid(each["result"]).digest,
            reward_wei=int(each["reward_wei"]),
        )
    return root


async def test_turns_bring_signed_vouchers_with_every_task_since_the_last_one(
    chain: Chain, options: dict[str, Any], tmp_path: Path
) -> None:
    async with running_api(tmp_path, **options) as stage, mining(chain):
        told = (await stage.anyone.get("/settings")).body["data"]["ethereum"]
        payer = chain.signer.address
        assert told["payer"] == payer
        job = (await submit(stage, 5))["job"]
        assert (await stage.operator.get(f"/v1/jobs/{job}")).data["settle"] == "channel"
        alice = await stage.worker("alice")
        grants = await do_tasks(alice, 2)
        assert [grant["task"]["voucher_wei"] for grant in grants] == [str(REWARD)] * 2

        first = await vouchers(alice, payer, 0, lambda told: int(told["cumulative_wei"]) == 2 * REWARD)
        assert (first["payer"], first["payee"], first["contract"]) == (payer, alice.address, chain.contract)
        assert {each["task"] for each in first["tasks"]} == {grant["task"]["id"] for grant in grants}
        voucher = Voucher(
            requester=payer,
            worker=alice.address,
            cumulative_wei=2 * REWARD,
            tasks_root=bytes.fromhex(first["tasks_root"][2:]),
        )
        signature = bytes.fromhex(first["signature"][2:])
        place = Escrow(chain_id=told["chain_id"], address=chain.contract)
        assert voucher_signer(place, voucher, signature) == payer
        assert root_over(first) == voucher.tasks_root

        # one that has it is told nothing; one that lost it is told all of it again, in the next one
        assert (await alice.poll(vouchers_seen={payer: str(2 * REWARD)})).get("vouchers", []) == []
        await do_tasks(alice, 1)
        again = await vouchers(alice, payer, 0, lambda told: len(told["tasks"]) == 3)
        assert root_over(again) == bytes.fromhex(again["tasks_root"][2:])
        newer = await vouchers(alice, payer, 2 * REWARD, lambda told: True)
        assert (newer["since_wei"], len(newer["tasks"])) == (str(2 * REWARD), 1)
        assert root_over(newer, voucher.tasks_root) == bytes.fromhex(newer["tasks_root"][2:])
        assert newer["signature"] == again["signature"]

        # redeemed by somebody else: the tasks are paid in the ledger
        await chain.rpc.call("evm_setAutomine", True)
        await send(chain.rpc, key_of("relayer"), chain.contract, redeem_data(voucher, signature))
        async with asyncio.timeout(TEST_TIMEOUT_S):
            while True:
                views = [(await stage.operator.get(f"/v1/tasks/{grant['task']['id']}")).data for grant in grants]
                if all(view.get("paid") for view in views):
                    break
                await asyncio.sleep(0.2)  # a real chain: polled with a deadline
        assert await chain.ether(alice.address) == 2 * REWARD


async def test_who_fetched_a_page_first_is_told_of_its_voucher_once_a_second_worker_has_seen_the_page(
    chain: Chain, options: dict[str, Any], tmp_path: Path
) -> None:
    async with running_api(tmp_path, **options) as stage, mining(chain):
        task = {"kind": "scrape", "urls": ["http://h.example/"], "spec": SPEC, "reward_wei": str(REWARD)}
        await stage.operator.post("/v1/tasks", {"tasks": [task], "settle": "channel", "acceptance": "spot-check"})
        alice, bob = await scraper(stage, "alice"), await scraper(stage, "bob")
        for worker in (alice, bob):
            (grant,) = await take(stage, worker)
            done = prove(stage, worker, grant, await result(stage, worker, grant, [RIGHT]))
            assert (await worker.poll(done=[done]))["outcomes"][0]["status"] == "pending"
        told = await vouchers(alice, chain.signer.address, 0, lambda told: True)
        assert (told["payee"], told["cumulative_wei"]) == (alice.address, str(REWARD))
        assert "vouchers" not in await bob.poll()
        receipt = msgspec.convert((await alice.get(f"/v1/tasks/{grant['task']['id']}/receipt")).data, Receipt)
        assert check_receipt(receipt, signer=chain.signer.address) is None
        assert accepted_work([receipt])[alice.address].reward_wei == REWARD


async def test_who_fetched_a_page_first_is_told_of_its_voucher_though_the_root_was_restarted_meanwhile(
    chain: Chain, options: dict[str, Any], tmp_path: Path
) -> None:
    async with mining(chain):
        async with running_api(tmp_path, **options) as stage:
            page = {"kind": "scrape", "urls": ["http://shop.example/"], "spec": SPEC, "reward_wei": str(REWARD)}
            await stage.operator.post("/v1/tasks", {"tasks": [page], "settle": "channel", "acceptance": "spot-check"})
            alice, bob = await scraper(stage, "alice"), await scraper(stage, "bob")
            (grant,) = await take(stage, alice)
            await alice.poll(done=[prove(stage, alice, grant, await result(stage, alice, grant, [RIGHT]))])
        async with running_api(tmp_path, **options) as stage:
            for worker in (alice, bob):
                worker.http, worker.url, worker.n, worker.boot = stage.http, stage.url, 0, "boot-0002"
                await worker.poll(hello=SCRAPER)
            (grant,) = await take(stage, bob)
            await bob.poll(done=[prove(stage, bob, grant, await result(stage, bob, grant, [RIGHT]))])
            told = await vouchers(alice, chain.signer.address, 0, lambda told: True)
            assert int(told["cumulative_wei"]) == REWARD


async def test_a_chain_that_waits_for_transactions_pays_for_any_number_of_tasks(
    chain: Chain, options: dict[str, Any], tmp_path: Path
) -> None:
    """As Hardhat is by default: no block comes by itself, and nothing gets twelve on top of it."""
    async with running_api(tmp_path, **{**options, "finality": 12}) as stage:
        await submit(stage, 30)
        alice, payer = await stage.worker("alice"), chain.signer.address
        for done in range(5, 31, 5):
            await do_tasks(alice, 5)
            wanted_wei = done * REWARD
            await vouchers(alice, payer, 0, lambda told, wei=wanted_wei: int(told["cumulative_wei"]) == wei)  # type: ignore[misc]


async def test_a_task_whose_workers_wait_for_funding_says_so(
    chain: Chain, options: dict[str, Any], tmp_path: Path
) -> None:
    await chain.rpc.call("evm_setAutomine", False)  # a chain that stands still
    async with running_api(tmp_path, **options) as stage:
        job = (await submit(stage, 6))["job"]
        alice = await stage.worker("alice")
        await do_tasks(alice, 5)

        async def why() -> Any:
            (left,) = (await stage.operator.get(f"/v1/tasks?job={job}&status=pending")).data["items"]
            return (await stage.operator.get(f"/v1/tasks/{left['id']}/why")).data

        await alice.poll(free=0)  # as a worker asks that has done more than it is paid for
        told = await why()
        assert told["message"].startswith("it waits for funding")
        (row,) = told["workers"]
        assert row["refusal"]["code"] == "funding_waits"
        assert "5 tasks" in row["refusal"]["message"]
        assert (await stage.operator.get("/v1/status")).data["awaiting_funding"] == 1

        async with mining(chain):
            await vouchers(alice, chain.signer.address, 0, lambda told: len(told["tasks"]) == 5)
        await alice.poll(free=1)
        assert (await why())["message"].startswith("a live worker may have it")
        assert (await stage.operator.get("/v1/status")).data["awaiting_funding"] == 0


async def test_a_started_root_signs_what_was_earned_before(
    chain: Chain, options: dict[str, Any], tmp_path: Path
) -> None:
    payer = chain.signer.address
    async with mining(chain):
        async with running_api(tmp_path, **options) as stage:
            await submit(stage, 3)
            alice = await stage.worker("alice")
            await do_tasks(alice, 2)  # and is gone before the channel is funded
        async with running_api(tmp_path, **options) as stage:
            alice.http, alice.url, alice.n = stage.http, stage.url, 0
            alice.boot = "boot-0002"
            told = await vouchers(alice, payer, 0, lambda told: len(told["tasks"]) == 2)
            assert int(told["cumulative_wei"]) == 2 * REWARD


async def test_a_root_restored_from_an_older_copy_learns_what_it_signed_from_its_workers(
    chain: Chain, options: dict[str, Any], tmp_path: Path
) -> None:
    payer = chain.signer.address
    async with mining(chain):
        async with running_api(tmp_path / "first", **options) as stage:
            await submit(stage, 3)
            alice = await stage.worker("alice")
            await do_tasks(alice, 3)
            last = await vouchers(alice, payer, 0, lambda told: len(told["tasks"]) == 3)
        async with running_api(
            tmp_path / "second", **options
        ) as stage:  # another ledger, of the same key: nothing is known
            shown = {name: value for name, value in last.items() if name not in ("tasks", "since_wei")}
            mallory = await stage.worker("mallory")
            await mallory.poll(voucher=shown)  # hers it isn't
            forged = {**shown, "payee": mallory.address, "cumulative_wei": str(10**18)}
            mallory.boot, mallory.n = "boot-0002", 0
            await mallory.poll(voucher=forged)
            ledger = stage.server.ledger
            assert await ledger.read(lambda reader: reader.channel(payer, mallory.address)) is None

            alice = await stage.worker("alice")
            await alice.poll(voucher=shown, vouchers_seen={payer: last["cumulative_wei"]})
            await submit(stage, 1)
            await do_tasks(alice, 1)
            told = await vouchers(alice, payer, 3 * REWARD, lambda told: True)
            assert (int(told["cumulative_wei"]), len(told["tasks"])) == (4 * REWARD, 1)
            assert root_over(told, bytes.fromhex(last["tasks_root"][2:])) == bytes.fromhex(told["tasks_root"][2:])


async def test_how_a_job_is_settled_cannot_be_changed(chain: Chain, options: dict[str, Any], tmp_path: Path) -> None:
    async with running_api(tmp_path, **options) as stage:
        job = (await submit(stage, 1))["job"]
        task = {"kind": "noop", "urls": ["http://h9.example/"], "reward_wei": "1"}
        refused = await stage.operator.post("/v1/tasks", {"tasks": [task], "job": job, "settle": "task"})
        assert refused.status == 400
        assert "fixed when it is made" in refused.body["error"]["message"]
        assert chain.contract


async def test_metrics_tell_how_far_the_chain_is(chain: Chain, options: dict[str, Any], tmp_path: Path) -> None:
    async with running_api(tmp_path, **options) as stage, asyncio.timeout(TEST_TIMEOUT_S):
        text = ""
        while "\nswarm_chain_head_block " not in text:
            await asyncio.sleep(0.1)  # a real chain: polled with a deadline
            text = (await stage.operator.get("/metrics")).body.decode()
        told = dict(line.split(" ") for line in text.splitlines() if line.startswith("swarm_chain_"))
        assert float(told["swarm_chain_head_block"]) >= float(told["swarm_chain_final_block"]) > 0
        assert float(told["swarm_chain_wallet_ether"]) > 0
