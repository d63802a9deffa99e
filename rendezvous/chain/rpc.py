"""The root's async JSON-RPC client, with batching, timeouts and no retries.

web3's provider is five to ten times slower and retries ``eth_sendRawTransaction`` by itself, whereas only the outbox
may decide to resend. A batch is one HTTP request, so its results are as consistent as the node can make them.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

import aiohttp
import orjson

from rendezvous.http_client import open_session
from swarm.errors import RpcError, RpcUnreachable
from swarm.eth.json_rpc import (
    InvalidResponse,
    build_request,
    decode_body,
    find_common_error,
    is_rate_limited,
    redact_url,
    response_errors,
    result_of,
)
from swarm.system.net.error_text import reason_of

#: A request that times out is retried in the next sweep.
TIMEOUT_S: Final = 10.0
#: Keep-alive timeout. Node.js closes idle connections after five seconds.
IDLE_S: Final = 2.0
#: Enough for the logs of a large block range.
MAX_RESPONSE_BYTES: Final = 64 * 1024 * 1024
#: Calls per batch. Nodes accept 100 to 1,000, and some providers fewer.
MAX_BATCH_CALLS: Final = 100
#: Successes before the size doubles. Each probe of the node's limit costs one rejected request.
GROWS_AFTER: Final = 8

Call = tuple[str, Sequence[Any]]


def check_results(results: list[Any]) -> list[Any]:
    """Return a batch's results, or raise the first ``RpcError`` among them."""
    for result in results:
        if isinstance(result, RpcError):
            raise result
    return results


class AdaptiveLimit:
    """A request size that halves when the node rejects it and grows back after repeated successes.

    Limits and their error messages differ between providers, and can change.
    """

    def __init__(self, max_size: int) -> None:
        self.size = max_size
        self._max_size: Final = max_size
        self._successes = 0

    def record_success(self) -> None:
        self._successes += 1
        if self._successes >= GROWS_AFTER:
            self.size, self._successes = min(self._max_size, 2 * self.size), 0

    def shrink(self, rejected_size: int, error: RpcError) -> bool:
        """Halve the size after a rejection. Return False if a smaller request would not help."""
        if rejected_size <= 1 or is_rate_limited(error):
            return False
        self.size, self._successes = rejected_size // 2, 0
        return True


class Rpc:
    """An HTTP client for one Ethereum node."""

    def __init__(self, url: str, session: aiohttp.ClientSession) -> None:
        self._url: Final = url
        self._display_url: Final = redact_url(url)
        self._session: Final = session
        self._id = 0
        self._batch_size: Final = AdaptiveLimit(MAX_BATCH_CALLS)

    def __repr__(self) -> str:
        return f"<Rpc {self._display_url}>"

    async def call(self, method: str, *params: Any) -> Any:
        """Make one call and return its result.

        Raises:
            RpcUnreachable: No valid response arrived in time. The call may still have taken effect.
            RpcError: The node returned an error.
        """
        with response_errors(self._display_url):
            result = result_of(await self._post(self._request(method, params)))
        if isinstance(result, RpcError):
            raise result
        return result

    async def batch(self, calls: Sequence[Call]) -> list[Any]:
        """Return a result or an ``RpcError`` for each call, in order. Large batches are split.

        The calls must only read, because they may be sent more than once.

        Raises:
            RpcUnreachable: No valid response arrived in time.
            RpcError: The node rejected the whole batch, and splitting it does not help.
        """
        results: list[Any] = []
        while len(results) < len(calls):
            chunk = calls[len(results) : len(results) + self._batch_size.size]
            with response_errors(self._display_url):
                response = await self._send_batch([self._request(method, params) for method, params in chunk])
            if not isinstance(response, RpcError):
                self._batch_size.record_success()
                results += response
            elif not self._batch_size.shrink(len(chunk), response):
                raise response
        return results

    async def _send_batch(self, requests: list[dict[str, Any]]) -> list[Any] | RpcError:
        """Return the results, or a single error if the node rejected the whole batch."""
        if len(requests) == 1:  # some gateways do not support batches
            return [result_of(await self._post(requests[0]))]
        response = await self._post(requests)
        if not isinstance(response, list):
            error = result_of(response)
            if not isinstance(error, RpcError):
                raise InvalidResponse("the batch response is not a list")
            return error
        by_id = {result.get("id"): result_of(result) for result in response if isinstance(result, dict)}
        missing = [request for request in requests if request["id"] not in by_id]
        if missing and len(by_id) == 1:  # geth and Besu return one error, with the first ID or none
            (error,) = by_id.values()
            if isinstance(error, RpcError):
                return error
        if missing:
            raise InvalidResponse("the batch response is incomplete")
        results = [by_id[request["id"]] for request in requests]
        error = find_common_error(results)
        if error is None or is_rate_limited(error):
            return results
        # dRPC rejects a batch with one error per call. If a call fails alike on its own, the batch is not the cause.
        alone = result_of(await self._post(requests[0]))
        return error if find_common_error([error, alone]) is None else results

    def _request(self, method: str, params: Sequence[Any]) -> dict[str, Any]:
        self._id += 1
        return build_request(self._id, method, params)

    async def _post(self, body: Any) -> Any:
        try:
            async with self._session.post(
                self._url, data=orjson.dumps(body), headers={"Content-Type": "application/json"}
            ) as response:
                raw = await response.content.read(MAX_RESPONSE_BYTES + 1)
                while len(raw) <= MAX_RESPONSE_BYTES and (more := await response.content.read(MAX_RESPONSE_BYTES)):
                    raw += more
                status = response.status
        except TimeoutError as exc:
            raise RpcUnreachable(self._display_url, f"no response within {TIMEOUT_S:.0f} s") from exc
        except (aiohttp.ClientError, OSError) as exc:
            raise RpcUnreachable(self._display_url, reason_of(exc)) from exc
        if len(raw) > MAX_RESPONSE_BYTES:
            raise InvalidResponse(f"more than {MAX_RESPONSE_BYTES} bytes")
        return decode_body(raw, status=status)


@asynccontextmanager
async def open_rpc(url: str, *, timeout_s: float = TIMEOUT_S) -> AsyncIterator[Rpc]:
    """Open a client for the node at ``url``, and close its connections on exit."""
    timeout = aiohttp.ClientTimeout(total=timeout_s)
    async with open_session(timeout, keepalive_s=IDLE_S) as session:
        yield Rpc(url, session)
