"""Voucher verification, without I/O.

A voucher must be signed by the payer named in the swarm's signed settings. Its increase over the previous voucher must
equal the promised rewards of tasks that this worker completed. A root can therefore neither underpay nor attribute
other work to this worker. On-chain collateral is checked separately, in ``channel_watch``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import attrs

from swarm.errors import MalformedInput
from swarm.eth.vouchers import (
    EMPTY_TASKS_ROOT,
    MAX_WEI,
    Escrow,
    Voucher,
    chain_task_id,
    next_tasks_root,
    voucher_signer,
)
from swarm.ipfs.cid import parse_cid
from swarm.model import Address, Cid, TaskId, Wei
from swarm.protocol.poll import SignedVoucher

_EMPTY_CHANNEL: Final = (0, EMPTY_TASKS_ROOT)


@attrs.frozen(kw_only=True)
class Account:
    """The payment channel whose vouchers a worker accepts.

    Args:
        escrow: the contract that redeems them.
        payer: the required signer.
        payee: the recipient.
        shared: other workers use the same payee, so vouchers may list unknown tasks.
    """

    escrow: Escrow
    payer: Address
    payee: Address
    shared: bool = False


@attrs.frozen(kw_only=True)
class Expected:
    """The result of a completed task, and the reward that its grant promised."""

    result: Cid
    reward_wei: Wei


@attrs.frozen(kw_only=True)
class VerifiedVoucher:
    """A verified voucher, with everything needed to redeem it.

    Args:
        signature: the 64-byte compact signature (r and vs).
        tasks: the number of tasks that it is known to cover.
    """

    escrow: Escrow
    voucher: Voucher
    signature: bytes
    tasks: int

    @property
    def cumulative_wei(self) -> Wei:
        """The total amount owed over the lifetime of the channel."""
        return self.voucher.cumulative_wei


@attrs.frozen
class Objection:
    """The reason for rejecting a voucher."""

    why: str


def check_voucher(
    signed: SignedVoucher,
    account: Account,
    *,
    last: VerifiedVoucher | None,
    expected: Callable[[TaskId, int], Expected | None],
) -> VerifiedVoucher | Objection | None:
    """Verify a voucher against the previously accepted one.

    Args:
        signed: the voucher from the root.
        account: the expected channel.
        last: the latest accepted voucher, if any.
        expected: returns the promised reward for a task ID and generation, or None for an unknown task.

    Returns:
        The verified voucher, the reason for rejecting it, or None if it is outdated.
    """
    escrow = Escrow(chain_id=signed.chain_id, address=signed.contract)
    if (escrow, signed.payer, signed.payee) != (account.escrow, account.payer, account.payee):
        return Objection("the contract, payer or payee does not match the swarm's settings")
    cumulative_wei, since_wei = int(signed.cumulative_wei), int(signed.since_wei)
    if last is not None and cumulative_wei <= last.cumulative_wei:
        return None
    if last is not None and 0 < since_wei < last.cumulative_wei:
        return None  # sent before the latest one was acknowledged; the next poll resends it
    # A restored root may have lost the tasks before this voucher. That is harmless if it has kept their amount.
    is_rebased = signed.since_root is not None and since_wei >= (0 if last is None else last.cumulative_wei)
    if is_rebased and signed.since_root is not None:
        total_wei, root = since_wei, bytes.fromhex(signed.since_root[2:])
    elif last is not None and since_wei == last.cumulative_wei:
        total_wei, root = last.cumulative_wei, last.voucher.tasks_root
    elif since_wei == 0:
        total_wei, root = _EMPTY_CHANNEL
    else:
        return Objection(f"the preceding voucher for {since_wei} wei is unknown to this worker")
    # A worker that has lost its records is still paid for the tasks that it no longer knows about.
    allow_unknown = account.shared or is_rebased or (last is None and since_wei == 0)
    try:
        for item in signed.tasks:
            promised = expected(item.task, item.generation)
            if (is_rebased or account.shared) and promised is not None and promised.result != item.result:
                promised = None  # another fetch of the task: before a restore, or by a worker with the same payee
            reward_wei = int(item.reward_wei)
            checked_before = last is not None and total_wei < last.cumulative_wei
            if promised is None and not allow_unknown and not checked_before:
                return Objection(f"this worker did not complete task {item.task}")
            if promised is not None and (promised.result, promised.reward_wei) != (item.result, reward_wei):
                return Objection(
                    f"task {item.task} is listed with {item.result} for {reward_wei} wei; expected "
                    f"{promised.result} for {promised.reward_wei} wei"
                )
            total_wei += reward_wei
            root = next_tasks_root(
                root,
                chain_task=chain_task_id(item.task, item.generation),
                output=parse_cid(item.result).digest,
                reward_wei=reward_wei,
            )
            reached = checked_before and last is not None and total_wei >= last.cumulative_wei
            if reached and last is not None and (total_wei, root) != (last.cumulative_wei, last.voucher.tasks_root):
                return Objection("the first tasks do not match the previous voucher")
        if total_wei != cumulative_wei or total_wei > MAX_WEI:
            return Objection(f"the rewards add up to {total_wei} wei, but the voucher is for {cumulative_wei} wei")
        if root != bytes.fromhex(signed.tasks_root[2:]):
            return Objection("the signed hash does not match the listed tasks")
        voucher = Voucher(requester=signed.payer, worker=signed.payee, cumulative_wei=cumulative_wei, tasks_root=root)
        signature = bytes.fromhex(signed.signature[2:])
        if voucher_signer(escrow, voucher, signature) != account.payer:
            return Objection(f"the voucher is not signed by {account.payer}")
    except MalformedInput as exc:
        return Objection(f"the voucher is malformed: {exc}")
    previous_tasks = last.tasks if last is not None and since_wei else 0
    return VerifiedVoucher(
        escrow=escrow, voucher=voucher, signature=signature, tasks=previous_tasks + len(signed.tasks)
    )
