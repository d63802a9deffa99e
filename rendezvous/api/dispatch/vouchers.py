"""Payment vouchers, delivered to workers in poll responses.

A voucher is derived only from the ledger and never exceeds the funds locked on chain. It lists every task since the
last voucher that the worker acknowledged, so a lost response leaves no gap. A worker without a channel costs one set
lookup, and an unpaid swarm has no overhead.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import structlog

from rendezvous.api.dispatch.acceptance import DigestSigner
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.money.ops import AdoptVoucher
from rendezvous.ledger.money.reader import MoneyReader, VoucherPage, read_money
from rendezvous.ledger.rollback import CheckVoucher
from swarm.errors import LedgerUnavailable, MalformedInput
from swarm.eth.vouchers import Escrow, Voucher, compact_signature, voucher_digest, voucher_signer
from swarm.model import Address, Wei
from swarm.protocol.poll import SignedVoucher, VoucherTask
from swarm.wire import EthereumSettings

log = structlog.get_logger()


class Vouchers:
    """The voucher issuer.

    Args:
        ledger: records the amounts owed.
        signer: the payer's key.
        ethereum: the chain and escrow contract.
        payees: the addresses that already have earnings.
        was_restored: the ledger may not know the vouchers that workers hold. ``note_recovery`` sets this later.
    """

    def __init__(
        self,
        ledger: Ledger,
        signer: DigestSigner,
        ethereum: EthereumSettings,
        *,
        payees: Iterable[Address] = (),
        was_restored: bool = False,
    ) -> None:
        self._ledger: Final = ledger
        self._signer: Final = signer
        self._escrow: Final = Escrow(chain_id=ethereum.chain_id, address=ethereum.contract)
        self._payees: Final = set(payees)
        self._was_restored = was_restored

    def note_recovery(self) -> None:
        self._was_restored = True

    def watch(self, payee: Address) -> None:
        """Look for a payee's vouchers in each of its polls, although it may have no earnings yet."""
        self._payees.add(payee)

    async def since(
        self, payee: Address, seen: Mapping[Address, str], *, earned: bool, just_connected: bool
    ) -> tuple[SignedVoucher, ...]:
        """Return the vouchers that a worker has not received yet.

        Args:
            payee: the worker's payout address.
            seen: the amount of the worker's latest voucher from each payer.
            earned: whether this poll completed a task that is paid by voucher.
            just_connected: whether the worker has just connected, and so may have earnings from another root.
        """
        if earned:
            self._payees.add(payee)
        elif payee not in self._payees and not just_connected:
            return ()
        since_wei = int(seen.get(self._signer.address, "0"))
        payer = self._signer.address
        try:
            # A voucher cannot be revoked, so it must not cover a result that the ledger could still lose.
            page = await self._ledger.read_durable(
                lambda reader: MoneyReader(reader).vouchers_since(payer, payee, since_wei=since_wei)
            )
            known = page is not None or await self._is_known(payee)
        except LedgerUnavailable as exc:
            log.warning("vouchers_wait", payee=payee, reason=str(exc))
            return ()  # the poll is already committed; a later one delivers the vouchers
        if known:
            self._payees.add(payee)
        return () if page is None else (self._sign(payee, page),)

    async def adopt(self, payee: Address, signed: SignedVoucher) -> None:
        """Record a worker's voucher if it exceeds the ledger's balance, which shows that the ledger went back.

        Raises:
            LedgerUnavailable: the worker should retry its poll.
        """
        escrow = Escrow(chain_id=signed.chain_id, address=signed.contract)
        if (escrow, signed.payer, signed.payee) != (self._escrow, self._signer.address, payee):
            return
        channel = await read_money(self._ledger, MoneyReader.channel, self._signer.address, payee)
        cumulative_wei = int(signed.cumulative_wei)
        tasks_root = bytes.fromhex(signed.tasks_root[2:])
        known = (-1, b"") if channel is None else (channel.owed_wei, channel.tasks_root)
        if known[0] > cumulative_wei or known == (cumulative_wei, tasks_root):
            return
        voucher = Voucher(requester=signed.payer, worker=payee, cumulative_wei=cumulative_wei, tasks_root=tasks_root)
        try:
            signed_by = voucher_signer(self._escrow, voucher, bytes.fromhex(signed.signature[2:]))
        except MalformedInput:
            return
        if signed_by != self._signer.address:
            log.warning("voucher_forged", payee=payee, cumulative_wei=signed.cumulative_wei)
            return
        await self._ledger.call(CheckVoucher(payer=signed.payer, payee=payee, cumulative_wei=cumulative_wei))
        op = AdoptVoucher(payer=self._signer.address, payee=payee, cumulative_wei=cumulative_wei, tasks_root=tasks_root)
        if await self._ledger.call(op):
            known_wei = 0 if channel is None else channel.owed_wei
            log.warning("voucher_adopted", payee=payee, cumulative_wei=cumulative_wei, known_wei=known_wei)
            self._payees.add(payee)

    async def _is_known(self, payee: Address) -> bool:
        if payee in self._payees:
            return True
        return await read_money(self._ledger, MoneyReader.is_owed, self._signer.address, payee)

    def _sign(self, payee: Address, page: VoucherPage) -> SignedVoucher:
        amount_wei: Wei = page.cumulative_wei
        voucher = Voucher(
            requester=self._signer.address, worker=payee, cumulative_wei=amount_wei, tasks_root=page.tasks_root
        )
        signature = compact_signature(self._signer.sign_digest(voucher_digest(self._escrow, voucher)))
        return SignedVoucher(
            chain_id=self._escrow.chain_id,
            contract=self._escrow.address,
            payer=voucher.requester,
            payee=payee,
            cumulative_wei=str(amount_wei),
            tasks_root="0x" + page.tasks_root.hex(),
            signature="0x" + signature.hex(),
            since_wei=str(page.since_wei),
            since_root="0x" + page.since_root.hex() if self._was_restored else None,
            tasks=tuple(
                VoucherTask(
                    task=entry.task, generation=entry.generation, result=entry.result, reward_wei=str(entry.reward_wei)
                )
                for entry in page.tasks
            ),
        )
