"""What a chain's node answered: a result, an error of its own, or nothing that JSON-RPC knows. Opens no connection.

Nodes, providers and the gateways before them each have words and codes of their own. What is told apart here is what
decides about money: an execution that failed is a verdict on the call, and all else that goes wrong only says that the
node doesn't tell. ``tests/conformance/rpc`` has answers of each kind, and what is made of them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final
from urllib.parse import urlsplit

import orjson

from swarm.errors import RpcSaid, RpcUnreachable
from swarm.model import Wei

__all__ = [
    "NoAnswer",
    "decode_body",
    "is_crowded",
    "is_execution_error",
    "is_unknown_method",
    "least_tip_wei",
    "result_of",
]

#: What is shown of a node's own words, characters.
MAX_WORDS: Final = 300
#: An error code beyond this is nonsense.
MAX_CODE: Final = 2**31
#: JSON-RPC's "method not found".
METHOD_NOT_FOUND: Final = -32601
#: HTTP's "too many requests", which providers use as a code of their errors too.
TOO_MANY_REQUESTS: Final = 429
#: What a reverting call returned, also behind a word (Nethermind, OpenEthereum: "Reverted 0x…").
_RETURNED: Final = re.compile(r"(?:Reverted )?0x((?:[0-9a-fA-F]{2})*)")
#: Where nodes put it: Hardhat in ``data.data``, Ganache 7 in ``data.result``, older ones below the transaction's hash.
_WRAPPED: Final = ("data", "result", "return")
#: Words of an execution that failed: by the contract, or for want of gas or ether.
_EXECUTION: Final = re.compile(
    r"revert|vm exception|vm execution|invalid opcode|out of gas|gas required exceeds|gas limit|intrinsic gas"
    r"|insufficient funds|enough funds",
    re.IGNORECASE,
)
#: Words of a node or provider that is asked too much by us, whatever we ask.
_CROWDED: Final = re.compile(
    r"too many requests|rate.?limit|request rate|requests? per|request count exceeded|capacity|throttl", re.IGNORECASE
)
_UNKNOWN_METHOD: Final = re.compile(
    r"method\b.*(?:not supported|unsupported|not found|not exist|not available)", re.IGNORECASE
)


#: What a pool wants that refuses a tip, in the words of geth and of BNB Smart Chain.
_LEAST_TIP: Final = re.compile(r"(?:minimum needed|tip needed|pool gas tip cap) \(?(\d{1,30})")


class NoAnswer(ValueError):
    """It isn't an answer of JSON-RPC; says what it is instead."""


def redact_url(url: str) -> str:
    """An RPC's URL without what may be a secret in it: user, path, query."""
    parts = urlsplit(url)
    port = f":{parts.port}" if parts.port else ""
    return f"{parts.scheme}://{parts.hostname or ''}{port}"


def build_request(request_id: int, method: str, params: Sequence[Any]) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": request_id, "method": method, "params": list(params)}


@contextmanager
def response_errors(node: str) -> Iterator[None]:
    """Convert ``NoAnswer`` to ``RpcUnreachable``. ``node`` is the node's redacted URL."""
    try:
        yield
    except NoAnswer as exc:
        raise RpcUnreachable(node, f"invalid response: {exc}") from exc


def decode_body(raw: bytes, *, status: int) -> Any:
    """The JSON in an HTTP answer; one whose status says that it failed may hold an error all the same.

    Raises:
        NoAnswer: it has none.
    """
    try:
        return orjson.loads(raw)
    except orjson.JSONDecodeError as fault:
        raise NoAnswer(f"HTTP {status} and no JSON") from fault


def result_of(answer: Any) -> Any:
    """A call's result, or the node's error as a value.

    Raises:
        NoAnswer: it has neither.
    """
    if not isinstance(answer, dict):
        raise NoAnswer("no answer object")
    error = answer.get("error")
    if error is not None:
        return _said(error)  # also where a result stands beside it (Nethermind)
    if "result" not in answer:
        raise NoAnswer("neither a result nor an error")
    return answer["result"]


def is_execution_error(fault: RpcSaid) -> bool:
    """Whether the chain would refuse the call that was asked about; else the node just doesn't tell."""
    return bool(fault.data) or (not is_crowded(fault) and _EXECUTION.search(fault.message) is not None)


def is_crowded(fault: RpcSaid) -> bool:
    """Whether the node wants to be asked less often, so that another way of asking is no help."""
    return fault.code == TOO_MANY_REQUESTS or _CROWDED.search(fault.message) is not None


def is_unknown_method(fault: RpcSaid) -> bool:
    """Whether the node doesn't have what was called at all."""
    return fault.code == METHOD_NOT_FOUND or _UNKNOWN_METHOD.search(fault.message) is not None


def least_tip_wei(fault: RpcSaid) -> Wei | None:
    """The least tip that a pool takes, where that is why it refused a transaction; wei."""
    found = _LEAST_TIP.search(fault.message)
    return int(found.group(1)) if found is not None else None


def _said(error: Any) -> RpcSaid:
    if not isinstance(error, dict):
        return RpcSaid(0, _words(error))
    code = error.get("code")
    code = code if isinstance(code, int) and abs(code) <= MAX_CODE else 0
    return RpcSaid(code, _words(error.get("message")), _returned(error))


def _words(message: Any) -> str:
    """A node's own words, fit for a terminal."""
    text = str(message or "an error")[:MAX_WORDS]
    return "".join(each if each.isprintable() else " " for each in text)


def _returned(error: dict[str, Any]) -> bytes:
    """What a reverting call returned; empty where the node doesn't say."""
    data: Any = error.get("data")
    while isinstance(data, dict):
        inner = (value for name, value in data.items() if name in _WRAPPED or name.startswith("0x"))
        data = next(inner, None)
    found = _RETURNED.fullmatch(data) if isinstance(data, str) else None
    return bytes.fromhex(found.group(1)) if found is not None else b""
