"""Synchronisation of ledger time with the wall clock: the system's on SQLite, and the database's on PostgreSQL.

The ledger stores its time every few seconds. Before each transaction, a root compares that time, its own clock and the
wall clock, while it holds the write lock. The first root to see a jump adjusts the stored times (``stored_times``) and
stores the new time with them. The other roots then find that only their own clocks are off, so a jump is applied once.

Downtime looks exactly like a start with a clock that is ahead. Both are therefore treated as a *gap*: it does not count
towards task deadlines, and for a week it does not count towards the age at which data is deleted.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from enum import Enum, auto
from typing import Final

import attrs
import structlog

from rendezvous.ledger.cluster import stored_times
from rendezvous.ledger.cluster.clock import LedgerClock
from rendezvous.ledger.db.writer import Sql, Writer
from rendezvous.ledger.models.base import Operation
from rendezvous.ledger.state.transaction import Transaction

log = structlog.get_logger()

#: The interval at which the ledger stores its time, and a root on PostgreSQL reads the database's clock.
STORE_INTERVAL_S: Final = 5.0
#: A root whose clock is this close to the stored time has been running, and has seen every jump.
IN_STEP_S: Final = 10.0
#: Smaller differences from the wall clock are ignored. This is less than ``swarm doctor`` and signed requests allow.
MIN_JUMP_S: Final = 20.0
#: An ordinary restart takes less time.
MIN_GAP_S: Final = 60.0
#: A slower reading of the wall clock is repeated, because the delay would look like a jump.
MAX_READING_S: Final = 2.0
#: 1 January 2025. A clock that is earlier has been reset, typically by a flat battery, and is not followed.
EARLIEST: Final = 1_735_689_600.0
#: The time that an operator has to notice and correct a wrong clock.
PROBATION_S: Final = 7 * 86_400.0

#: The counters for the stored time, the largest recent jump (negative if backwards), and the end of its probation.
_TIME: Final = "ledger_time"
_JUMP: Final = "clock_jump_s"
_JUMP_UNTIL: Final = "clock_jump_until"

_POSTGRES_TIME: Final = "SELECT extract(epoch FROM clock_timestamp())"
_SET_COUNTER: Final = Sql("""
    INSERT INTO counters (name, value) VALUES (:name, :value) ON CONFLICT (name) DO UPDATE SET value = excluded.value
""")


class JumpKind(Enum):
    """The cause of a jump, as far as it is known."""

    #: The clock was changed, and no time has passed.
    STEP = auto()
    #: No root was running. Either this much time has passed, or the clock is ahead.
    GAP = auto()


@attrs.frozen(kw_only=True)
class Jump:
    """A jump of ledger time by ``by_s``, which is negative if it is backwards, to the Unix time ``to``."""

    kind: JumpKind
    by_s: float
    to: float


class ReadConfirmedTime(Operation[float], frozen=True, kw_only=True):
    """An operation that returns ``confirmed_time``."""


def confirmed_time(tx: Transaction) -> float:
    """Return the ledger time without a recent forward jump. Use it to decide what is old enough to delete."""
    if tx.now >= tx.counter(_JUMP_UNTIL):
        return tx.now
    return tx.now - max(0, tx.counter(_JUMP))


def find_jump(*, stored: float, own: float, wall: float, recent_s: float) -> Jump | None:
    """Return the jump that takes the ledger to the wall clock, if any.

    Args:
        stored: the time stored in the ledger.
        own: this root's ledger time.
        wall: the wall clock.
        recent_s: the size of the jump that is on probation, or 0.
    """
    if abs(own - stored) <= IN_STEP_S:
        return Jump(kind=JumpKind.STEP, by_s=wall - own, to=wall) if abs(wall - own) > MIN_JUMP_S else None
    by_s = wall - stored
    if -MIN_JUMP_S <= by_s <= MIN_GAP_S:
        return None
    if by_s < 0:  # the last transaction may be this much later than the stored time
        return Jump(kind=JumpKind.STEP, by_s=by_s - STORE_INTERVAL_S, to=wall)
    undoes_setback = -recent_s - MIN_JUMP_S < by_s < -2 * recent_s
    return Jump(kind=JumpKind.STEP if undoes_setback else JumpKind.GAP, by_s=by_s, to=wall)


class Timekeeper:
    """The keeper of one root's ledger time. Only the writer thread may call ``synchronise``.

    Args:
        clock: the root's clock, which this class sets.
        last_timestamp: the ledger's latest timestamp, or 0. It stands in for the stored time until there is one.
        wall: replaces the wall clock, for tests.
    """

    def __init__(self, clock: LedgerClock, *, last_timestamp: float, wall: Callable[[], float] | None = None) -> None:
        self.clock: Final = clock
        self._last_timestamp: Final = last_timestamp
        self._wall: Final = wall
        #: The last jump that this root applied to the ledger.
        self.last_jump: Jump | None = None

    @classmethod
    def start(cls, *, last_timestamp: float, wall: float | None) -> Timekeeper:
        """Create a timekeeper whose clock starts at ``wall``, or at the system's time."""
        timekeeper = cls(LedgerClock(wall=wall), last_timestamp=last_timestamp)
        timekeeper.follow(last_timestamp)
        return timekeeper

    def follow(self, at: float) -> None:
        """Catch up with a timestamp in the ledger, unless it is from the other side of a jump."""
        self.clock.follow(at, within_s=MIN_JUMP_S)

    def synchronise(self, db: Writer, counters: dict[str, int], *, on_step: Callable[[float], None]) -> dict[str, int]:
        """Bring the ledger and the clock in line with the wall clock, at the start of a write transaction.

        Changes are committed separately, so that a failed operation cannot undo them once the clock has been set.
        ``on_step`` is then called with the seconds by which the clock has moved.

        Returns:
            The counters of the open transaction, which is a new one if anything was committed.
        """
        if self._update(db, counters, on_step):
            return db.begin()
        return counters

    def _update(self, db: Writer, counters: Mapping[str, int], on_step: Callable[[float], None]) -> bool:
        is_due = not -IN_STEP_S <= self.clock() - counters.get(_TIME, 0) < STORE_INTERVAL_S
        if db.has_server and not is_due:
            return False
        own, wall = self._read_clocks(db)
        stored = counters.get(_TIME) or self._last_timestamp or own
        if wall < EARLIEST:
            wall = _replace_reset_clock(own=own, stored=stored)
        is_off = abs(wall - own) > MIN_JUMP_S
        if not (is_due or is_off):
            return False
        until = counters.get(_JUMP_UNTIL, 0)
        recent_s = counters.get(_JUMP, 0) if stored < until else 0
        jump = find_jump(stored=stored, own=own, wall=wall, recent_s=recent_s)
        values = {} if jump is None else _apply_jump(db, jump, recent_s=recent_s, until=until)
        step_s = wall - own if is_off or jump is not None else 0.0
        values[_TIME] = self.clock() + step_s  # read again, because a large ledger takes a while to adjust
        db.write(_SET_COUNTER, [{"name": name, "value": int(value)} for name, value in values.items()])
        db.commit(None)
        if step_s:
            self.clock.step(step_s)
            on_step(step_s)
        if jump is not None:
            self.last_jump = jump
            log.info("ledger_time_jumped", by_s=round(jump.by_s), kind=jump.kind.name.lower())
        return True

    def _read_clocks(self, db: Writer) -> tuple[float, float]:
        """Return this root's ledger time and the wall clock, at the same moment."""
        while True:
            own = self.clock()
            wall = self._read_wall(db)
            if self.clock() - own <= MAX_READING_S:
                return own, wall

    def _read_wall(self, db: Writer) -> float:
        if self._wall is not None:
            return self._wall()
        return float(db.rows(Sql(_POSTGRES_TIME))[0][0]) if db.has_server else time.time()


def _replace_reset_clock(*, own: float, stored: float) -> float:
    """Return the time to use instead of a wall clock that has been reset."""
    if stored - own > MIN_JUMP_S:
        log.warning("clock_ignored", behind_s=round(stored - own), todo="correct the clock")
    return max(own, stored)


def _apply_jump(db: Writer, jump: Jump, *, recent_s: float, until: float) -> dict[str, float]:
    """Adjust the stored times, and return the new values of the probation's counters."""
    is_reversal = jump.by_s * recent_s < 0
    if jump.kind is JumpKind.GAP:
        stored_times.skip_gap(db, jump.by_s)
    elif jump.by_s > 0:
        stored_times.move_forward(db, jump.by_s, now=jump.to)
    else:
        stored_times.move_back(db, -jump.by_s, now=jump.to, was_ahead=recent_s + jump.by_s > -MIN_JUMP_S)
    if is_reversal and jump.kind is JumpKind.STEP:
        return {_JUMP: recent_s + jump.by_s, _JUMP_UNTIL: jump.to + PROBATION_S}
    if 0 < jump.by_s < recent_s and jump.to < until:
        return {}  # the larger jump covers this one
    return {_JUMP: jump.by_s, _JUMP_UNTIL: jump.to + PROBATION_S}
