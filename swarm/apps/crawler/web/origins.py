"""The fetcher's cache of robots.txt rules and crawl delays.

It has one entry per origin and proxy, because a proxy controls what is read through it.
"""

from __future__ import annotations

import contextlib
import itertools
from collections import OrderedDict
from collections.abc import Hashable, Iterator
from typing import Final

import attrs
import trio

from swarm.apps.crawler.web.preferences import PathRules
from swarm.apps.crawler.web.robots import RobotsRules

#: The size of the rules cache. A crawl rarely has more active origins.
MAX_ORIGINS: Final = 1_000


@attrs.frozen(kw_only=True)
class TdmFile:
    """A site's ``tdmrep.json``, or the reason why it cannot be read."""

    rules: PathRules = attrs.field(factory=PathRules)
    problem: str = ""
    fresh_until: float


@attrs.define(kw_only=True)
class OriginState:
    """An origin's cached robots.txt rules and crawl delay state."""

    lock: trio.Lock = attrs.field(factory=trio.Lock)
    users: int = 0
    rules: RobotsRules | None = None
    crawl_delay_s: float = 0.0
    fresh_until: float = 0.0
    next_request_at: float = 0.0
    #: By the credentials with which it was requested. It is read only for jobs with a purpose.
    tdm_files: dict[Hashable, TdmFile] = attrs.field(factory=dict)
    tdm_lock: trio.Lock = attrs.field(factory=trio.Lock)

    def get_fresh_rules(self) -> RobotsRules | None:
        return self.rules if trio.current_time() < self.fresh_until else None

    def set_rules(self, rules: RobotsRules, crawl_delay_s: float | None, fresh_s: float) -> None:
        self.rules = rules
        self.crawl_delay_s = crawl_delay_s or rules.crawl_delay_s or 0.0
        self.fresh_until = trio.current_time() + fresh_s


class OriginCache:
    """The state of the most recently used origins."""

    def __init__(self) -> None:
        self._origins: OrderedDict[tuple[str, str | None], OriginState] = OrderedDict()

    def __len__(self) -> int:
        return len(self._origins)

    def get(self, name: str, proxy: str | None) -> OriginState:
        """Return an origin's state, creating it if necessary."""
        origin = self._origins[name, proxy] = self._origins.get((name, proxy)) or OriginState()
        self._origins.move_to_end((name, proxy))
        self._evict()
        return origin

    @contextlib.contextmanager
    def pin(self, name: str, proxy: str | None) -> Iterator[OriginState]:
        """Protect an origin from eviction while in use. A second entry for it would not share the crawl delay."""
        origin = self.get(name, proxy)
        origin.users += 1
        try:
            yield origin
        finally:
            origin.users -= 1
            self._evict()

    def _evict(self) -> None:
        """Evict the least recently used origins, except the newest and those in use (at most one per slot)."""
        excess = len(self._origins) - MAX_ORIGINS
        if excess <= 0:
            return
        older = itertools.islice(self._origins.items(), len(self._origins) - 1)
        for name in list(itertools.islice((name for name, origin in older if not origin.users), excess)):
            del self._origins[name]
