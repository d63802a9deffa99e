"""Real answers of chain nodes, their providers and gateways, read by the clients of the root and of the worker.

A case is an answer (``rpc/NAME.http``, byte for byte) and what both clients have to make of it:

- ``result``: what was asked for; null counts.
- ``revert``: the contract would refuse the call; ``error`` is its custom error, where the node tells it.
- ``refusal``: the node doesn't say; less at once may help.
- ``crowded``: the node doesn't say; only waiting helps.
- ``short``: the batch was too long; the same calls come again in shorter ones, so that the caller notices nothing.
- ``nothing``: no answer of JSON-RPC, as if nobody had answered.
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

from rendezvous.chain import escrow
from rendezvous.chain.rpc import open_rpc
from swarm.errors import RpcError, RpcUnreachable
from swarm.eth.chain_reader import open_chain_reader
from swarm.eth.json_rpc import is_execution_error, is_rate_limited, least_tip_wei

ANSWERS: Final = Path(__file__).parent / "rpc"


class Case(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One answer and what it means."""

    name: str
    #: Repository and thread where it was seen.
    source: str
    about: str
    makes: Literal["result", "revert", "refusal", "crowded", "short", "nothing"]
    #: Calls of the batch that it answers; one is no batch.
    calls: int = 1
    words: str = ""
    error: str | None = None
    least_tip_wei: int | None = None


class Cases(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The file."""

    case: list[Case]


CASES: Final = msgspec.toml.decode((ANSWERS / "cases.toml").read_bytes(), type=Cases).case


def each_case(wanted: Callable[[Case], bool]) -> pytest.MarkDecorator:
    """One test for each such case."""
    return pytest.mark.parametrize("case", [case for case in CASES if wanted(case)], ids=lambda case: case.name)


def meaning(told: Any) -> str:
    """What a client made of an answer, in the words of the cases."""
    if isinstance(told, RpcUnreachable):
        return "nothing"
    if not isinstance(told, RpcError):
        return "result"
    if is_execution_error(told):
        return "revert"
    return "crowded" if is_rate_limited(told) else "refusal"


def check(case: Case, told: Any) -> None:
    assert meaning(told) == case.makes, told
    if isinstance(told, RpcError):
        assert case.words in told.message
        error = escrow.decode_error(told.data)
        assert (error and error.name) == case.error
        assert least_tip_wei(told) == case.least_tip_wei


@asynccontextmanager
async def node(answer: Callable[[bytes], bytes]) -> AsyncIterator[str]:
    """A server on loopback that answers each body with these bytes."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            head = (await reader.readuntil(b"\r\n\r\n")).lower()
            length = int(head.partition(b"content-length:")[2].split(b"\r\n")[0])
            writer.write(answer(await reader.readexactly(length)))
            await writer.drain()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield "http://{}:{}".format(*server.sockets[0].getsockname()[:2])


@contextmanager
def node_beside(answer: Callable[[bytes], bytes]) -> Iterator[str]:
    """The same for a client that blocks."""
    began: list[str] = []
    ready, over = threading.Event(), asyncio.Event()

    async def run() -> None:
        async with node(answer) as url:
            began.append(url)
            ready.set()
            await over.wait()

    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_until_complete, args=(run(),))
    thread.start()
    ready.wait()
    try:
        yield began[0]
    finally:
        loop.call_soon_threadsafe(over.set)
        thread.join()
        loop.close()


async def outcome(asking: Awaitable[Any]) -> Any:
    """What was told, be it a fault."""
    try:
        return await asking
    except (RpcError, RpcUnreachable) as fault:
        return fault


@pytest.mark.asyncio
@each_case(lambda case: case.makes != "short")
async def test_the_root_takes_an_answer_for_what_it_is(case: Case) -> None:
    raw = (ANSWERS / f"{case.name}.http").read_bytes()
    async with node(lambda _: raw) as url, open_rpc(url) as rpc:
        if case.calls == 1:
            told = await outcome(rpc.call("eth_getTransactionReceipt", "0x00"))
        else:
            told = await outcome(rpc.batch([("eth_getLogs", [{}])] * case.calls))
        check(case, told[0] if isinstance(told, list) else told)


@each_case(lambda case: case.makes != "short" and case.calls == 1)  # a worker sends no batches
def test_a_worker_takes_an_answer_for_what_it_is(case: Case) -> None:
    raw = (ANSWERS / f"{case.name}.http").read_bytes()
    with node_beside(lambda _: raw) as url, open_chain_reader(url) as reader:
        try:
            told = reader.call("eth_getTransactionReceipt", "0x00")
        except (RpcError, RpcUnreachable) as fault:
            told = fault
    check(case, told)


@pytest.mark.asyncio
@each_case(lambda case: case.makes == "short")
@pytest.mark.parametrize("most", [1, 2, 7])
async def test_a_node_that_takes_short_batches_only_answers_all_calls_in_order(case: Case, most: int) -> None:
    refusal = (ANSWERS / f"{case.name}.http").read_bytes()

    def answer(body: bytes) -> bytes:
        asked = msgspec.json.decode(body)
        several = asked if isinstance(asked, list) else [asked]
        if len(several) > most:
            return refusal.replace(b'"id":1,', b'"id":%d,' % several[0]["id"])
        told = [{"jsonrpc": "2.0", "id": each["id"], "result": each["params"][0]} for each in several]
        said = msgspec.json.encode(told if isinstance(asked, list) else told[0])
        return b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s" % (len(said), said)

    async with node(answer) as url, open_rpc(url) as rpc:
        assert await rpc.batch([("echo", [n]) for n in range(40)]) == list(range(40))
