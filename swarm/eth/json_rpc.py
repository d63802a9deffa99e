"""JSON-RPC encoding, response parsing and error classification, shared by the root and the worker. No I/O.

Error codes and messages differ between nodes, providers and gateways. For payments, one distinction matters: an
execution error means that the call itself fails, whereas any other error says nothing about the call.
``tests/conformance/rpc`` has sample responses and their classifications.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final
from urllib.parse import urlsplit

from swarm.errors import RpcError, RpcUnreachable
from swarm.model import Wei
from swarm.system.text.terminal import escape_line

#: Error messages from a node are truncated to this length.
MAX_MESSAGE_CHARS: Final = 300
#: Larger error codes are treated as invalid.
MAX_CODE: Final = 2**31
#: JSON-RPC's "method not found".
METHOD_NOT_FOUND: Final = -32601
#: HTTP's "too many requests", which providers also use as a JSON-RPC error code.
TOO_MANY_REQUESTS: Final = 429
#: Revert data. Nethermind and OpenEthereum prefix it with "Reverted".
_REVERT_DATA: Final = re.compile(r"(?:Reverted )?0x((?:[0-9a-fA-F]{2})*)")
#: Keys that wrap revert data. Hardhat uses ``data.data``, Ganache 7 ``data.result``, and older versions nest it under
#: the transaction hash.
_REVERT_DATA_KEYS: Final = ("data", "result", "return")
#: Messages for a revert, or for insufficient gas or ether.
_EXECUTION: Final = re.compile(
    r"revert|vm exception|vm execution|invalid opcode|out of gas|gas required exceeds|gas limit|intrinsic gas"
    r"|insufficient funds|enough funds",
    re.IGNORECASE,
)
_RATE_LIMITED: Final = re.compile(
    r"too many requests|rate.?limit|request rate|requests? per|request count exceeded|capacity|throttl", re.IGNORECASE
)
_UNKNOWN_METHOD: Final = re.compile(
    r"method\b.*(?:not supported|unsupported|not found|not exist|not available)", re.IGNORECASE
)


#: The minimum tip in a mempool rejection from geth or BNB Smart Chain.
_MIN_TIP: Final = re.compile(r"(?:minimum needed|tip needed|pool gas tip cap) \(?(\d{1,30})")


class InvalidResponse(ValueError):
    """The response is not valid JSON-RPC."""


def redact_url(url: str) -> str:
    """Strip the parts of a URL that may hold secrets: user info, path and query."""
    parts = urlsplit(url)
    port = f":{parts.port}" if parts.port else ""
    host = parts.hostname or ""
    if ":" in host:
        host = f"[{host}]"
    return f"{parts.scheme}://{host}{port}"


def build_request(request_id: int, method: str, params: Sequence[Any]) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": request_id, "method": method, "params": list(params)}


@contextmanager
def response_errors(node: str) -> Iterator[None]:
    """Convert ``InvalidResponse`` to ``RpcUnreachable``. ``node`` is the node's redacted URL."""
    try:
        yield
    except InvalidResponse as exc:
        raise RpcUnreachable(node, f"invalid response: {exc}") from exc


def decode_body(raw: bytes, *, status: int) -> Any:
    """Parse a JSON body whatever the HTTP status, since an HTTP error may carry a JSON-RPC error.

    Raises:
        InvalidResponse: The body is not JSON.
    """
    import orjson  # the workers of --on lack it; unlike msgspec, it has its own limit on nesting

    try:
        return orjson.loads(raw)
    except orjson.JSONDecodeError as exc:
        raise InvalidResponse(f"HTTP {status} with a non-JSON body") from exc


def result_of(response: Any) -> Any:
    """Return a response's result, or its error as an ``RpcError`` value.

    Raises:
        InvalidResponse: The response has neither.
    """
    if not isinstance(response, dict):
        raise InvalidResponse("not a JSON object")
    error = response.get("error")
    if error is not None:
        return _parse_error(error)  # takes precedence if there is also a result (Nethermind)
    if "result" not in response:
        raise InvalidResponse("neither a result nor an error")
    return response["result"]


def find_common_error(results: Sequence[Any]) -> RpcError | None:
    """Return the error if all results are errors with the same code and message."""
    errors = [result for result in results if isinstance(result, RpcError)]
    if len(errors) == len(results) and len({(error.code, error.message) for error in errors}) == 1:
        return errors[0]
    return None


def is_execution_error(error: RpcError) -> bool:
    """Return True if the call itself failed, as opposed to the node failing to evaluate it."""
    return bool(error.data) or (not is_rate_limited(error) and _EXECUTION.search(error.message) is not None)


def is_rate_limited(error: RpcError) -> bool:
    """Return True if the node is rate limiting us, in which case a smaller request would not help."""
    return error.code == TOO_MANY_REQUESTS or _RATE_LIMITED.search(error.message) is not None


def is_unknown_method(error: RpcError) -> bool:
    return error.code == METHOD_NOT_FOUND or _UNKNOWN_METHOD.search(error.message) is not None


def least_tip_wei(error: RpcError) -> Wei | None:
    """Return the mempool's minimum tip, if the error states one."""
    match = _MIN_TIP.search(error.message)
    return int(match.group(1)) if match is not None else None


def _parse_error(error: Any) -> RpcError:
    if not isinstance(error, dict):
        return RpcError(0, _sanitize(error))
    code = error.get("code")
    code = code if isinstance(code, int) and abs(code) <= MAX_CODE else 0
    return RpcError(code, _sanitize(error.get("message")), _revert_data(error))


def _sanitize(message: Any) -> str:
    """Truncate a node's message and make it safe to print."""
    return escape_line(str(message or "unknown error"))[:MAX_MESSAGE_CHARS]


def _revert_data(error: dict[str, Any]) -> bytes:
    """Extract the revert data, or return empty bytes if there is none."""
    data: Any = error.get("data")
    while isinstance(data, dict):
        inner = (value for name, value in data.items() if name in _REVERT_DATA_KEYS or name.startswith("0x"))
        data = next(inner, None)
    match = _REVERT_DATA.fullmatch(data) if isinstance(data, str) else None
    return bytes.fromhex(match.group(1)) if match is not None else b""
