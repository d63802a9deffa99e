"""Crash and concurrency injection for the simulated outbox's ledger writes."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from harness.chain.failures import Killed
from rendezvous.ledger.money.ops import Filled, Finalized, Reorged, Replaced, SenderHeld, Signed, WriteJournal
from rendezvous.ledger.reader import LedgerReader

if TYPE_CHECKING:
    from harness.chain.simulation import Simulation


class CrashingLedger:
    """A ledger wrapper that interleaves other writers and can crash the sender at any write."""

    def __init__(self, simulation: Simulation) -> None:
        self._sim = simulation
        self.die: str | None = None

    async def call(self, op: WriteJournal) -> tuple[bool, ...] | SenderHeld:
        sim = self._sim
        result: tuple[bool, ...] | SenderHeld
        signed: Signed | None = None
        if op.entries and self.die == "before":
            raise Killed
        if op.entries and self.die == "paused":  # another process takes over the key during the pause
            self.die = None
            sim.restart()
            sim.sender = sim.new_sender()
            result = sim.world.apply(op)
            assert isinstance(result, SenderHeld), "a sender with a stale epoch wrote to the ledger"
            return result
        if sim.rng.random() < 0.2:  # a concurrent change between the outbox's read and write
            await sim.rng.choice((sim.do_cancel, sim.do_finish, sim.do_claim))()
        for entry in op.entries:
            sim.counts[f"→ {type(entry).__name__.lower()}"] += 1
            if isinstance(entry, Reorged) and sim.is_final(entry.nonce):
                sim.counts["→ reorged though final"] += 1
            if isinstance(entry, Signed):
                signed = entry
            elif isinstance(entry, Finalized):
                sim.check_finalized(entry)
                sim.market.final_nonce = max(sim.market.final_nonce, entry.nonce)
            if isinstance(entry, Signed | Replaced | Filled):
                sim.market.check_attempt(entry.nonce, entry.attempt)
            if isinstance(entry, Replaced):
                sim.counts["→ replaced with no items"] += not entry.data
            sim.trace(f"    {type(entry).__name__} {getattr(entry, 'nonce', '')}")
        result = sim.world.apply(op)
        if signed is not None and result == (True,):
            sim.check_signed(signed)
        if op.entries and self.die == "after":
            raise Killed
        return result

    async def read(self, query: Callable[[LedgerReader], Any]) -> Any:
        return query(self._sim.world.reader)

    def now(self) -> float:
        return self._sim.world.now

    steady = now
