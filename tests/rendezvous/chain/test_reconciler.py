"""Tests for the reconciler's wake-ups, alerts and audits, and for key handling."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import attrs
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from eth_account import Account

from harness.chain.fake_chain import CHAIN_ID, CONTRACT, FakeChain, address_of, signer_of
from harness.chain.pay_world import ALICE, REWARD, PayWorld, assert_reconciled
from harness.ledger import NOOP, World, new_task
from harness.patience import TEST_TIMEOUT_S
from harness.services.hardhat import Chain, Hardhat
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.chain import escrow
from rendezvous.chain.keys import LocalSigner, open_signer
from rendezvous.chain.reconcile import ChainSettings, Reconciler, open_reconciler
from rendezvous.chain.view import ChainAlertCode, OutboxRules
from rendezvous.ledger.ledger import Ledger, open_ledger
from rendezvous.ledger.models.ops import ArchiveTasks, DoneItem, ProcessPoll, Submit
from rendezvous.ledger.settings import LedgerSettings
from swarm.errors import ConfigurationError, RpcError
from swarm.eth.json_rpc import redact_url
from swarm.eth.vouchers import chain_task_id
from swarm.ipfs.cid import raw_cid
from swarm.model import Settle
from swarm.wire import TaskView

ROOT = address_of("root")


# ── reconciler ────────────────────────────────────────────────────────────────────────────────────────────────────


@asynccontextmanager
async def fake_reconciler(directory: Path, **settings: Any) -> AsyncIterator[tuple[FakeChain, Ledger, Reconciler]]:
    """Open a reconciler on an in-memory chain."""
    chain = FakeChain(random.Random(1))
    chain.give(ROOT, 10**21)
    async with open_ledger(
        str(directory / "l.sqlite"), LedgerSettings(host_rate_per_s=0, payer=ROOT), hooks=LEDGER_HOOKS
    ) as ledger:
        overrides = {"rules": OutboxRules(finality_blocks=1, linger_s=0.0), "poll_s": 0.01, **settings}
        section = ChainSettings(url="http://127.0.0.1:1", contract=CONTRACT, holder="root", **overrides)
        yield chain, ledger, Reconciler(ledger, chain, signer_of("root"), section, chain_id=CHAIN_ID)


async def submit_one(ledger: Ledger, **options: Any) -> str:
    task = new_task(reward_wei=REWARD)
    await ledger.call(Submit(owner="o", job=task.id, job_named=False, name=None, tasks=(task,), **options))
    return task.id


async def run_one(ledger: Ledger) -> None:
    poll = ProcessPoll(worker=ALICE, boot="boot-of-alice", facts=NOOP, want=1)
    (grant,) = (await ledger.call(poll)).granted
    done = DoneItem(task=grant.task.id, fence=grant.fence, cid=raw_cid(b"x"), size_bytes=1)
    await ledger.call(ProcessPoll(worker=ALICE, boot="boot-of-alice", facts=NOOP, done=(done,)))


async def test_ledger_commit_wakes_reconciler(tmp_path: Path) -> None:
    async with (
        fake_reconciler(tmp_path, sweep_s=1_000.0) as (chain, ledger, reconciler),
        asyncio.timeout(TEST_TIMEOUT_S),
    ):
        await reconciler.sweep()
        running = asyncio.create_task(reconciler.run())
        await asyncio.sleep(0)  # it sweeps once, and then waits to be woken
        task = await submit_one(ledger)
        await run_one(ledger)

        async def view() -> TaskView:
            found = await ledger.read(lambda reader: reader.task(task))
            assert found is not None
            return found

        while (await view()).paid is None:
            chain.mine()
            await asyncio.sleep(0.01)
        assert chain.ether(ALICE.address) == REWARD
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def test_overdue_collateral_alerts_until_final(tmp_path: Path) -> None:
    rules = OutboxRules(finality_blocks=0, linger_s=0.0)
    async with fake_reconciler(tmp_path, rules=rules, alert_after_s=0.0) as (chain, ledger, reconciler):
        await submit_one(ledger, settle=Settle.CHANNEL)
        await run_one(ledger)
        await reconciler.sweep()  # sent, but not mined
        (alert,) = reconciler.alerts.active
        assert alert.code is ChainAlertCode.FUNDING_WAITS
        assert alert.message.startswith("1 accounts have waited")
        chain.mine()
        await reconciler.sweep()
        await reconciler.sweep()
        assert reconciler.alerts.active == ()


async def test_known_sender_starts_despite_rate_limited_provider(tmp_path: Path) -> None:
    async def rate_limited(_request: web.Request) -> web.Response:
        error = {"code": 429, "message": "Your app has exceeded its compute units per second capacity."}
        return web.json_response({"jsonrpc": "2.0", "id": 1, "error": error}, status=429)

    application = web.Application()
    application.router.add_post("/", rate_limited)
    async with fake_reconciler(tmp_path) as (_, ledger, reconciler), TestServer(application) as provider:
        section = ChainSettings(url=str(provider.make_url("/")), contract=CONTRACT, holder="root", alert_after_s=0.0)
        with pytest.raises(RpcError, match="compute units"):  # the chain ID is not known yet
            async with open_reconciler(ledger, signer_of("root"), section):
                pass
        await reconciler.sweep()
        async with open_reconciler(ledger, signer_of("root"), section) as waiting:
            await waiting.sweep()
            (alert,) = waiting.alerts.active
            assert alert.code is ChainAlertCode.CHAIN_REFUSES
            assert "compute units" in alert.message


async def test_chain_outage_alerts_and_payments_resume(tmp_path: Path) -> None:
    async with fake_reconciler(tmp_path, alert_after_s=0.0) as (chain, ledger, reconciler):
        await reconciler.sweep()
        chain.down = True
        await submit_one(ledger)
        await reconciler.sweep()
        assert [alert.code for alert in reconciler.alerts.active] == [ChainAlertCode.CHAIN_UNREACHABLE]
        chain.down = False
        await reconciler.sweep()
        assert reconciler.alerts.active == ()
        assert len(chain.pool) == 1


async def test_brief_outage_does_not_alert(tmp_path: Path) -> None:
    async with fake_reconciler(tmp_path, alert_after_s=1_000.0) as (chain, _, reconciler):
        await reconciler.sweep()
        before = reconciler.node_status()
        chain.down = True
        await reconciler.sweep()
        assert reconciler.alerts.active == ()
        during = reconciler.node_status()
        chain.down = False
        await reconciler.sweep()
        after = reconciler.node_status()

    assert (before.error, after.error) == (None, None)
    assert str(during.error).startswith("the Ethereum node is unreachable")
    assert 0 < (before.read_at or 0) == during.read_at < (after.read_at or 0)


async def test_chain_mismatch_alerts_immediately(tmp_path: Path) -> None:
    async with fake_reconciler(tmp_path, alert_after_s=1_000.0) as (chain, _, reconciler):
        await reconciler.sweep()
        chain.blocks[0] = attrs.evolve(chain.blocks[0], hash="0x" + "1" * 64)
        await reconciler.sweep()
        assert [alert.code for alert in reconciler.alerts.active] == [ChainAlertCode.CHAIN_LOST]


async def test_audit_detects_foreign_use_of_key(tmp_path: Path) -> None:
    async with fake_reconciler(tmp_path) as (chain, ledger, reconciler):
        await reconciler.sweep()
        await submit_one(ledger)
        await run_one(ledger)
        for _ in range(6):
            await reconciler.sweep()
            chain.mine()
        await reconciler.sweep()
        report = await reconciler.audit()
        assert (report.differences, report.tasks, report.paid_wei) == ([], 1, REWARD)
        foreign_task = chain_task_id(new_task().id, 1)
        signed = signer_of("root").sign_transaction(
            {
                "type": 2,
                "chainId": CHAIN_ID,
                "nonce": chain.nonce(ROOT),
                "to": CONTRACT,
                "data": "0x" + escrow.call("createBatch", [foreign_task], 7, chain.head.timestamp + 1_000).hex(),
                "value": 7,
                "gas": 200_000,
                "maxFeePerGas": 10**10,
                "maxPriorityFeePerGas": 1,
            }
        )
        await chain.call("eth_sendRawTransaction", "0x" + signed.raw.hex())
        for _ in range(2):
            chain.mine()
        report = await reconciler.audit()
        assert report.differences == [f"task 0x{foreign_task.hex()} was funded, but not by this ledger"]
        assert (report.tasks, report.open_wei) == (2, 7)
        assert ChainAlertCode.AUDIT_DIFFERS in [alert.code for alert in reconciler.alerts.active]


async def test_reconciler_reports_and_validates_its_chain(hardhat: Hardhat, chain: Chain, tmp_path: Path) -> None:
    async with open_ledger(str(tmp_path / "l.sqlite"), hooks=LEDGER_HOOKS) as ledger:
        good = ChainSettings(url=hardhat.url, contract=chain.contract, holder="root")
        async with open_reconciler(ledger, chain.signer, good) as reconciler:
            ethereum = reconciler.ethereum
            assert (ethereum.network, ethereum.chain_id, ethereum.contract) == ("hardhat", 31337, chain.contract)
            await reconciler.sweep()
        wrong_contract = ChainSettings(url=hardhat.url, contract=ALICE.address, holder="root")
        with pytest.raises(ConfigurationError, match="this ledger's funds are in"):
            async with open_reconciler(ledger, chain.signer, wrong_contract):
                pass
        with pytest.raises(ConfigurationError, match="there is no contract at"):
            async with open_reconciler(ledger, LocalSigner(b"\1" * 32), wrong_contract):
                pass


async def test_audit_agrees_with_a_real_chain(chain: Chain, world: PayWorld) -> None:
    world.submit(*(new_task(reward_wei=REWARD) for _ in range(5)))
    await world.rounds()
    for _ in range(4):
        world.run_task()
    world.fail_task()
    await world.run_until_final()
    await assert_reconciled(world)


# ── keys, secrets, the ledger ─────────────────────────────────────────────────────────────────────────────────────


def test_keystore_requires_correct_passphrase(tmp_path: Path) -> None:
    key = bytes(range(1, 33))
    keystore, right, wrong = (tmp_path / name for name in ("k.json", "right", "wrong"))
    keystore.write_text(json.dumps(Account.encrypt(key, "right", iterations=2)))
    right.write_text("right\n")
    wrong.write_text("wrong\n")
    for file in (keystore, right, wrong):
        file.chmod(0o600)
    signer = open_signer(keystore, right)
    assert signer.address == Account.from_key(key).address
    assert key.hex() not in repr(signer)
    with pytest.raises(ConfigurationError, match="cannot unlock"):
        open_signer(keystore, wrong)


def test_node_url_secrets_are_redacted() -> None:
    section = ChainSettings(url="https://user:pw@node.example:8545/v3/SECRET?k=S", contract=CONTRACT, holder="root")
    assert redact_url(section.url) == "https://node.example:8545"
    assert "SECRET" not in repr(section)
    assert "pw" not in repr(section)


def test_contract_error_is_decoded() -> None:
    data = escrow._hash_of("error", "TaskNotOpen")[:4] + b"\7" * 32
    error = escrow.decode_error(data)
    assert str(error) == "TaskNotOpen(0x" + "07" * 32 + ")"
    assert error is not None
    assert error.task == b"\7" * 32
    assert escrow.decode_error(b"\1\2\3\4") is None
    assert escrow.decode_error(data[:20]) is None


def test_task_with_pending_payment_is_not_archived(tmp_path: Path) -> None:
    world = World(tmp_path / "l.sqlite", LedgerSettings(host_rate_per_s=0, payer=ROOT))
    owed, free = world.submit_one(reward_wei=REWARD), world.submit_one()
    for _ in range(2):
        (lease,) = world.claim(ALICE)
        world.complete(ALICE, lease)
    world.now += 10
    assert world.apply(ArchiveTasks(tasks=(owed, free), ended_before=world.now)) == 1
    assert world.task(owed).reward_wei == str(REWARD)
    world.close()


def test_unpaid_swarm_writes_no_intents(tmp_path: Path) -> None:
    world = World(tmp_path / "l.sqlite")
    world.submit_one(reward_wei=REWARD)
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease)
    assert world.value("SELECT count(*) FROM intents") == 0
    world.close()
