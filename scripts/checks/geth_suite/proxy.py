"""A JSON-RPC proxy that counts the root's calls, and imitates the fees and faults of other nodes."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from typing import Any, Final

import attrs
import rlp

from harness.sites import ReceivedRequest, reply
from scripts.checks.geth_suite.node import GWEI, Geth
from swarm.eth.abi import keccak

#: The tip that is usual on Base.
TIP_WEI: Final = GWEI // 1000


@attrs.frozen(kw_only=True)
class Sent:
    """A transaction that the root has sent."""

    raw: str
    hash: str
    nonce: int
    tip_wei: int
    max_fee_wei: int
    gas: int

    @classmethod
    def decode(cls, raw: str) -> Sent:
        data = bytes.fromhex(raw[2:])
        nonce, tip_wei, max_fee_wei, gas = map(int.from_bytes, rlp.decode(data[1:])[1:5])
        return cls(
            raw=raw, hash="0x" + keccak(data).hex(), nonce=nonce, tip_wei=tip_wei, max_fee_wei=max_fee_wei, gas=gas
        )


@attrs.define
class Proxy:
    """A proxy whose behaviour can be changed at any time.

    Args:
        tip_wei: The suggested tip.
        base_fee_wei: The base fee to report instead of the real one.
        l1_gas: Gas to add to each estimate, as Arbitrum does.
        log_lag_blocks: The number of recent blocks whose logs are omitted.
        is_holding: Report new transactions as pending, but keep them until ``release``.
        check: Returns the error message with which to refuse a transaction, if any.
    """

    _geth: Geth
    tip_wei: int = TIP_WEI
    base_fee_wei: int | None = None
    l1_gas: int = 0
    log_lag_blocks: int = 0
    is_holding: bool = False
    check: Callable[[Sent], str | None] = lambda _: None
    #: Every distinct transaction, whether or not it was accepted, by hash.
    sent: dict[str, Sent] = attrs.field(factory=dict, init=False)
    #: The monotonic time of each call.
    called_at: list[float] = attrs.field(factory=list, init=False)
    _held: dict[int, Sent] = attrs.field(factory=dict, init=False)

    def serve(self, request: ReceivedRequest) -> bytes:
        body = json.loads(request.body)
        calls = body if isinstance(body, list) else [body]
        self.called_at += [time.monotonic()] * len(calls)
        responses = {call["id"]: self._intercept(call) for call in calls}
        forwarded = {call["id"]: call for call in calls if responses[call["id"]] is None}
        for response in self._geth.post(list(forwarded.values())) if forwarded else ():
            if response.get("result"):
                response["result"] = self._rewrite(forwarded[response["id"]]["method"], response["result"])
            responses[response["id"]] = response
        results = [{"jsonrpc": "2.0", "id": number, **(response or {})} for number, response in responses.items()]
        content = json.dumps(results if isinstance(body, list) else results[0])
        return reply(content.encode(), headers={"Content-Type": "application/json"})

    def release(self) -> None:
        """Forward the last version of each held transaction, and stop holding new ones."""
        self.is_holding = False
        for nonce in sorted(self._held):
            self._geth.call("eth_sendRawTransaction", self._held[nonce].raw)
        self._held.clear()

    def _intercept(self, call: dict[str, Any]) -> dict[str, Any] | None:
        match call["method"]:
            case "eth_maxPriorityFeePerGas":
                return {"result": hex(self.tip_wei)}
            case "eth_sendRawTransaction":
                return self._receive(Sent.decode(call["params"][0]))
            case "eth_getTransactionByHash" if call["params"][0] in {held.hash for held in list(self._held.values())}:
                return {"result": {"hash": call["params"][0], "blockHash": None, "blockNumber": None}}
        return None

    def _receive(self, sent: Sent) -> dict[str, Any] | None:
        self.sent[sent.hash] = sent
        if message := self.check(sent):
            return {"error": {"code": -32000, "message": message}}
        if not self.is_holding:
            return None
        self._held[sent.nonce] = sent
        return {"result": sent.hash}

    def _rewrite(self, method: str, result: Any) -> Any:
        match method:
            case "eth_getBlockByNumber" if self.base_fee_wei is not None:
                return {**result, "baseFeePerGas": hex(self.base_fee_wei)}
            case "eth_estimateGas":
                return hex(int(result, 16) + self.l1_gas)
            case "eth_getLogs" if self.log_lag_blocks:
                last = int(self._geth.call("eth_blockNumber"), 16) - self.log_lag_blocks
                return [log for log in result if int(log["blockNumber"], 16) <= last]
        return result
