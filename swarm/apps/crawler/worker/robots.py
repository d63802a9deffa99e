"""Batching of a worker's robots.txt lookups.

A broad crawl needs the rules of hundreds of origins per second, and an API request costs more CPU than a page.

The root may delegate a download to a trusted worker, whose connection then serves the site's pages too.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Final

import attrs
import trio

from swarm.errors import ApiError, ApiUnreachable
from swarm.wire import ProxiedRobotsRequest, encode
from swarm.wire.fetching import (
    MAX_DOWNLOADED_RULES_CHARS,
    MAX_ROBOTS_ORIGINS,
    RobotsAnswer,
    RobotsBatchRequest,
    RobotsBatchResponse,
)
from swarm.worker.api.client import ApiClient

#: The root may have to fetch robots.txt first.
_TIMEOUT_S: Final = 30.0
#: The time for the other tasks from the same poll to join a batch.
_COLLECT_S: Final = 0.005
_BATCH_INTERVAL_S: Final = 0.05
#: Keeps a request within the size that the root accepts.
_MAX_BATCH_CHARS: Final = 256 * 1024


async def fetch_rules(api: ApiClient, origin: str) -> RobotsAnswer:
    """Return an origin's rules for the swarm's user agent. The ``ApiError`` may be ``robots_unavailable``."""
    return await api.fetch("GET", "/v1/robots", RobotsAnswer, params={"origin": origin}, timeout_s=_TIMEOUT_S)


async def fetch_proxied_rules(api: ApiClient, origin: str, proxy: str) -> RobotsAnswer:
    """Return an origin's rules like ``fetch_rules``, fetched through a job's proxy."""
    request = encode(ProxiedRobotsRequest(origin=origin, proxy=proxy))
    return await api.fetch("POST", "/v1/robots", RobotsAnswer, body=request, timeout_s=_TIMEOUT_S)


@attrs.define
class _Batch:
    origins: set[str] = attrs.field(factory=set)
    can_download: bool = False
    downloaded: dict[str, str] = attrs.field(factory=dict)
    delegated: tuple[str, ...] = ()
    results: dict[str, RobotsAnswer | Exception] = attrs.field(factory=dict)
    finished: trio.Event = attrs.field(factory=trio.Event)

    @property
    def is_full(self) -> bool:
        return len(self.origins) >= MAX_ROBOTS_ORIGINS or sum(map(len, self.downloaded.values())) >= _MAX_BATCH_CHARS


class RobotsClient:
    """A client that combines concurrent lookups. The first caller of each batch sends it."""

    def __init__(self, api: ApiClient) -> None:
        self._api = api
        self._open_batch: _Batch | None = None
        self._sent_at = -math.inf

    async def get_rules(self, origin: str, download: Callable[[], Awaitable[str | None]] | None = None) -> RobotsAnswer:
        """Return an origin's rules, like ``fetch_rules``. The caller must set a timeout.

        Args:
            origin: ``scheme://host[:port]``.
            download: Downloads the rules if the root asks for that. It returns None if it fails.
        """
        rules = None
        while True:
            batch = self._open_batch if self._open_batch and not self._open_batch.is_full else _Batch()
            batch.origins.add(origin)
            batch.can_download |= download is not None
            if rules is not None and len(rules) <= MAX_DOWNLOADED_RULES_CHARS:
                batch.downloaded[origin] = rules
            await (batch.finished.wait() if batch is self._open_batch else self._run(batch))
            if download is not None and origin in batch.delegated:
                rules, download = await download(), None
            # There is no result if the root is still fetching the file, or if the sender was cancelled.
            result = batch.results.get(origin)
            if isinstance(result, Exception):
                raise result
            if result is not None:
                return result

    async def _run(self, batch: _Batch) -> None:
        try:
            await self._collect(batch)
            request = RobotsBatchRequest(
                origins=tuple(batch.origins), can_download=batch.can_download, downloaded=batch.downloaded
            )
            response = await self._api.send("/v1/robots/batch", request, RobotsBatchResponse, timeout_s=_TIMEOUT_S)
        except (ApiError, ApiUnreachable) as exc:
            batch.results.update(dict.fromkeys(batch.origins, exc))
        else:
            batch.delegated = response.delegated
            batch.results.update(response.rules)
            for origin, error in response.errors.items():
                batch.results[origin] = ApiError(
                    error.code, error.message, status=200, retry_after_s=error.retry_after_s, details=error.details
                )
        finally:
            batch.finished.set()

    async def _collect(self, batch: _Batch) -> None:
        self._open_batch = batch
        try:
            await trio.sleep_until(max(trio.current_time() + _COLLECT_S, self._sent_at + _BATCH_INTERVAL_S))
            self._sent_at = trio.current_time()
        finally:
            if self._open_batch is batch:
                self._open_batch = None
