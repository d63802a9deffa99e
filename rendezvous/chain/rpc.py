"""JSON-RPC to the chain's node: one call or a batch of calls, a deadline, typed faults, and no retries.

Our own, over aiohttp, since web3's provider repeats ``eth_sendRawTransaction`` by itself and costs five to ten times as
much (facts/chain.md §3): what is repeated is decided by the outbox alone. A batch is one exchange, so that what it
reads belongs together as far as the node can say so.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

import aiohttp
import orjson

from swarm.errors import RpcSaid, RpcUnreachable
from swarm.eth.json_rpc import NoAnswer, build_request, decode_body, is_crowded, redact_url, response_errors, result_of
from swarm.net.error_text import reason_of

#: A node that takes longer is asked again at the next sweep, seconds.
TIMEOUT_S: Final = 10.0
#: A connection that was idle for longer isn't used again, seconds: Node.js closes its own after five.
IDLE_S: Final = 2.0
#: An answer: a thousand logs of a large block range.
MAX_ANSWER_BYTES: Final = 64 * 1024 * 1024
#: Calls of one exchange; nodes take a hundred or a thousand, some providers less.
BATCH_CALLS: Final = 100
#: After so many portions that were taken the next ones are larger: finding out costs one refusal.
GROWS_AFTER: Final = 8

Call = tuple[str, Sequence[Any]]


def check_answers(answers: list[Any]) -> list[Any]:
    """The results of a batch, of which each must be there.

    Raises:
        RpcSaid: the first that isn't.
    """
    for answer in answers:
        if isinstance(answer, RpcSaid):
            raise answer
    return answers


class Portion:
    """How much a node is asked for at once: half as much where it refuses, more again while it doesn't.

    Every node and provider has limits of its own, in words of its own, and may change them.

    Args:
        most: never more than this.
    """

    def __init__(self, most: int) -> None:
        self.size = most
        self._most: Final = most
        self._taken = 0

    def note_taken(self) -> None:
        """The node answered."""
        self._taken += 1
        if self._taken >= GROWS_AFTER:
            self.size, self._taken = min(self._most, 2 * self.size), 0

    def shrinks(self, asked: int, refusal: RpcSaid) -> bool:
        """Ask for half of what was refused; False where less is no help."""
        if asked <= 1 or is_crowded(refusal):
            return False
        self.size, self._taken = asked // 2, 0
        return True


class Rpc:
    """One node over HTTP."""

    def __init__(self, url: str, session: aiohttp.ClientSession) -> None:
        self._url: Final = url
        self._shown: Final = redact_url(url)
        self._session: Final = session
        self._id = 0
        self._portion: Final = Portion(BATCH_CALLS)

    def __repr__(self) -> str:
        return f"<Rpc {self._shown}>"

    async def call(self, method: str, *params: Any) -> Any:
        """One call's result.

        Raises:
            RpcUnreachable: no answer in time; it may have been done nevertheless.
            RpcSaid: the node's error.
        """
        with response_errors(self._shown):
            result = result_of(await self._post(self._request(method, params)))
        if isinstance(result, RpcSaid):
            raise result
        return result

    async def batch(self, calls: Sequence[Call]) -> list[Any]:
        """The results in the order of the calls, an ``RpcSaid`` where one failed; long batches are several exchanges.

        Raises:
            RpcUnreachable: no answer in time.
            RpcSaid: the node refuses a batch as a whole, however short.
        """
        results: list[Any] = []
        while len(results) < len(calls):
            some = calls[len(results) : len(results) + self._portion.size]
            with response_errors(self._shown):
                answers = await self._exchange([self._request(method, params) for method, params in some])
            if not isinstance(answers, RpcSaid):
                self._portion.note_taken()
                results += answers
            elif not self._portion.shrinks(len(some), answers):
                raise answers
        return results

    async def _exchange(self, requests: list[dict[str, Any]]) -> list[Any] | RpcSaid:
        """The results of some calls; an error where they were refused as a whole."""
        if len(requests) == 1:  # some gateways know no batches
            return [result_of(await self._post(requests[0]))]
        answers = await self._post(requests)
        if not isinstance(answers, list):
            refusal = result_of(answers)
            if not isinstance(refusal, RpcSaid):
                raise NoAnswer("the batch response is not a list")
            return refusal
        by_id = {answer.get("id"): result_of(answer) for answer in answers if isinstance(answer, dict)}
        missing = [request for request in requests if request["id"] not in by_id]
        if missing and len(by_id) == 1:  # geth and Besu tell it in the place of the first answer, or of none
            (refusal,) = by_id.values()
            if isinstance(refusal, RpcSaid):
                return refusal
        if missing:
            raise NoAnswer("the batch response is incomplete")
        return [by_id[request["id"]] for request in requests]

    def _request(self, method: str, params: Sequence[Any]) -> dict[str, Any]:
        self._id += 1
        return build_request(self._id, method, params)

    async def _post(self, body: Any) -> Any:
        try:
            async with self._session.post(
                self._url, data=orjson.dumps(body), headers={"Content-Type": "application/json"}
            ) as response:
                raw = await response.content.read(MAX_ANSWER_BYTES + 1)
                while len(raw) <= MAX_ANSWER_BYTES and (more := await response.content.read(MAX_ANSWER_BYTES)):
                    raw += more
                status = response.status
        except TimeoutError as fault:
            raise RpcUnreachable(self._shown, f"no answer within {TIMEOUT_S:.0f} s") from fault
        except (aiohttp.ClientError, OSError) as fault:
            raise RpcUnreachable(self._shown, reason_of(fault)) from fault
        if len(raw) > MAX_ANSWER_BYTES:
            raise NoAnswer(f"more than {MAX_ANSWER_BYTES} bytes")
        return decode_body(raw, status=status)


@asynccontextmanager
async def open_rpc(url: str, *, timeout_s: float = TIMEOUT_S) -> AsyncIterator[Rpc]:
    """A client of the node at ``url``.

    *Resource handling*: its connections are closed with the context.
    """
    timeout = aiohttp.ClientTimeout(total=timeout_s)
    connector = aiohttp.TCPConnector(keepalive_timeout=IDLE_S)
    async with aiohttp.ClientSession(timeout=timeout, trust_env=False, connector=connector) as session:
        yield Rpc(url, session)
