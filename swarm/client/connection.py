"""Retries, response decoding and pagination for the synchronous client."""

from __future__ import annotations

import logging
import math
import random
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, TypeVar

import msgspec

from swarm.client.failover import Failover
from swarm.client.http import NOT_A_ROOT, ApiHttp, decode_data
from swarm.client.parts import transfer_time_s
from swarm.errors import ApiError, ApiUnreachable
from swarm.model import RefusalCode
from swarm.system.net.backoff import backoff
from swarm.wire import decode

RETRY_STATUSES: Final = frozenset({429, 503})
INITIAL_RETRY_DELAY_S: Final = 0.25
MAX_RETRY_DELAY_S: Final = 5.0
PAGE_SIZE: Final = 200
#: Requests wait this many times longer for the root's store, which has no standby to take over, and for an operator.
_PATIENCE_FACTORS: Final[Mapping[str, int]] = {RefusalCode.IPFS_UNAVAILABLE: 5, RefusalCode.ACCESS_SUSPENDED: 60}
#: Many requests may be waiting, so they share one warning per interval.
_WARNING_INTERVAL_S: Final = 60.0
#: Errors that another root of a cluster may not have.
_ROOT_ERRORS: Final = frozenset(
    {RefusalCode.LEDGER_UNAVAILABLE, RefusalCode.IPFS_UNAVAILABLE, RefusalCode.SHUTTING_DOWN, NOT_A_ROOT}
)

_log = logging.getLogger("swarm.client")

T = TypeVar("T")


class _ListPage(msgspec.Struct, frozen=True):
    items: list[msgspec.Raw]
    next: str | None = None


def _measure_upload_s(body: bytes | None) -> float:
    return 0.0 if body is None else transfer_time_s(len(body))


class Connection:
    """A connection to the root that retries requests for up to ``patience_s`` seconds. Requests must be idempotent.

    Network errors are retried only after the root has responded once, so that a wrong URL fails immediately. With
    ``failover``, which then replaces ``http``, retries go to the swarm's other roots.
    """

    def __init__(
        self,
        http: ApiHttp,
        *,
        patience_s: float,
        sleep: Callable[[float], None],
        clock: Callable[[], float],
        rng: random.Random,
        failover: Failover | None = None,
    ) -> None:
        self._http = http
        self._failover = failover
        #: The URL that the user last knew to be in use.
        self._reported_url = http.url
        self._patience_s = patience_s
        self._sleep = sleep
        self._clock = clock
        self._rng = rng
        self._has_responded = False
        self._warned_at = -math.inf

    def close(self) -> None:
        (self._failover or self._http).close()

    def call(
        self,
        method: str,
        path: str,
        response_type: type[T],
        *,
        params: Mapping[str, str | list[str]] | None = None,
        body: bytes | None = None,
        headers: dict[str, str] | None = None,
    ) -> T:
        """Send a request and decode the response's ``data`` field."""
        return decode_data(self.send(method, path, params=params, body=body, headers=headers), response_type)

    def paginate(self, path: str, item_type: type[T], params: Mapping[str, str] | None = None) -> Iterator[T]:
        """Yield every item of a list endpoint, fetching pages lazily."""
        cursor: str | None = None
        while True:
            items, cursor = self.get_page(path, item_type, cursor, params)
            yield from items
            if cursor is None:
                return

    def get_page(
        self, path: str, item_type: type[T], cursor: str | None, params: Mapping[str, str] | None = None
    ) -> tuple[list[T], str | None]:
        """Return one page of a list endpoint and the cursor of the next page."""
        query = {**(params or {}), "limit": str(PAGE_SIZE), **({"cursor": cursor} if cursor else {})}
        page = self.call("GET", path, _ListPage, params=query)
        return [decode(bytes(item), item_type) for item in page.items], page.next

    def send(self, method: str, path: str, **options: Any) -> bytes:
        """Send a request and return the response body."""
        started_at, patience_s = self._clock(), self._patience_s
        delays = backoff(INITIAL_RETRY_DELAY_S, MAX_RETRY_DELAY_S)
        tried: set[str] = set()
        upload_allowance_s = _measure_upload_s(options.get("body"))
        while True:
            error: ApiError | ApiUnreachable
            http = self._http if self._failover is None else self._failover.choose()
            tried.add(http.url)
            try:
                body = http.send(method, path, **options)
            except ApiUnreachable as exc:
                if self._move_from(http, tried):
                    continue
                if not self._has_responded:
                    raise
                error, delay_s = exc, next(delays)
            except ApiError as exc:
                self._has_responded = True
                is_untried = exc.code in _ROOT_ERRORS and self._move_from(http, tried)
                if exc.code == RefusalCode.IPFS_UNAVAILABLE and self._failover is not None:
                    self._reported_url = self._failover.http.url  # the store failed, so do not blame the root
                if is_untried:
                    continue
                if exc.status not in RETRY_STATUSES:
                    raise
                patience_s = max(patience_s, _PATIENCE_FACTORS.get(exc.code, 1) * self._patience_s)
                error, delay_s = exc, max(next(delays), exc.retry_after_s or 0)
            else:
                self._on_success(http.url)
                return body
            # The time that the first attempt spent on a slow upload does not count as waiting for the root.
            started_at += min(upload_allowance_s, self._clock() - started_at)
            upload_allowance_s = 0.0
            delay_s *= 1 + self._rng.random() / 4
            if self._clock() + delay_s > started_at + patience_s:
                raise error
            self._warn_of_long_wait(error)
            self._sleep(delay_s)

    def _warn_of_long_wait(self, error: ApiError | ApiUnreachable) -> None:
        if not isinstance(error, ApiError) or error.code not in _PATIENCE_FACTORS:
            return
        if self._clock() - self._warned_at < _WARNING_INTERVAL_S:
            return
        self._warned_at = self._clock()
        if error.code == RefusalCode.IPFS_UNAVAILABLE:
            _log.warning("the root's IPFS node (Kubo) or bucket is not responding; retrying")
        else:
            _log.warning("waiting, because %s", error)

    def _move_from(self, failed: ApiHttp, tried: set[str]) -> bool:
        """Switch to another root if possible, and return whether the request has yet to be tried there."""
        failover = self._failover
        return failover is not None and failover.move_from(failed) and failover.http.url not in tried

    def _on_success(self, url: str) -> None:
        self._has_responded = True
        if self._failover is not None:
            if url == self._failover.http.url != self._reported_url:
                previous, self._reported_url = self._reported_url, url
                _log.warning("the root at %s was unavailable; continuing at %s", previous, url)
            self._failover.refresh()
