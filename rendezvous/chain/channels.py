"""Synchronisation of payment channel state from final blocks into the ledger.

Workers redeem vouchers without the root, so this is how the root learns of redemptions. All channels are refreshed at
startup and periodically. In between, only new channels and those named in contract events are refreshed. If a node
serves logs only a few blocks at a time, reading every channel can take fewer calls, and is then done instead.
"""

from __future__ import annotations

import math
from typing import Final

import structlog

from rendezvous.chain.contract import PayerOnChain
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.money.ops import ChannelSeen, SeeChannels
from rendezvous.ledger.money.reader import MoneyReader, read_money
from swarm.model import Address

log = structlog.get_logger()

#: Events that change a channel. Each has the payer and the payee as indexed arguments.
EVENTS: Final = ("ChannelFunded", "ChannelSettled", "ExitStarted", "ChannelClosed")
#: Interval between full refreshes (an hour on mainnet), in case a reorg hid an event.
FULL_REFRESH_BLOCKS: Final = 300
#: A node may serve a block before it has indexed its logs, so the logs of this many blocks are read again.
LOG_LAG_BLOCKS: Final = 256
#: The average calls per idle poll. A costlier update waits for several polls, to spare a provider's quota.
IDLE_CALLS: Final = 5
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
        #: The idle polls since the last update.
        self._idle_polls = 0
        #: The transaction and payee of each event that the last query returned.
        self._known_events: set[tuple[str, Address]] = set()
        #: Payees whose update was ignored because the ledger holds state from a later block, since lost to a reorg.
        self._retry_payees: set[Address] = set()

    async def follow(self, *, final: int | None = None, is_idle: bool = False) -> int:
        """Update the ledger to the latest final block. Return the number of channels refreshed.

        Args:
            final: That block's number, if the caller knows it.
            is_idle: Postpone the periodic refresh, and any update that exceeds ``IDLE_CALLS``.
        """
        if final is None:
            final = await self._chain.final()
        if self._read_up_to is not None and final < self._read_up_to:
            return 0
        payer = self._chain.payer
        if self._read_up_to is None or (not is_idle and final - self._last_full_refresh >= FULL_REFRESH_BLOCKS):
            return await self._refresh_all(final)
        new_channels = await read_money(self._ledger, MoneyReader.channels, payer, unseen=True)
        payees = {channel.payee for channel in new_channels} | self._retry_payees
        events = self._known_events
        if final > self._read_up_to and (channels := await read_money(self._ledger, MoneyReader.count_channels, payer)):
            # Reading recent events again costs at most one more call.
            first = max(0, self._read_up_to + 1 - min(LOG_LAG_BLOCKS, self._chain.window_blocks))
            log_calls = math.ceil((final + 1 - first) / self._chain.window_blocks)
            self._idle_polls += 1
            if is_idle and not payees and min(channels, log_calls) > self._idle_polls * IDLE_CALLS:
                return 0
            if channels < log_calls:
                return await self._refresh_all(final)
            events = await self._fetch_events(first, final)
            payees |= {payee for _, payee in events - self._known_events}
        await self._advance(payees, final)
        self._known_events = events
        return len(payees)

    async def _refresh_all(self, final: int) -> int:
        channels = await read_money(self._ledger, MoneyReader.all_channels, self._chain.payer)
        self._last_full_refresh = final
        await self._advance({channel.payee for channel in channels}, final)
        return len(channels)

    async def _advance(self, payees: set[Address], final: int) -> None:
        self._retry_payees = set(await self.refresh(sorted(payees), final))
        self._read_up_to = final
        self._idle_polls = 0

    async def _fetch_events(self, first: int, final: int) -> set[tuple[str, Address]]:
        """Return the transaction and payee of each event."""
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
