"""DNS lookups through the system resolver, and a cache for them."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Awaitable, Callable, Sequence
from ipaddress import ip_address
from typing import Final

import anyio.lowlevel
import anyio.to_thread
import attrs
from cachetools import TTLCache

#: ``getaddrinfo`` does not report TTLs. With this one, a task's last attempt sees a changed address.
CACHE_TTL_S: Final = 30.0
MAX_CACHED_HOSTS: Final = 10_000
#: A dead name server blocks a thread for many seconds, so lookups do not share the event loop's few default threads.
MAX_LOOKUP_THREADS: Final = 128

Resolve = Callable[[str, int], Awaitable[Sequence[str]]]

_limiter: anyio.lowlevel.RunVar[anyio.CapacityLimiter] = anyio.lowlevel.RunVar("dns_limiter")


async def resolve_name(host: str, port: int) -> Sequence[str]:
    """Return a host's addresses from the system resolver, in order of preference.

    Raises:
        OSError: The lookup failed.
        UnicodeError: The host name is invalid.
    """
    with contextlib.suppress(ValueError):
        return [str(ip_address(host))]
    if _limiter.get(None) is None:
        _limiter.set(anyio.CapacityLimiter(MAX_LOOKUP_THREADS))
    entries = await anyio.to_thread.run_sync(
        lambda: socket.getaddrinfo(host, port, type=socket.SOCK_STREAM), abandon_on_cancel=True, limiter=_limiter.get()
    )
    return list(dict.fromkeys(str(entry[4][0]) for entry in entries))


@attrs.define
class _Lookup:
    finished: anyio.Event = attrs.field(factory=anyio.Event)
    error: OSError | None = None


class DnsCache:
    """A cache of successful lookups. Concurrent callers share one lookup per host.

    Args:
        resolve: The underlying resolver.
        clock: Returns monotonic time.
    """

    def __init__(self, resolve: Resolve, *, clock: Callable[[], float]) -> None:
        self._resolve = resolve
        self._addresses: TTLCache[str, Sequence[str]] = TTLCache(MAX_CACHED_HOSTS, CACHE_TTL_S, clock)
        self._lookups: dict[str, _Lookup] = {}

    async def resolve(self, host: str, port: int) -> Sequence[str]:
        """Return a host's addresses, like ``resolve_name``."""
        while lookup := self._lookups.get(host):
            await lookup.finished.wait()
            if lookup.error is not None:
                raise lookup.error
        if addresses := self._addresses.get(host):
            return addresses
        lookup = self._lookups[host] = _Lookup()
        try:
            addresses = self._addresses[host] = await self._resolve(host, port)
        except OSError as exc:
            lookup.error = exc
            raise
        finally:
            del self._lookups[host]
            lookup.finished.set()
        return addresses
