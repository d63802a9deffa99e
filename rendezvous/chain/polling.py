"""Scheduling of outbox rounds, so that a root stays within the free quota of an RPC provider.

A round takes ten or more calls. It runs when the ledger has something new to sign, or when a cheaper query shows that
the chain has changed in a way that matters. Skipping a round can only delay a payment: every decision is still made by
a round, from a complete view.
"""

from __future__ import annotations

import operator
import time
from collections.abc import Callable
from typing import Final

import attrs

from rendezvous.chain.channels import ChannelFollower
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.outbox import Outbox
from rendezvous.chain.round import Round
from rendezvous.chain.rpc import check_results
from rendezvous.chain.view import ChainView
from rendezvous.ledger.money.ops import Backlog, TxState

#: A pending transaction is polled at this fraction of the time since the last progress, which bounds the added delay.
BACKOFF_FRACTION: Final = 0.2
#: While work is pending, a round runs at least once in this many sweep intervals. It resends dropped transactions,
#: and notices a refilled wallet or a lower gas price.
RECHECK_SWEEPS: Final = 3
#: Only a round begins or ends the alerts that depend on these fields of the backlog.
_ALERT_FACTS: Final = operator.attrgetter("sender", "parked", "holds", "reverts")


@attrs.frozen(kw_only=True)
class Intervals:
    """Polling intervals. See ``ChainSettings``."""

    poll_s: float
    sweep_s: float
    idle_s: float


class Poller:
    """A driver that runs one outbox's rounds and follows its channels, but only when needed.

    Args:
        outbox: The outbox.
        chain: Contract queries for the outbox's account.
        channels: The follower to update with each new final block.
        intervals: The polling intervals.
        on_channels: Called after channels were refreshed.
        clock: A monotonic clock, in seconds.
    """

    def __init__(
        self,
        outbox: Outbox,
        chain: PayerOnChain,
        channels: ChannelFollower,
        intervals: Intervals,
        *,
        on_channels: Callable[[], None],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.outbox: Final = outbox
        self._chain: Final = chain
        self._channels: Final = channels
        self._intervals: Final = intervals
        self._on_channels: Final = on_channels
        self._clock: Final = clock
        #: The last round, or None if the next call must run one.
        self._last: Round | None = None
        self._progressed_at = self._round_at = self._queried_at = clock()

    async def poll(self, *, force: bool = False) -> Round:
        """Run rounds until there is no progress, if one is due or forced. Return the last round.

        Raises the errors of ``Outbox.round``, after which the next call runs a round.
        """
        last, self._last = self._last, None
        if force or last is None or last.view.unanswered or await self._is_due(last):
            while (last := await self.outbox.round()).progressed:
                self._progressed_at = self._clock()
            if self._view.lost(last.backlog.sender) is None:
                await self._follow_channels(is_idle=False)
            self._round_at = self._queried_at = self._clock()
        self._last = last
        return last

    @property
    def _view(self) -> ChainView:
        assert self.outbox.seen is not None  # noqa: S101 -- a round has run
        return self.outbox.seen

    async def _is_due(self, last: Round) -> bool:
        backlog, previous = await self.outbox.journal.read_backlog(), last.backlog
        backlog = await self.outbox.update_limits(backlog)
        await self.outbox.journal.heartbeat()
        if _ALERT_FACTS(backlog) != _ALERT_FACTS(previous):
            return True
        if (batches := self.outbox.signable(backlog)) and batches != last.offered:
            return True
        now, intervals = self._clock(), self._intervals
        if not last.pending and _is_consistent(self._view, backlog):
            return now - self._queried_at >= intervals.idle_s and await self._has_idle_chain_changed(backlog)
        if now - self._round_at >= RECHECK_SWEEPS * intervals.sweep_s:
            return True
        interval_s = min(intervals.sweep_s, max(intervals.poll_s, BACKOFF_FRACTION * (now - self._progressed_at)))
        return now - self._queried_at >= interval_s and await self._can_advance(backlog)

    async def _can_advance(self, backlog: Backlog) -> bool:
        """Return True if a new block may contain one of our transactions, or has made one final."""
        in_flight = [tx for tx in backlog.transactions if tx.state is not TxState.FINAL]
        if not in_flight:
            return False
        self._queried_at = self._clock()
        head, final = await self._chain.finality.fetch_heights(self._chain.rpc)
        return any(head != self._view.head if tx.mined_number is None else final >= tx.mined_number for tx in in_flight)

    async def _has_idle_chain_changed(self, backlog: Backlog) -> bool:
        """Check for a reorg, a reset or a change to the wallet, in at most four calls, and follow redemptions.

        A block's hash covers all earlier blocks, so the newest block that the ledger relies on stands for all of them.
        """
        self._queried_at, chain = self._clock(), self._chain
        relied_on = [(tx.mined_number or 0, tx.mined_hash or "") for tx in backlog.transactions]
        number, block_hash = max([(backlog.sender.anchor_number, backlog.sender.anchor_hash), *relied_on])
        latest, block, wallet, *finalized = await chain.rpc.batch(
            [
                ("eth_getBlockByNumber", ["latest", False]),
                ("eth_getBlockByNumber", [hex(number), False]),
                ("eth_getBalance", [chain.payer, "latest"]),
                *chain.finality.calls,
            ]
        )
        check_results([latest, block, wallet])
        if block is None or block["hash"] != block_hash or int(wallet, 16) != self._view.wallet_wei:
            return True
        head = int(latest["number"], 16)
        self.outbox.seen = attrs.evolve(
            self._view,
            head=head,
            timestamp=int(latest["timestamp"], 16),
            final=chain.finality.number(head, finalized),
            base_fee_wei=int(latest.get("baseFeePerGas") or "0x0", 16),
        )
        await self._follow_channels(is_idle=True)
        return False

    async def _follow_channels(self, *, is_idle: bool) -> None:
        if await self._channels.follow(final=max(0, self._view.final), is_idle=is_idle):
            self._on_channels()


def _is_consistent(view: ChainView, backlog: Backlog) -> bool:
    """Return True if a view confirms the ledger's chain, nonce and final transactions."""
    sender = backlog.sender
    return (
        view.lost(sender) is None
        and (view.nonce <= sender.next_nonce or sender.stopped is not None)
        and all(view.hashes.get(tx.mined_number or 0) == tx.mined_hash for tx in backlog.transactions)
    )
