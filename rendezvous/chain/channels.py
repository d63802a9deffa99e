"""Synchronisation of payment channel state from final blocks into the ledger.

Workers redeem vouchers without the root, so this is how the root learns of redemptions. All channels are refreshed at
startup and periodically. In between, only new channels and those named in contract events are refreshed.
"""

from __future__ import annotations

from typing import Final

import structlog

from rendezvous.chain.contract import PayerOnChain
from rendezvous.ledger.ledger import Ledger
from rendezvous.money.ops import ChannelSeen, SeeChannels
from rendezvous.money.reader import MoneyReader, read_money
from swarm.model import Address

log = structlog.get_logger()

#: Events that change a channel. Each has the payer and the payee as indexed arguments.
EVENTS: Final = ("ChannelFunded", "ChannelSettled", "ExitStarted", "ChannelClosed")
#: Interval between full refreshes (an hour on mainnet), in case a reorg hid an event.
FULL_REFRESH_BLOCKS: Final = 300
#: A node may serve a block before it has indexed its logs, so the logs of this many blocks are read again.
LOG_LAG_BLOCKS: Final = 256
#: Channels per ledger write, so that other writes can run in between.
MAX_CHANNELS_PER_WRITE: Final = 200


class ChannelFollower:
    """A follower that keeps a payer's channels in step with the latest final block."""

    def __init__(self, ledger: Ledger, chain: PayerOnChain) -> None:
        self._ledger: Final = ledger
        self._chain: Final = chain
        #: The last final block whose events were read, or None before the first refresh.
        self._read_up_to: int | None = None
        self._last_full_refresh = 0
        #: The transaction and payee of each event that the last query returned.
        self._known_events: set[tuple[str, Address]] = set()
        #: Payees whose update was ignored because the ledger holds state from a later block, since lost to a reorg.
        self._retry_payees: set[Address] = set()

    async def follow(self, *, final: int | None = None, refresh_all: bool = True) -> int:
        """Update the ledger to the latest final block. Return the number of channels refreshed.

        Args:
            final: That block's number, if the caller knows it.
            refresh_all: False postpones the periodic refresh, which takes one call per channel.
        """
        if final is None:
            final = await self._chain.final()
        if self._read_up_to is not None and final < self._read_up_to:
            return 0
        events = self._known_events
        if self._read_up_to is None or (refresh_all and final - self._last_full_refresh >= FULL_REFRESH_BLOCKS):
            payees = {
                channel.payee for channel in await read_money(self._ledger, MoneyReader.all_channels, self._chain.payer)
            }
            self._last_full_refresh = final
        else:
            new_channels = await read_money(self._ledger, MoneyReader.channels, self._chain.payer, unseen=True)
            payees = {channel.payee for channel in new_channels}
            has_channels = bool(payees) or await read_money(self._ledger, MoneyReader.has_channels, self._chain.payer)
            if has_channels and final > self._read_up_to:
                events = await self._fetch_events(self._read_up_to, final)
                payees |= {payee for _, payee in events - self._known_events}
            payees |= self._retry_payees
        self._retry_payees = set(await self.refresh(sorted(payees), final))
        self._read_up_to = final
        self._known_events = events
        return len(payees)

    async def _fetch_events(self, read_up_to: int, final: int) -> set[tuple[str, Address]]:
        """Return the transaction and payee of new and recent events. The recent ones cost at most one more call."""
        first = max(0, read_up_to + 1 - min(LOG_LAG_BLOCKS, self._chain.window_blocks))
        return {(event.transaction, event.args["worker"]) for event in await self._chain.events(first, final, EVENTS)}

    async def refresh(self, payees: list[Address], block: int) -> list[Address]:
        """Write these channels to the ledger. Return the payees of every batch that was not fully applied."""
        retry: list[Address] = []
        for start in range(0, len(payees), MAX_CHANNELS_PER_WRITE):
            channels = await self._chain.channels(payees[start : start + MAX_CHANNELS_PER_WRITE], block)
            states = tuple(
                ChannelSeen(
                    payee=payee,
                    locked_wei=channel.locked_wei,
                    settled_wei=channel.settled_wei,
                    exit_at=channel.exit_at or None,
                )
                for payee, channel in channels.items()
            )
            applied = await self._ledger.call(SeeChannels(payer=self._chain.payer, number=block, seen=states))
            if applied:
                log.info(
                    "channels_seen", block=block, channels=len(states), payees=[state.payee for state in states[:5]]
                )
            if applied < len(states):
                retry += [state.payee for state in states]
        return retry
