"""Marks of the ledger's history, which reveal that it has lost commits.

A commit's *position* is the number of task events and operator actions so far. That alone proves little, because a
ledger that went back reuses positions. The history is therefore divided into *segments*, each with a random token. A
connection starts a new segment before it first advances the position. Whatever takes a ledger back also ends its
connections, so the segment that was current at that point never grows again, and later ones get other tokens.

An ordinary transaction pays nothing for this: a mark consists of counters that every transaction reads anyway.
"""

from __future__ import annotations

import secrets
from typing import Final, NamedTuple

from rendezvous.ledger.db.counters import ERA, ORIGIN, TERM
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.state.rules import OPERATION
from rendezvous.ledger.state.transaction import Transaction

#: A connection also starts a segment at this interval, because it survives a snapshot that includes a machine's memory.
SEGMENT_S: Final = 60.0
#: Over two months of constant activity for one root. Marks in older segments cannot be checked.
MAX_SEGMENTS: Final = 100_000
#: The difference between two tokens must fit a counter.
_TOKEN_BITS: Final = 62
_SEGMENT: Final = "segment"
_TOKEN: Final = "segment_token"  # noqa: S105 -- the name of a counter

_CLOSE: Final = Sql("INSERT INTO segments (n, token, last_position, active_at) VALUES (:n, :token, :position, :at)")
_PRUNE: Final = Sql("DELETE FROM segments WHERE n <= :n")
_CLOSED: Final = Sql("SELECT token, last_position, active_at FROM segments WHERE n = :n")
_LAST_EVENT_AT: Final = Sql("""
    SELECT coalesce((SELECT at FROM events ORDER BY id DESC LIMIT 1), (SELECT min(created_at) FROM api_keys))
""")


class Mark(NamedTuple):
    """A point in a ledger's history.

    Attributes:
        origin: The ledger's random ID. A root that is given a new ledger has not lost any commits.
        era: A number that each recovery raises. Marks of earlier eras have been dealt with.
        segment: The number of the segment.
        token: The segment's random token.
        position: The number of events and operator actions.
        fence: The last fence that was granted.
    """

    origin: int
    era: int
    segment: int
    token: int
    position: int
    fence: int


class _Segment(NamedTuple):
    token: int
    last_position: int
    active_at: float


def get_mark(tx: Transaction) -> Mark:
    """Return the mark of the transaction's current state. It may be shared only after the commit."""
    return Mark(
        origin=tx.counter(ORIGIN),
        era=max(tx.counter(TERM), tx.counter(ERA)),
        segment=tx.counter(_SEGMENT),
        token=tx.counter(_TOKEN),
        position=tx.counter("event") + tx.counter(OPERATION),
        fence=tx.counter("fence"),
    )


def initialize(tx: Transaction) -> None:
    """Give a new ledger its ID."""
    if not tx.counter(ORIGIN):
        tx.set_counter(ORIGIN, secrets.randbits(_TOKEN_BITS))


def start_segment(tx: Transaction, *, after: Mark) -> None:
    """End the current segment at the mark that the transaction began with. Call this before ``Transaction.finish``."""
    closed = {"n": after.segment, "token": after.token, "position": after.position, "at": _find_last_event_time(tx)}
    tx.db.run(_CLOSE, **closed)
    tx.db.run(_PRUNE, n=after.segment - MAX_SEGMENTS)
    tx.next(_SEGMENT)
    tx.set_counter(_TOKEN, secrets.randbits(_TOKEN_BITS))


def contains(tx: Transaction, mark: Mark) -> bool:
    """Return False if the ledger certainly lacks the commit that a mark stands for."""
    current = get_mark(tx)
    if mark.segment > current.segment:
        return False
    if mark.segment == current.segment:
        return mark.token == current.token and mark.position <= current.position
    segment = _load_segment(tx, mark.segment)
    return segment is None or (mark.token == segment.token and mark.position <= segment.last_position)


def estimate_fork_time(tx: Transaction, lost: Mark | None) -> float:
    """Estimate the time after which the ledger has lost its commits.

    For example, a ledger that was restored from a backup taken at 03:00 gives about 03:00.

    Args:
        tx: The current transaction.
        lost: The mark of a lost commit. Without one, the estimate is the time of the ledger's last event.
    """
    if lost is None:
        return _find_last_event_time(tx)
    current = get_mark(tx)
    segment = _load_segment(tx, lost.segment)
    if segment is not None and segment.token == lost.token:
        return segment.active_at
    if lost.segment <= current.segment and lost.token != current.token:
        segment = _load_segment(tx, lost.segment - 1)
    return _find_last_event_time(tx) if segment is None else segment.active_at


def _load_segment(tx: Transaction, number: int) -> _Segment | None:
    return next(map(_Segment._make, tx.db.rows(_CLOSED, n=number)), None)


def _find_last_event_time(tx: Transaction) -> float:
    ((at,),) = tx.db.rows(_LAST_EVENT_AT)
    return tx.now if at is None else float(at)
