"""Simulated workers that remember what a restored ledger has lost: results, IOUs and vouchers."""

from __future__ import annotations

import attrs

from harness.chain.fake_chain import CHAIN_ID, CONTRACT
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem
from rendezvous.ledger.timeline import Mark
from swarm.eth.vouchers import Escrow
from swarm.model import Address, Cid, TaskId
from swarm.protocol.poll import SignedVoucher
from swarm.worker.payments.voucher_checks import Account, Expected, VerifiedVoucher, check_voucher


@attrs.define(kw_only=True)
class Fetch:
    """A result for which a reward was offered, as the simulation saw it.

    Args:
        is_owed: The worker was told that its result was accepted. Otherwise it may or may not be paid.
    """

    task: TaskId
    job: str
    payee: Address
    reward_wei: int
    is_owed: bool = False


@attrs.define(kw_only=True, eq=False)
class Worker:
    """One worker's durable state.

    Args:
        kept: Its latest result for each task, with the fence.
        unanswered: A report whose response was lost. It is repeated when the worker returns.
        term: The number of restores and rollbacks before its last session.
        era: The recovery for which it last sent a statement.
        mark: The root's latest commit that it has seen.
    """

    ref: WorkerRef
    payee: Address
    payer: Address
    keeps_results: bool
    is_online: bool = True
    kept: dict[TaskId, tuple[Cid, int]] = attrs.field(factory=dict)
    ious: list[tuple[int, Cid, str]] = attrs.field(factory=list)
    expected: dict[tuple[TaskId, int], Expected] = attrs.field(factory=dict)
    voucher: VerifiedVoucher | None = None
    unanswered: DoneItem | None = None
    term: int = 0
    era: int = 0
    mark: Mark | None = None

    def list_ious(self, after_fence: int) -> tuple[str, ...]:
        """Return the IOUs for a statement, starting with those that the voucher covers."""
        unpaid = {expected.result for expected in self.expected.values()}
        return tuple(
            iou for fence, _, iou in sorted(self.ious, key=lambda each: each[1] in unpaid) if fence > after_fence
        )

    def accept_voucher(self, signed: SignedVoucher) -> None:
        """Verify a voucher with the real worker's rules, which must have no objection."""
        account = Account(
            escrow=Escrow(chain_id=CHAIN_ID, address=CONTRACT),
            payer=self.payer,
            payee=self.payee,
            shared=self.payee != self.ref.address,
        )
        checked = check_voucher(signed, account, last=self.voucher, expected=lambda *key: self.expected.get(key))
        assert isinstance(checked, VerifiedVoucher), checked
        self.voucher = checked
        for item in signed.tasks:
            self.expected.pop((item.task, item.generation), None)
