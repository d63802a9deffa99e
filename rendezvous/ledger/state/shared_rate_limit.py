"""The pace of hosts that is shared with others (``--pacing``): tokens for a group's grants, in one round trip.

Nobody is asked inside a transaction. A group whose grants need tokens (``TokensWanted``) is rolled back, asks for
them, and is done again with what it got: one round trip, however many hosts and grants it has, and none for a group
without grants. What the shared bucket doesn't give stays pending; the ledger's own bucket then says what the shared one
said, so that ``why``, the refusals and the next look follow it. Tokens of a group that fails are lost: the pace is
kept, not exceeded.

Nothing is granted of paced hosts while it doesn't answer; it is asked again a second later.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import Final, Protocol

import attrs
import structlog

from swarm.errors import ConfigurationError, QueueUnreachable
from swarm.queue.rate_limit import Ask, Given, RedisPace, open_pace

__all__ = ["AWAY_S", "EVERYWHERE", "SharedPace", "Tokens", "TokensWanted", "open_shared_pace"]

log = structlog.get_logger()

#: The host that stands for all: its bucket is the swarm's. No URL has such a one.
EVERYWHERE: Final = "*"
#: The writer waits for so long at most, seconds: a local answer takes 0.2 ms, one of the next town 10.
TIMEOUT_S: Final = 0.25
#: After a fault the pace isn't asked for so long, so that the writer goes on with everything else, seconds.
AWAY_S: Final = 1.0


class _Pace(Protocol):
    def take(self, asks: Sequence[Ask]) -> list[Given]:
        """Take tokens of several hosts at once."""


class SharedPace:
    """The shared buckets, for the writer thread alone.

    Args:
        pace: asks them.
        where: what it is called in logs and reasons.
        clock: monotonic seconds.
    """

    def __init__(self, pace: _Pace, *, where: str, clock: Callable[[], float] = time.monotonic) -> None:
        self._pace: Final = pace
        self._clock: Final = clock
        self._away_until: float | None = None
        self.where: Final = where

    def tokens(self, asks: Sequence[Ask]) -> Tokens:
        """Take tokens for a group's grants."""
        given: Sequence[Given | None] = self._take(asks) or [None] * len(asks)
        return Tokens(self.where, {ask.host: one for ask, one in zip(asks, given, strict=True)}, asked=True)

    def _take(self, asks: Sequence[Ask]) -> list[Given] | None:
        """Take tokens; None while the buckets can't be asked."""
        now = self._clock()
        if self._away_until is not None and now < self._away_until:
            return None
        try:
            given = self._pace.take(asks)
        except (QueueUnreachable, ConfigurationError) as fault:
            if self._away_until is None:
                log.error("pacing_unreachable", address=self.where, reason=str(fault))
            self._away_until = self._clock() + AWAY_S
            return None
        if self._away_until is not None:
            log.info("pacing_recovered", address=self.where)
            self._away_until = None
        return given


class TokensWanted(Exception):
    """A group's grants need tokens of the shared pace.

    Args:
        asks: which ones.
    """

    def __init__(self, asks: Sequence[Ask]) -> None:
        super().__init__(f"tokens of {len(asks)} hosts")
        self.asks: Final = asks


@attrs.frozen
class Tokens:
    """What the shared pace gave for a group.

    Args:
        where: what the pace is called.
        given: by host; None where it didn't answer. A host that it wasn't asked for gives nothing.
        asked: whether it was asked at all.
    """

    where: str
    given: Mapping[str, Given | None] = attrs.field(factory=dict)
    asked: bool = False

    def most(self, host: str) -> float:
        """How many grants a host gives at most."""
        if not self.asked or host == EVERYWHERE:
            return math.inf
        given = self.given.get(host)
        return 0 if given is None else given.taken

    def want(self, asks: Sequence[Ask]) -> None:
        """Ask for what these grants take.

        Raises:
            TokensWanted: always, but where they take nothing.
        """
        if asks:
            raise TokensWanted(asks)


@contextlib.asynccontextmanager
async def open_shared_pace(location: str | None) -> AsyncIterator[SharedPace | None]:
    """The shared buckets that an operator named; None where none was.

    Raises:
        ConfigurationError: the location makes no sense.
        QueueUnreachable: they don't answer; no other pace was used.

    *Resource handling*: the connection is closed with the context.
    """
    if location is None:
        yield None
        return
    pace: RedisPace = await asyncio.to_thread(open_pace, location, timeout_s=TIMEOUT_S)
    with pace:
        yield SharedPace(pace, where=pace.where.shown)
