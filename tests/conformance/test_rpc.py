"""Classification of real JSON-RPC responses by the root's and the worker's chain clients.

Each case has a recorded response, ``rpc/NAME.http``, and one of these classes in ``makes``:

- ``result``: a result, which may be null.
- ``revert``: the contract rejects the call. ``error`` is its custom error, if the node reports one.
- ``refusal``: the node rejects the request. A smaller one may succeed.
- ``crowded``: the client is rate-limited and must wait.
- ``short``: the batch is too large. The client transparently retries in smaller batches.
- ``nothing``: not a JSON-RPC response, so the node counts as unreachable.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Final, Literal

import msgspec
import pytest

from harness.sites import reply
from rendezvous.chain import escrow
from rendezvous.chain.rpc import open_rpc
from swarm.errors import RpcError, RpcUnreachable
from swarm.eth.chain_reader import open_chain_reader
from swarm.eth.json_rpc import is_execution_error, is_rate_limited, least_tip_wei

RESPONSES: Final = Path(__file__).parent / "rpc"


class Case(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A recorded response and its expected classification."""

    name: str
    #: Repository and thread where it was seen.
    source: str
    about: str
    makes: Literal["result", "revert", "refusal", "crowded", "short", "nothing"]
    #: The batch size. 1 means a single call.
    calls: int = 1
    words: str = ""
    error: str | None = None
    least_tip_wei: int | None = None


class Cases(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    case: list[Case]


CASES: Final = msgspec.toml.decode((RESPONSES / "cases.toml").read_bytes(), type=Cases).case


def each_case(predicate: Callable[[Case], bool]) -> pytest.MarkDecorator:
    """Parametrize a test with the matching cases."""
    return pytest.mark.parametrize("case", [case for case in CASES if predicate(case)], ids=lambda case: case.name)


def classify(result: Any) -> str:
    if isinstance(result, RpcUnreachable):
        return "nothing"
    if not isinstance(result, RpcError):
        return "result"
    if is_execution_error(result):
        return "revert"
    return "crowded" if is_rate_limited(result) else "refusal"


def check(case: Case, result: Any) -> None:
    assert classify(result) == case.makes, result
    if isinstance(result, RpcError):
        assert case.words in result.message
        error = escrow.decode_error(result.data)
        assert (error and error.name) == case.error
        assert least_tip_wei(result) == case.least_tip_wei


@asynccontextmanager
async def node(respond: Callable[[bytes], bytes]) -> AsyncIterator[str]:
    """Run a loopback server that passes each request body to ``respond``."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            head = (await reader.readuntil(b"\r\n\r\n")).lower()
            length = int(head.partition(b"content-length:")[2].split(b"\r\n")[0])
            writer.write(respond(await reader.readexactly(length)))
            await writer.drain()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield "http://{}:{}".format(*server.sockets[0].getsockname()[:2])


@contextmanager
def threaded_node(respond: Callable[[bytes], bytes]) -> Iterator[str]:
    """Run ``node`` in a thread, for a blocking client."""
    urls: list[str] = []
    ready, stop = threading.Event(), asyncio.Event()

    async def run() -> None:
        async with node(respond) as url:
            urls.append(url)
            ready.set()
            await stop.wait()

    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_until_complete, args=(run(),))
    thread.start()
    ready.wait()
    try:
        yield urls[0]
    finally:
        loop.call_soon_threadsafe(stop.set)
        thread.join()
        loop.close()


async def outcome(call: Awaitable[Any]) -> Any:
    """Return a call's result or its RPC exception."""
    try:
        return await call
    except (RpcError, RpcUnreachable) as exc:
        return exc


@pytest.mark.asyncio
@each_case(lambda case: case.makes != "short")
async def test_root_classifies_response(case: Case) -> None:
    raw = (RESPONSES / f"{case.name}.http").read_bytes()
    async with node(lambda _: raw) as url, open_rpc(url) as rpc:
        if case.calls == 1:
            result = await outcome(rpc.call("eth_getTransactionReceipt", "0x00"))
        else:
            result = await outcome(rpc.batch([("eth_getLogs", [{}])] * case.calls))
        check(case, result[0] if isinstance(result, list) else result)


@each_case(lambda case: case.makes != "short" and case.calls == 1)  # a worker sends no batches
def test_worker_classifies_response(case: Case) -> None:
    raw = (RESPONSES / f"{case.name}.http").read_bytes()
    with threaded_node(lambda _: raw) as url, open_chain_reader(url) as reader:
        try:
            result = reader.call("eth_getTransactionReceipt", "0x00")
        except (RpcError, RpcUnreachable) as exc:
            result = exc
    check(case, result)


@pytest.mark.asyncio
@each_case(lambda case: case.makes == "short")
@pytest.mark.parametrize("max_batch", [1, 2, 7])
async def test_oversized_batch_is_split_and_keeps_order(case: Case, max_batch: int) -> None:
    head, _, recorded = (RESPONSES / f"{case.name}.http").read_bytes().partition(b"\r\n\r\n")
    errors = msgspec.json.decode(recorded)

    def respond(body: bytes) -> bytes:
        request = msgspec.json.decode(body)
        several = request if isinstance(request, list) else [request]
        if len(several) > max_batch:
            refusal = recorded.replace(b'"id":1,', b'"id":%d,' % several[0]["id"])
            if isinstance(errors, list) and len(errors) > 1:  # one per call
                refusal = msgspec.json.encode([errors[0] | {"id": each["id"]} for each in several])
            return head + b"\r\n\r\n" + refusal
        result = [{"jsonrpc": "2.0", "id": each["id"], "result": each["params"][0]} for each in several]
        payload = msgspec.json.encode(result if isinstance(request, list) else result[0])
        return b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s" % (len(payload), payload)

    async with node(respond) as url, open_rpc(url) as rpc:
        assert await rpc.batch([("echo", [n]) for n in range(40)]) == list(range(40))


@pytest.mark.asyncio
@pytest.mark.parametrize(("message", "expected"), [("missing trie node", [40, 1]), ("too many requests", [40])])
async def test_batch_is_not_split_if_every_call_really_fails(message: str, expected: list[int]) -> None:
    sizes = []

    def respond(body: bytes) -> bytes:
        request = msgspec.json.decode(body)
        several = request if isinstance(request, list) else [request]
        sizes.append(len(several))
        errors = [
            {"jsonrpc": "2.0", "id": each["id"], "error": {"code": -32000, "message": message}} for each in several
        ]
        return reply(
            msgspec.json.encode(errors if isinstance(request, list) else errors[0]), 200, {"Connection": "close"}
        )

    async with node(respond) as url, open_rpc(url) as rpc:
        results = await rpc.batch([("eth_call", [n]) for n in range(40)])

    assert [result.message for result in results] == [message] * 40
    assert sizes == expected
