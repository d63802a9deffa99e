"""A worker's pool of idle keep-alive connections.

The pool never limits or delays requests: the scheduler decides how many are in flight.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Hashable, Iterator
from typing import Final

import anyio
from cachetools import TTLCache

from swarm.apps.crawler.web.connection import Connection
from swarm.system.process.descriptors import read_descriptor_limit

#: Well below the time after which NAT gateways silently drop a connection.
IDLE_TIMEOUT_S: Final = 15.0
#: An idle TLS connection takes about 40 kB.
MAX_IDLE: Final = 1_024
#: A new connection that is not served within this time may be queued behind our other connections. If the site is
#: merely slow, keep-alive saves little.
STARVED_AFTER_S: Final = 5.0
#: How long a site that mishandled keep-alive gets one connection per request.
DISABLED_FOR_S: Final = 300.0
_MAX_DISABLED: Final = 10_000
_SWEEP_INTERVAL_S: Final = 1.0


class ConnectionPool:
    """Idle connections by key. Only requests with equal keys share a connection.

    Args:
        max_idle: The limit on idle connections over all keys. The oldest one is closed first.
        clock: Returns monotonic time.
    """

    def __init__(self, *, max_idle: int, clock: Callable[[], float]) -> None:
        self._max_idle = max_idle
        self._clock = clock
        self._by_key: dict[Hashable, list[Connection]] = {}
        self._idle: dict[Connection, tuple[Hashable, float]] = {}
        self._opening: dict[object, tuple[Hashable, float]] = {}
        self._disabled: TTLCache[Hashable, None] = TTLCache(_MAX_DISABLED, DISABLED_FOR_S, clock)

    def take(self, key: Hashable) -> Connection | None:
        """Remove and return the most recently used connection that is still usable, if any."""
        while key in self._by_key:
            connection = self._remove(self._by_key[key][-1])
            if connection.is_idle():
                return connection
            connection.close()
        return None

    def put(self, key: Hashable, connection: Connection) -> None:
        """Add a connection whose last response has been read completely."""
        if not self.is_enabled(key):
            connection.close()
            return
        self._by_key.setdefault(key, []).append(connection)
        self._idle[connection] = (key, self._clock())
        if len(self._idle) > self._max_idle:
            self._remove(next(iter(self._idle))).close()

    def is_enabled(self, key: Hashable) -> bool:
        """Return whether requests with this key should use keep-alive."""
        return key not in self._disabled

    def disable(self, key: Hashable) -> None:
        """Close a key's idle connections and suspend keep-alive for it."""
        self._disabled[key] = None
        while key in self._by_key:
            self._remove(self._by_key[key][-1]).close()

    @contextlib.contextmanager
    def watch_first_request(self, key: Hashable) -> Iterator[None]:
        """Track the first request on a new connection, so that ``sweep`` notices if it is starved."""
        token = object()
        self._opening[token] = (key, self._clock())
        try:
            yield
        finally:
            del self._opening[token]

    def sweep(self) -> None:
        """Close the connections that have expired or that may be starving a new one."""
        now = self._clock()
        for connection, (_, idle_since) in list(self._idle.items()):
            if now - idle_since >= IDLE_TIMEOUT_S:
                self._remove(connection).close()
        for key, started_at in self._opening.values():
            if now - started_at >= STARVED_AFTER_S:
                self.disable(key)

    def close(self) -> None:
        """Close all idle connections."""
        for connection in list(self._idle):
            self._remove(connection).close()

    def _remove(self, connection: Connection) -> Connection:
        key, _ = self._idle.pop(connection)
        self._by_key[key].remove(connection)
        if not self._by_key[key]:
            del self._by_key[key]
        return connection


@contextlib.asynccontextmanager
async def open_pool() -> AsyncIterator[ConnectionPool]:
    """Open a pool that uses at most a quarter of the file descriptors and is swept in the background."""
    pool = ConnectionPool(max_idle=limit_to_descriptors(MAX_IDLE), clock=anyio.current_time)

    async def sweep_periodically() -> None:
        while True:
            await anyio.sleep(_SWEEP_INTERVAL_S)
            pool.sweep()

    try:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(sweep_periodically)
            yield pool
            tasks.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        if len(group.exceptions) > 1:
            raise
        # Callers expect their own exception, not a group.
        raise group.exceptions[0] from group.exceptions[0].__cause__
    finally:
        pool.close()


def limit_to_descriptors(connections: int) -> int:
    """Limit a number of connections to a quarter of the process's file descriptors."""
    descriptors = read_descriptor_limit()
    return connections if descriptors is None else min(connections, descriptors // 4)
