"""Tests that a dishonest or broken node causes a clear error and cannot make a worker overpay for gas."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import httpx
import pytest

from swarm.errors import ConfigurationError, RpcError, RpcUnreachable
from swarm.eth import chain_reader, json_rpc
from swarm.eth.chain_reader import ChainReader, display_node_url, open_chain_reader
from swarm.wire import EthereumSettings
from swarm.worker.payments import channel_watch
from swarm.worker.payments.channel_watch import check_channel
from swarm.worker.payments.earnings import account_of, open_earnings
from tests.swarm.worker.payments.test_voucher_checks import (
    ACCOUNT,
    ESCROW,
    PAYEE,
    PAYER,
    key_of,
    signed_voucher,
    verified_voucher,
)

URL = "http://user:secret@node.example:8545/path"
WORD = "00" * 32


def reader(respond: Callable[[dict[str, Any]], Any]) -> ChainReader:
    def handler(request: httpx.Request) -> httpx.Response:
        body = respond(json.loads(request.content))
        raw = body if isinstance(body, bytes) else json.dumps(body).encode()
        return httpx.Response(200, stream=httpx.ByteStream(raw))

    return ChainReader(URL, httpx.Client(transport=httpx.MockTransport(handler)), sleep=lambda _: None)


INVALID_RESULTS = (
    None,
    True,
    7,
    1e300,
    "",
    "0x",
    "0xzz",
    "-0x5",
    "0x" + "f" * 65,
    "0x" + "f" * 100_000,
    [],
    ["0x1"],
    {},
    {"a": {"b": 1}},
    "\x1b[2J",
)


@pytest.mark.parametrize("result", INVALID_RESULTS, ids=lambda result: repr(result)[:20])
def test_invalid_result_raises_without_leaking_credentials(result: Any) -> None:
    node = reader(lambda _: {"result": result})
    for query in (
        lambda: node.ether(PAYEE),
        lambda: node.check_chain(1),
        lambda: node.channel(ESCROW.address, PAYER, PAYEE),
        lambda: node.credit(ESCROW.address, PAYEE),
        lambda: node.exit_delay_s(ESCROW.address),
        lambda: node.prepare(ESCROW.address, b"", sender=PAYEE, due_wei=1),
    ):
        with pytest.raises((RpcUnreachable, ConfigurationError)) as exc_info:
            query()
        assert "secret" not in str(exc_info.value)


@pytest.mark.parametrize(
    "raw", [b"", b"\xff", b"[]", b"7", b"null", b"[" * 5_000, b"x" * 2_000_000], ids=lambda raw: repr(raw[:8])
)
def test_invalid_body_raises_unreachable(raw: bytes) -> None:
    with pytest.raises(RpcUnreachable):
        reader(lambda _: raw).ether(PAYEE)


def test_out_of_range_contract_values_are_rejected() -> None:
    for words in (f"{2**96:064x}{WORD}{WORD}", f"{WORD}{2**255:064x}{WORD}", f"{WORD}{WORD}{2**255:064x}"):
        with pytest.raises(RpcUnreachable):
            reader(lambda _, words=words: {"result": "0x" + words}).channel(ESCROW.address, PAYER, PAYEE)
    with pytest.raises(RpcUnreachable):
        reader(lambda _: {"result": f"0x{2**255:064x}"}).exit_delay_s(ESCROW.address)


def test_node_error_message_is_truncated_and_sanitised() -> None:
    error = {"code": 10**30, "message": "\x1b[2J\nno" + "x" * 5_000, "data": {"data": {"data": "0xzz"}}}
    with pytest.raises(RpcError) as exc_info:
        reader(lambda _: {"error": error}).ether(PAYEE)
    assert exc_info.value.message.isprintable()
    assert len(exc_info.value.message) <= json_rpc.MAX_MESSAGE_CHARS
    assert (exc_info.value.code, exc_info.value.data) == (0, b"")


@pytest.mark.parametrize("receipt", ["0x1", 7, [], True, {}, {"status": None}], ids=repr)
def test_malformed_receipt_raises(receipt: Any) -> None:
    node = reader(lambda request: {"result": receipt if request["method"].endswith("Receipt") else "0x00"})
    with pytest.raises(RpcUnreachable):
        node.send(PLAN, chain_id=31337, contract=ESCROW.address, data=b"", key=key_of("alice"))


PLAN = chain_reader.Redemption(
    due_wei=1, gas=21_000, max_fee_wei=2, tip_wei=1, nonce=0, cost_wei=42_000, balance_wei=10**18
)
INDEXING = {"code": -32000, "message": "transaction indexing is in progress"}
RATE_LIMITED = {"code": 429, "message": "Your app has exceeded its compute units per second capacity."}


def test_receipt_polling_survives_node_errors() -> None:
    receipts = iter(
        [{"error": INDEXING}, {"result": None}, b"<html>", {"error": RATE_LIMITED}, {"result": {"status": "0x1"}}]
    )
    methods: list[str] = []

    def handler(request: dict[str, Any]) -> Any:
        methods.append(request["method"])
        return next(receipts) if request["method"] == "eth_getTransactionReceipt" else {"result": "0x00"}

    tx_hash = reader(handler).send(PLAN, chain_id=31337, contract=ESCROW.address, data=b"", key=key_of("alice"))
    assert len(tx_hash) == 66
    assert methods.count("eth_sendRawTransaction") == 1


def test_rate_limit_is_not_reported_as_revert() -> None:
    with pytest.raises(RpcError, match="compute units"):
        reader(lambda _: {"error": RATE_LIMITED}).prepare(ESCROW.address, b"", sender=PAYEE, due_wei=1)


def test_tip_is_zero_if_node_cannot_suggest_one() -> None:
    def handler(request: dict[str, Any]) -> Any:
        if request["method"] == "eth_maxPriorityFeePerGas":
            return {"error": {"code": -32601, "message": "the method eth_maxPriorityFeePerGas does not exist"}}
        return {"result": {"baseFeePerGas": "0x7"} if request["method"] == "eth_getBlockByNumber" else "0x5208"}

    plan = reader(handler).prepare(ESCROW.address, b"", sender=PAYEE, due_wei=1)
    assert (plan.tip_wei, plan.max_fee_wei) == (0, 14)


def test_slow_response_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chain_reader, "RESPONSE_DEADLINE_S", -1.0)
    with pytest.raises(RpcUnreachable, match="took more than"):
        reader(lambda _: {"result": "0x1"}).ether(PAYEE)


@pytest.mark.parametrize("url", ["http://[::1", "http://node.example:99999999", "http://node.example:port/"])
def test_invalid_url_raises_configuration_error(url: str) -> None:
    with pytest.raises(ConfigurationError):
        display_node_url(url)
    with pytest.raises(ConfigurationError), open_chain_reader(url):
        pass


@pytest.mark.parametrize("rpc", ["http://[::1", "http://node.example:99999999", "http://", "http://node.example:0"])
async def test_invalid_rpc_url_in_settings_is_ignored(rpc: str, tmp_path: Any) -> None:
    ethereum = EthereumSettings(network="test", chain_id=ESCROW.chain_id, contract=ESCROW.address, payer=PAYER, rpc=rpc)
    assert account_of(ethereum, address=PAYEE, payout=None) == ACCOUNT
    async with open_earnings(
        ethereum,
        tmp_path / "vouchers.db",
        address=PAYEE,
        payout=None,
        root_url="https://root.example",
        seen=lambda _: None,
        max_unpaid=9,
        trust=lambda _: None,
    ) as earnings:
        assert earnings is not None
        assert earnings.swarm_rpc is None


def test_dishonest_node_cannot_make_gas_exceed_voucher_value(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    voucher, sent = verified_voucher(signed_voucher(0, 2)), []

    def respond(request: dict[str, Any]) -> Any:
        method, params = request["method"], request["params"]
        if method == "eth_sendRawTransaction":
            sent.append(params)
        if method == "eth_call" and len(params[0]["data"]) == 10:
            return {"result": f"0x{60:064x}"}
        if method == "eth_call":
            return {"result": f"0x{10**20:064x}{0:064x}{1:064x}"}
        if method == "eth_getBlockByNumber":
            return {"result": {"baseFeePerGas": "0x1"}}
        return {"result": {"eth_chainId": hex(ESCROW.chain_id), "eth_getBalance": hex(10**30)}.get(method, hex(10**12))}

    node = reader(respond)
    monkeypatch.setattr(channel_watch, "open_chain_reader", lambda _: _ReaderContext(node))
    with pytest.raises(ConfigurationError, match="wei for gas"):
        check_channel(URL, ACCOUNT, voucher, key_of("alice"))
    assert sent == []


class _ReaderContext:
    """A stand-in for the context manager of ``open_chain_reader``."""

    def __init__(self, node: ChainReader) -> None:
        self._node = node

    def __enter__(self) -> ChainReader:
        return self._node

    def __exit__(self, *_: object) -> None:
        return None
