"""Failure injection for RPC calls: lost responses, altered results, outages and root crashes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from rendezvous.chain.rpc import Call, Rpc
from swarm.errors import RpcError, RpcUnreachable

SEND = "eth_sendRawTransaction"


class Killed(BaseException):
    """A simulated process crash. It is a ``BaseException`` so that the code under test cannot catch it."""


class FlakyRpc:
    """A proxy between the outbox and the node, with one switch per failure.

    Attributes:
        die_before_send: Crash before sending a transaction.
        die_after_send: Crash after the node accepts a transaction.
        silent_after_send: Time out after the node accepts a transaction.
        down: Fail every call.
        tamper: A callback that replaces a result. It can return an ``RpcError`` to simulate an error.
        watch: A callback that receives each raw transaction before it is sent.
    """

    def __init__(self, rpc: Rpc) -> None:
        self._rpc = rpc
        self.die_before_send = self.die_after_send = self.silent_after_send = self.down = False
        self.tamper: Callable[[str, Sequence[Any], Any], Any] | None = None
        self.sent: list[str] = []
        self.watch: Callable[[str], None] | None = None

    async def call(self, method: str, *params: Any) -> Any:
        if self.down:
            raise RpcUnreachable("node", "gone")
        if method != SEND:
            result = self._apply_tamper(method, params, await self._rpc.call(method, *params))
            if isinstance(result, RpcError):
                raise result
            return result
        if self.die_before_send:
            raise Killed
        self.sent.append(params[0])
        if self.watch is not None:
            self.watch(params[0])
        try:
            result = await self._rpc.call(method, *params)
        finally:
            if self.die_after_send:
                raise Killed
        if self.silent_after_send:
            raise RpcUnreachable("node", "no response within 10 s")
        return result

    async def batch(self, calls: Sequence[Call]) -> list[Any]:
        if self.down:
            raise RpcUnreachable("node", "gone")
        results = await self._rpc.batch(calls)
        return [
            self._apply_tamper(method, params, result) for (method, params), result in zip(calls, results, strict=True)
        ]

    def _apply_tamper(self, method: str, params: Sequence[Any], result: Any) -> Any:
        if self.tamper is None or isinstance(result, RpcError):
            return result
        return self.tamper(method, params, result)
