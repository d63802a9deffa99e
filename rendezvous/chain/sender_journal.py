"""The outbox's reads and writes of the ledger, each of which checks that this process still holds the key."""

from __future__ import annotations

from typing import Final

import msgspec
import structlog

from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.money import ops
from rendezvous.ledger.money.ops import SenderHeld
from rendezvous.ledger.money.reader import MoneyReader, read_money
from swarm.errors import SwarmError
from swarm.model import Address

log = structlog.get_logger()

#: Heartbeat interval for an idle sender: a third of the claim's lifetime.
HEARTBEAT_S: Final = 20.0


class SenderLost(SwarmError):
    """Another process has taken over the signing key. ``held`` identifies it."""

    def __init__(self, held: SenderHeld) -> None:
        super().__init__(f"another process has taken over this signing key: {held.holder}")
        self.held = held


class SenderJournal:
    """One sender's journal. Every write includes ``epoch``, the epoch of this process's claim on the sender."""

    def __init__(self, ledger: Ledger, address: Address, epoch: int) -> None:
        self._ledger: Final = ledger
        self._address: Final = address
        self._epoch: Final = epoch
        self._heartbeat_at = ledger.steady()

    async def read_backlog(self) -> ops.Backlog:
        """Read the outstanding work from the ledger, or raise ``SenderLost``."""
        backlog = await read_money(self._ledger, MoneyReader.backlog, self._address, now=self._ledger.now())
        if backlog is None or backlog.sender.epoch != self._epoch:
            raise SenderLost(SenderHeld(holder=None, for_s=0.0))
        return backlog

    async def heartbeat(self) -> None:
        """Renew the claim on the key if no recent write has done so."""
        if self._ledger.steady() - self._heartbeat_at >= HEARTBEAT_S:
            await self.write()

    async def write(self, *entries: ops.Entry) -> bool:
        """Write entries under this sender's epoch. With no entries, this is a heartbeat."""
        self._heartbeat_at = self._ledger.steady()
        result = await self._ledger.call(ops.WriteJournal(address=self._address, epoch=self._epoch, entries=entries))
        if isinstance(result, SenderHeld):
            raise SenderLost(result)
        for entry, written in zip(entries, result, strict=True):
            if written and not isinstance(entry, ops.LimitsSet):
                log_entry(entry)
        return any(result)


def log_entry(entry: ops.Entry) -> None:
    """Log an entry, and the reason for each intent that failed."""
    fields = {name: value for name, value in msgspec.structs.asdict(entry).items() if isinstance(value, int | str)}
    if isinstance(entry, ops.Signed | ops.Replaced | ops.Filled):
        attempt = entry.attempt
        fields |= {"hash": attempt.hash, "max_fee_wei": attempt.max_fee_wei, "tip_wei": attempt.tip_wei}
        fields["items"] = len(attempt.plan.items) if attempt.plan else 0
    if isinstance(entry, ops.Held):
        fields["reasons"] = "; ".join(hold.message for hold in entry.holds.values())
    log.info(f"chain_{type(entry).__name__.lower()}", **fields)
    for outcome in getattr(entry, "outcomes", None) or ():
        if outcome.note is not None:
            log.warning("intent_failed", intent=outcome.n, verdict=outcome.verdict.value, reason=outcome.note)
