"""The operator's limit on the cores that a requester's calls hold. ``JobQueues.exceeds_core_limit`` applies it."""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation
from rendezvous.ledger.state.transaction import Transaction

_SAVE: Final = Sql("""
    INSERT INTO requesters (owner, turn_s, max_cores) VALUES (:owner, 0, :max_cores)
    ON CONFLICT (owner) DO UPDATE SET max_cores = excluded.max_cores
""")


class SetCoreLimit(Operation[None], frozen=True, kw_only=True):
    """An operation that sets a requester's limit, or removes it if ``max_cores`` is None."""

    owner: str
    max_cores: int | None


def set_core_limit(tx: Transaction, op: SetCoreLimit) -> None:
    tx.db.run(_SAVE, owner=op.owner, max_cores=op.max_cores)
