"""Tests for verifying and storing vouchers."""

from __future__ import annotations

import contextlib
import hashlib
import sqlite3
from pathlib import Path
from typing import Any

import msgspec
import pytest
import trio
from eth_account import Account as EthAccount

from harness.patience import TEST_TIMEOUT_S
from swarm.errors import StoreFull
from swarm.eth.vouchers import EMPTY_TASKS_ROOT, Escrow, Voucher, chain_task_id, next_tasks_root, sign_voucher
from swarm.ipfs.cid import parse_cid, raw_cid
from swarm.protocol.poll import CompletionProof, Done, Grant, SignedVoucher, VoucherTask
from swarm.protocol.statements import IOU_TTL_S
from swarm.wire import EthereumSettings, TaskBody
from swarm.worker.payments.earnings import Earnings, account_of, open_earnings
from swarm.worker.payments.voucher_checks import Account, Expected, Objection, VerifiedVoucher, check_voucher
from swarm.worker.payments.voucher_store import open_voucher_store, read_voucher_store

REWARD = 10**15


def key_of(name: str) -> bytes:
    return hashlib.sha256(name.encode()).digest()


PAYER, PAYEE, OTHER = (EthAccount.from_key(key_of(name)).address for name in ("payer", "alice", "mallory"))
ESCROW = Escrow(chain_id=31337, address=OTHER)
ACCOUNT = Account(escrow=ESCROW, payer=PAYER, payee=PAYEE)
TASKS = tuple(
    VoucherTask(
        task=f"0192f0c1-2345-7890-abcd-{number:012d}",
        generation=1,
        result=raw_cid(bytes([number])),
        reward_wei=str(REWARD + number),
    )
    for number in range(5)
)
DONE = {(item.task, item.generation): Expected(result=item.result, reward_wei=int(item.reward_wei)) for item in TASKS}


def root_over(tasks: tuple[VoucherTask, ...], root: bytes = EMPTY_TASKS_ROOT) -> bytes:
    for item in tasks:
        root = next_tasks_root(
            root,
            chain_task=chain_task_id(item.task, item.generation),
            output=parse_cid(item.result).digest,
            reward_wei=int(item.reward_wei),
        )
    return root


def signed_voucher(first: int, last: int, *, key: str = "payer", **changes: Any) -> SignedVoucher:
    """Build a valid voucher for ``TASKS[first:last]``, and then apply any changes."""
    amount_wei = sum(int(item.reward_wei) for item in TASKS[:last])
    root = root_over(TASKS[:last])
    signed = sign_voucher(
        ESCROW, Voucher(requester=PAYER, worker=PAYEE, cumulative_wei=amount_wei, tasks_root=root), key_of(key)
    )
    values: dict[str, Any] = {
        "chain_id": ESCROW.chain_id,
        "contract": ESCROW.address,
        "payer": PAYER,
        "payee": PAYEE,
        "cumulative_wei": str(amount_wei),
        "tasks_root": "0x" + root.hex(),
        "signature": "0x" + signed.hex(),
        "since_wei": str(sum(int(item.reward_wei) for item in TASKS[:first])),
        "tasks": TASKS[first:last],
    }
    return SignedVoucher(**{**values, **changes})


def check(
    voucher: SignedVoucher, last: VerifiedVoucher | None = None, account: Account = ACCOUNT, done: Any = DONE
) -> VerifiedVoucher | Objection | None:
    return check_voucher(voucher, account, last=last, expected=lambda task, generation: done.get((task, generation)))


def verified_voucher(voucher: SignedVoucher, last: VerifiedVoucher | None = None, **kwargs: Any) -> VerifiedVoucher:
    verified = check(voucher, last, **kwargs)
    assert isinstance(verified, VerifiedVoucher), verified
    return verified


def test_consecutive_valid_vouchers_are_accepted() -> None:
    first = verified_voucher(signed_voucher(0, 2))
    assert (first.cumulative_wei, first.tasks) == (2 * REWARD + 1, 2)
    second = verified_voucher(signed_voucher(2, 5), first)
    assert (second.tasks, second.voucher.tasks_root) == (5, root_over(TASKS))


def test_lost_voucher_is_covered_by_next() -> None:
    first = verified_voucher(signed_voucher(0, 1))  # the voucher for three tasks never arrives
    assert verified_voucher(signed_voucher(1, 4), first).tasks == 4


def test_voucher_may_list_all_tasks_from_start() -> None:
    first = verified_voucher(signed_voucher(0, 2))
    assert verified_voucher(signed_voucher(0, 4), first).tasks == 4


def test_full_task_list_must_start_with_paid_tasks() -> None:
    last = verified_voucher(signed_voucher(0, 2))
    rest = {key: value for key, value in DONE.items() if key[0] in {item.task for item in TASKS[2:]}}
    assert verified_voucher(signed_voucher(0, 4), last, done=rest).tasks == 4  # paid tasks are no longer stored
    other = (TASKS[1], TASKS[0], *TASKS[2:4])
    objection = check(signed_voucher(0, 4, tasks=other), last, done=rest)
    assert isinstance(objection, Objection)
    assert "first tasks" in objection.why


def test_voucher_based_on_older_one_is_ignored() -> None:
    last = verified_voucher(signed_voucher(1, 3), verified_voucher(signed_voucher(0, 1)))
    assert check(signed_voucher(1, 4), last) is None
    assert verified_voucher(signed_voucher(3, 4), last).tasks == 4


def test_voucher_without_increase_is_ignored() -> None:
    first = verified_voucher(signed_voucher(0, 3))
    assert check(signed_voucher(0, 3), first) is None
    assert check(signed_voucher(0, 1), first) is None


@pytest.mark.parametrize(
    ("voucher", "message"),
    [
        (signed_voucher(1, 3, key="mallory"), "is not signed by"),
        (signed_voucher(1, 3, contract=PAYER), "contract, payer or payee does not match"),
        (signed_voucher(1, 3, chain_id=1), "contract, payer or payee does not match"),
        (signed_voucher(1, 3, payee=OTHER), "contract, payer or payee does not match"),
        (signed_voucher(1, 3, payer=OTHER), "contract, payer or payee does not match"),
        (signed_voucher(1, 3, cumulative_wei=str(10 * REWARD)), "the rewards add up to"),
        (signed_voucher(1, 3, tasks=TASKS[1:2]), "the rewards add up to"),
        (signed_voucher(1, 3, tasks=TASKS[1:4]), "the rewards add up to"),
        (signed_voucher(1, 3, tasks_root="0x" + "00" * 32), "signed hash does not match"),
        (signed_voucher(2, 3), "is unknown to this worker"),
        (signed_voucher(1, 3, signature="0x" + "00" * 64), "is not signed by"),
        (signed_voucher(1, 3, signature="0x" + "ff" * 64), "is not signed by"),
        (signed_voucher(1, 2, tasks=(msgspec.structs.replace(TASKS[1], reward_wei=str(REWARD)),)), "for"),
        (signed_voucher(1, 2, tasks=(msgspec.structs.replace(TASKS[1], result=TASKS[0].result),)), "with"),
        (signed_voucher(1, 2, tasks=(msgspec.structs.replace(TASKS[1], generation=2),)), "did not complete"),
        (signed_voucher(1, 2, tasks=(msgspec.structs.replace(TASKS[1], task="x" * 36),)), "did not complete"),
    ],
)
def test_invalid_voucher_is_rejected_with_reason(voucher: SignedVoucher, message: str) -> None:
    last = verified_voucher(signed_voucher(0, 1))
    objection = check(voucher, last)
    assert isinstance(objection, Objection)
    assert message in objection.why


def test_malformed_task_is_rejected_without_raising() -> None:
    shared = Account(escrow=ESCROW, payer=PAYER, payee=PAYEE, shared=True)
    for task in (
        msgspec.structs.replace(TASKS[0], task="x" * 36),
        msgspec.structs.replace(TASKS[0], result="b" * 59),
    ):
        assert isinstance(check(signed_voucher(0, 1, tasks=(task,)), None, shared), Objection)


def test_shared_payee_allows_unknown_tasks() -> None:
    known = dict(list(DONE.items())[:1])
    last = verified_voucher(signed_voucher(0, 1), done=known)
    assert isinstance(check(signed_voucher(1, 3), last, done=known), Objection)
    shared = Account(escrow=ESCROW, payer=PAYER, payee=PAYEE, shared=True)
    assert verified_voucher(signed_voucher(1, 3), last, account=shared, done=known).tasks == 3


def test_shared_payee_may_be_paid_for_a_task_that_another_worker_took_over() -> None:
    stale = {(TASKS[0].task, 1): Expected(result=raw_cid(b"too late"), reward_wei=REWARD)}
    assert isinstance(check(signed_voucher(0, 1), done=stale), Objection)
    shared = Account(escrow=ESCROW, payer=PAYER, payee=PAYEE, shared=True)
    assert verified_voucher(signed_voucher(0, 1), account=shared, done=stale).cumulative_wei == REWARD


def test_restored_root_may_skip_tasks_but_not_lower_the_amount() -> None:
    def rebased(first: int) -> SignedVoucher:
        return signed_voucher(first, 5, since_root="0x" + root_over(TASKS[:first]).hex())

    last = verified_voucher(signed_voucher(0, 2))
    assert isinstance(check(signed_voucher(3, 5), last), Objection)
    assert verified_voucher(rebased(3), last).voucher.tasks_root == root_over(TASKS)
    assert check(rebased(1), last) is None


def test_worker_without_records_accepts_payment_for_earlier_work() -> None:
    assert verified_voucher(signed_voucher(0, 4), done={}).tasks == 4


# Storage


def grant(task: VoucherTask, **changes: Any) -> Grant:
    body = {"id": task.task, "job": "j", "kind": "noop", "urls": (), "generation": 1, "voucher_wei": task.reward_wei}
    return Grant(task=TaskBody(**{**body, **changes}), fence=1, lease_s=60.0, via="offer")


async def test_voucher_that_lists_another_result_leaves_the_task_unpaid(tmp_path: Path) -> None:
    trusts: list[bool] = []
    async with open_voucher_store(tmp_path / "vouchers.db", clock=lambda: 0.0) as store:
        earnings = Earnings(store, ACCOUNT, max_unpaid=1, seen=lambda _: None, trust=trusts.append)
        await earnings.expect(grant(TASKS[0]), raw_cid(b"this worker's result"))
        earnings.settled(TASKS[0].task, accepted=True)
        await earnings.take([signed_voucher(0, 1, since_root="0x" + EMPTY_TASKS_ROOT.hex())])
        assert (earnings.last.cumulative_wei, trusts) == (REWARD, [False])
        assert store.expected(TASKS[0].task, 1) is not None


async def test_ious_are_listed_in_voucher_order_and_expire(tmp_path: Path) -> None:
    path, now = tmp_path / "vouchers.db", 0.0
    async with open_voucher_store(path, clock=lambda: now) as store:
        earnings = Earnings(store, ACCOUNT, max_unpaid=16, seen=lambda _: None, trust=lambda _: None)
        await earnings.expect(grant(TASKS[2]), TASKS[2].result)
        for fence, item in enumerate(TASKS, 1):
            await earnings.save_iou(Done(task=item.task, fence=fence, cid=item.result), f"iou {fence}")
            now = IOU_TTL_S + 1
    async with open_voucher_store(path, clock=lambda: now) as store:
        assert await store.list_ious(PAYER, after_fence=0) == ["iou 2", "iou 4", "iou 5", "iou 3"]
        assert await store.list_ious(PAYER, after_fence=4) == ["iou 5"]
        assert await store.list_ious(OTHER, after_fence=0) == []


async def test_vouchers_persist_and_are_readable_while_store_is_open(tmp_path: Path) -> None:
    seen: dict[str, int] = {}
    path = tmp_path / "vouchers.db"

    async with open_voucher_store(path, clock=lambda: 1_000.0) as store:
        earnings = Earnings(
            store,
            ACCOUNT,
            max_unpaid=16,
            seen=lambda voucher: seen.update({voucher.payer: int(voucher.cumulative_wei)}),
            trust=lambda _: None,
        )
        for item in TASKS:
            await earnings.expect(grant(item), item.result)
        with trio.fail_after(TEST_TIMEOUT_S):
            await earnings.take([signed_voucher(0, 1), signed_voucher(0, 2), signed_voucher(1, 3, key="mallory")])
        assert seen == {PAYER: 2 * REWARD + 1}
        await store.note_account(ACCOUNT, rpc="http://127.0.0.1:8545")
        ((account, stored),) = read_voucher_store(path)
        assert stored is not None
        assert (stored.verified, account.rpc) == (earnings.last, "http://127.0.0.1:8545")

    seen.clear()
    async with open_voucher_store(path, clock=lambda: 2_000.0) as store:
        earnings = Earnings(
            store,
            ACCOUNT,
            max_unpaid=16,
            seen=lambda voucher: seen.update({voucher.payer: int(voucher.cumulative_wei)}),
            trust=lambda _: None,
        )
        assert seen == {PAYER: 2 * REWARD + 1}
        with trio.fail_after(TEST_TIMEOUT_S):
            await earnings.take([signed_voucher(2, 5)])  # expected rewards survive the restart
        assert earnings.last is not None
        assert earnings.last.tasks == 5
    with contextlib.closing(sqlite3.connect(path)) as file:  # only the latest voucher is stored
        assert file.execute("SELECT count(*), max(tasks) FROM vouchers").fetchall() == [(1, 5)]
    assert [stored.verified.tasks for _, stored in read_voucher_store(path) if stored is not None] == [5]


async def test_voucher_lost_to_full_disk_is_covered_by_next(tmp_path: Path) -> None:
    seen: dict[str, int] = {}
    async with open_voucher_store(tmp_path / "vouchers.db", clock=lambda: 1_000.0) as store:
        full = True

        class Disk:
            last_voucher, expected, expect = store.last_voucher, store.expected, store.expect

            async def save_voucher(self, verified: VerifiedVoucher, **kwargs: Any) -> None:
                if full:
                    raise StoreFull("disk")
                await store.save_voucher(verified, **kwargs)

        earnings = Earnings(
            Disk(),
            ACCOUNT,
            max_unpaid=16,
            seen=lambda voucher: seen.update({voucher.payer: int(voucher.cumulative_wei)}),
            trust=lambda _: None,
        )
        for item in TASKS:
            await earnings.expect(grant(item), item.result)
        with trio.fail_after(TEST_TIMEOUT_S):
            await earnings.take([signed_voucher(0, 1)])
            assert seen == {}
            full = False
            await earnings.take([signed_voucher(0, 2)])
        assert seen == {PAYER: 2 * REWARD + 1}


async def test_unpaid_tasks_persist_across_restart(tmp_path: Path) -> None:
    proof = CompletionProof(generation=1, signature="0x" + "1" * 130)
    first, second = (Done(task=item.task, fence=1, cid=item.result, proof=proof) for item in TASKS[:2])
    async with open_voucher_store(tmp_path / "vouchers.db", clock=lambda: 1_000.0) as store:
        earnings = Earnings(store, ACCOUNT, max_unpaid=16, seen=lambda voucher: None, trust=lambda _: None)
        for item in TASKS[:2]:
            await earnings.expect(grant(item), item.result)
        await earnings.take([signed_voucher(0, 1)])
    async with open_voucher_store(tmp_path / "vouchers.db", clock=lambda: 1_000.0) as store:
        earnings = Earnings(store, ACCOUNT, max_unpaid=16, seen=lambda voucher: None, trust=lambda _: None)
        assert (earnings.awaits(first), earnings.awaits(second)) == (False, True)


async def test_task_without_voucher_reward_is_not_tracked(tmp_path: Path) -> None:
    async with open_voucher_store(tmp_path / "vouchers.db", clock=lambda: 1_000.0) as store:
        earnings = Earnings(store, ACCOUNT, max_unpaid=16, seen=lambda voucher: None, trust=lambda _: None)
        await earnings.expect(grant(TASKS[0], voucher_wei=None), TASKS[0].result)
        assert store.expected(TASKS[0].task, 1) is None


def test_account_requires_payer() -> None:
    paid = EthereumSettings(network="hardhat", chain_id=31337, contract=OTHER, payer=PAYER)
    assert account_of(None, address=PAYEE, payout=None) is None
    assert account_of(msgspec.structs.replace(paid, payer=None), address=PAYEE, payout=None) is None
    assert account_of(paid, address=PAYEE, payout=None) == ACCOUNT
    pooled = account_of(paid, address=OTHER, payout=PAYEE)
    assert pooled is not None
    assert (pooled.payee, pooled.shared) == (PAYEE, True)


def test_missing_store_has_no_vouchers(tmp_path: Path) -> None:
    assert read_voucher_store(tmp_path / "vouchers.db") == []


async def test_worker_stops_claiming_at_max_unpaid(tmp_path: Path) -> None:
    trusted: list[bool] = []
    async with open_voucher_store(tmp_path / "vouchers.db", clock=lambda: 1_000.0) as store:
        earnings = Earnings(store, ACCOUNT, seen=lambda voucher: None, max_unpaid=3, trust=trusted.append)
        for item in TASKS:
            await earnings.expect(grant(item), item.result)
        earnings.settled(TASKS[4].task, accepted=False)  # a rejected result earns nothing
        for item in TASKS[:2]:
            earnings.settled(item.task, accepted=True)
            earnings.settled(item.task, accepted=True)
        assert trusted == []
        earnings.settled(TASKS[2].task, accepted=True)
        assert trusted == [False]
        with trio.fail_after(TEST_TIMEOUT_S):
            await earnings.take([signed_voucher(0, 1)])
        assert trusted == [False, True]


@pytest.mark.parametrize(
    ("rpc", "root_url", "allowed"),
    [
        ("http://127.0.0.1:8545", "http://127.0.0.1:8765", True),
        ("https://node.example/v3", "https://root.example", True),
        ("http://127.0.0.1:8545", "https://root.example", False),
        ("http://10.0.0.7:6379", "https://root.example", False),
        ("http://localhost:80", "https://root.example", False),
        ("http://intranet", "https://root.example", False),
        ("file:///etc/passwd", "http://127.0.0.1:8765", False),
    ],
)
async def test_public_root_cannot_set_private_rpc_url(tmp_path: Path, rpc: str, root_url: str, allowed: bool) -> None:
    paid = EthereumSettings(network="hardhat", chain_id=31337, contract=OTHER, payer=PAYER, rpc=rpc)
    path = tmp_path / "vouchers.db"
    async with open_earnings(
        paid,
        path,
        address=PAYEE,
        payout=None,
        max_unpaid=16,
        root_url=root_url,
        seen=lambda voucher: None,
        trust=lambda _: None,
    ) as earnings:
        assert earnings is not None
    ((account, stored),) = read_voucher_store(path)
    assert (account.rpc, stored) == (rpc if allowed else None, None)
