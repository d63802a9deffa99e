"""A node that lies or talks nonsense: one clear error, and never more ether spent than there is to win."""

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
from tests.swarm.worker.test_voucher_checks import (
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


def reader(answer: Callable[[dict[str, Any]], Any]) -> ChainReader:
    def said(request: httpx.Request) -> httpx.Response:
        found = answer(json.loads(request.content))
        raw = found if isinstance(found, bytes) else json.dumps(found).encode()
        return httpx.Response(200, stream=httpx.ByteStream(raw))

    return ChainReader(URL, httpx.Client(transport=httpx.MockTransport(said)), sleep=lambda _: None)


NONSENSE = (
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


@pytest.mark.parametrize("result", NONSENSE, ids=lambda result: repr(result)[:20])
def test_whatever_a_node_answers_is_a_number_or_an_error_that_names_it(result: Any) -> None:
    node = reader(lambda _: {"result": result})
    for ask in (
        lambda: node.ether(PAYEE),
        lambda: node.check_chain(1),
        lambda: node.channel(ESCROW.address, PAYER, PAYEE),
        lambda: node.credit(ESCROW.address, PAYEE),
        lambda: node.exit_delay_s(ESCROW.address),
        lambda: node.prepare(ESCROW.address, b"", sender=PAYEE, due_wei=1),
    ):
        with pytest.raises((RpcUnreachable, ConfigurationError)) as said:
            ask()
        assert "secret" not in str(said.value)


@pytest.mark.parametrize(
    "raw", [b"", b"\xff", b"[]", b"7", b"null", b"[" * 5_000, b"x" * 2_000_000], ids=lambda raw: repr(raw[:8])
)
def test_a_body_that_is_no_answer_is_an_unreachable_node(raw: bytes) -> None:
    with pytest.raises(RpcUnreachable):
        reader(lambda _: raw).ether(PAYEE)


def test_a_channel_that_no_contract_can_have_is_refused() -> None:
    for words in (f"{2**96:064x}{WORD}{WORD}", f"{WORD}{2**255:064x}{WORD}", f"{WORD}{WORD}{2**255:064x}"):
        with pytest.raises(RpcUnreachable):
            reader(lambda _, words=words: {"result": "0x" + words}).channel(ESCROW.address, PAYER, PAYEE)
    with pytest.raises(RpcUnreachable):
        reader(lambda _: {"result": f"0x{2**255:064x}"}).exit_delay_s(ESCROW.address)


def test_a_nodes_own_words_are_cut_and_hold_no_control_characters() -> None:
    error = {"code": 10**30, "message": "\x1b[2J\nno" + "x" * 5_000, "data": {"data": {"data": "0xzz"}}}
    with pytest.raises(RpcError) as said:
        reader(lambda _: {"error": error}).ether(PAYEE)
    assert said.value.message.isprintable()
    assert len(said.value.message) <= json_rpc.MAX_MESSAGE_CHARS
    assert (said.value.code, said.value.data) == (0, b"")


@pytest.mark.parametrize("receipt", ["0x1", 7, [], True, {}, {"status": None}], ids=repr)
def test_a_receipt_that_is_none_is_an_error(receipt: Any) -> None:
    node = reader(lambda asked: {"result": receipt if asked["method"].endswith("Receipt") else "0x00"})
    with pytest.raises(RpcUnreachable):
        node.send(PLAN, chain_id=31337, contract=ESCROW.address, data=b"", key=key_of("alice"))


PLAN = chain_reader.Redemption(
    due_wei=1, gas=21_000, max_fee_wei=2, tip_wei=1, nonce=0, cost_wei=42_000, balance_wei=10**18
)
INDEXING = {"code": -32000, "message": "transaction indexing is in progress"}
CROWDED = {"code": 429, "message": "Your app has exceeded its compute units per second capacity."}


def test_a_payment_is_waited_for_while_the_node_does_not_tell_of_it() -> None:
    receipts = iter(
        [{"error": INDEXING}, {"result": None}, b"<html>", {"error": CROWDED}, {"result": {"status": "0x1"}}]
    )
    asked: list[str] = []

    def said(request: dict[str, Any]) -> Any:
        asked.append(request["method"])
        return next(receipts) if request["method"] == "eth_getTransactionReceipt" else {"result": "0x00"}

    name = reader(said).send(PLAN, chain_id=31337, contract=ESCROW.address, data=b"", key=key_of("alice"))
    assert len(name) == 66
    assert asked.count("eth_sendRawTransaction") == 1


def test_a_node_that_is_asked_too_much_is_not_taken_for_the_contract() -> None:
    with pytest.raises(RpcError, match="compute units"):
        reader(lambda _: {"error": CROWDED}).prepare(ESCROW.address, b"", sender=PAYEE, due_wei=1)


def test_a_node_that_suggests_no_tip_is_offered_none() -> None:
    def said(request: dict[str, Any]) -> Any:
        if request["method"] == "eth_maxPriorityFeePerGas":
            return {"error": {"code": -32601, "message": "the method eth_maxPriorityFeePerGas does not exist"}}
        return {"result": {"baseFeePerGas": "0x7"} if request["method"] == "eth_getBlockByNumber" else "0x5208"}

    plan = reader(said).prepare(ESCROW.address, b"", sender=PAYEE, due_wei=1)
    assert (plan.tip_wei, plan.max_fee_wei) == (0, 14)


def test_a_node_that_trickles_its_answer_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chain_reader, "RESPONSE_DEADLINE_S", -1.0)
    with pytest.raises(RpcUnreachable, match="took more than"):
        reader(lambda _: {"result": "0x1"}).ether(PAYEE)


@pytest.mark.parametrize("url", ["http://[::1", "http://node.example:99999999", "http://node.example:port/"])
def test_a_url_that_is_none_is_a_configuration_error(url: str) -> None:
    with pytest.raises(ConfigurationError):
        display_node_url(url)
    with pytest.raises(ConfigurationError), open_chain_reader(url):
        pass


@pytest.mark.parametrize("rpc", ["http://[::1", "http://node.example:99999999", "http://", "http://node.example:0"])
async def test_settings_with_a_node_that_is_no_url_leave_the_worker_without_one(rpc: str, tmp_path: Any) -> None:
    ethereum = EthereumSettings(network="test", chain_id=ESCROW.chain_id, contract=ESCROW.address, payer=PAYER, rpc=rpc)
    assert account_of(ethereum, address=PAYEE, payout=None) == ACCOUNT
    async with open_earnings(
        ethereum,
        tmp_path / "vouchers.db",
        address=PAYEE,
        payout=None,
        root_url="https://door.example",
        seen=lambda _: None,
        max_unpaid=9,
    ) as earnings:
        assert earnings is not None
        assert earnings.swarm_rpc is None


def test_a_lying_node_cant_make_the_worker_burn_more_gas_than_its_voucher_is_worth(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    kept, sent = verified_voucher(signed_voucher(0, 2)), []

    def answer(asked: dict[str, Any]) -> Any:
        method, params = asked["method"], asked["params"]
        if method == "eth_sendRawTransaction":
            sent.append(params)
        if method == "eth_call" and len(params[0]["data"]) == 10:
            return {"result": f"0x{60:064x}"}
        if method == "eth_call":
            return {"result": f"0x{10**20:064x}{0:064x}{1:064x}"}
        if method == "eth_getBlockByNumber":
            return {"result": {"baseFeePerGas": "0x1"}}
        return {"result": {"eth_chainId": hex(ESCROW.chain_id), "eth_getBalance": hex(10**30)}.get(method, hex(10**12))}

    node = reader(answer)
    monkeypatch.setattr(channel_watch, "open_chain_reader", lambda _: _Opened(node))
    with pytest.raises(ConfigurationError, match="for the gas"):
        check_channel(URL, ACCOUNT, kept, key_of("alice"))
    assert sent == []


class _Opened:
    """A node as a block would open it."""

    def __init__(self, node: ChainReader) -> None:
        self._node = node

    def __enter__(self) -> ChainReader:
        return self._node

    def __exit__(self, *_: object) -> None:
        return None
