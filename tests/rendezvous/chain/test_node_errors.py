"""Tests that node errors never cause a transaction to be resent, replaced or abandoned, or an intent to be blamed."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from harness.chain.failures import FlakyRpc
from harness.chain.fake_chain import CHAIN_ID, CONTRACT, FakeChain, address_of, signer_of
from harness.chain.pay_world import REWARD, PayWorld
from harness.ledger import new_task
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.finality import Finality
from rendezvous.chain.view import ChainAlertCode, OutboxRules
from rendezvous.ledger.money.ops import IntentState
from swarm.errors import RpcError
from tests.rendezvous.chain.edges import transaction_states

INDEXING = RpcError(-32000, "transaction indexing is in progress")
RATE_LIMITED = RpcError(429, "Your app has exceeded its compute units per second capacity.")
RULES = OutboxRules(
    finality_blocks=1, watch_blocks=2, watch_s=0.0, stuck_blocks=3, linger_s=0.0, foreign_nonce_grace_s=0.0
)

Tamper = Callable[[str, Sequence[Any], Any], Any]


class Harness:
    """A root and an in-memory chain, connected through a failure injector."""

    def __init__(self, directory: Path) -> None:
        self.chain = FakeChain(random.Random(1))
        self.chain.give(address_of("root"), 10**21)
        self.node = FlakyRpc(self.chain)
        self.world = PayWorld(
            directory / "l.sqlite", self.node, signer_of("root"), CONTRACT, chain_id=CHAIN_ID, rules=RULES
        )

    def fail_methods(self, *methods: str, with_: RpcError) -> None:
        """Make these methods return an error from now on."""
        self.node.tamper = lambda method, _params, result: with_ if method in methods else result

    async def settle(self) -> None:
        """Alternate outbox rounds and mining until everything is final."""
        for _ in range(4):
            await self.world.rounds()
            self.chain.mine()
        await self.world.rounds()


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[Harness]:
    instance = Harness(tmp_path)
    yield instance
    instance.world.close()


async def test_indexing_node_does_not_stop_sender(harness: Harness) -> None:
    task = harness.world.submit_one(reward_wei=REWARD)
    await harness.world.rounds()
    harness.fail_methods("eth_getTransactionReceipt", "eth_getTransactionByHash", with_=INDEXING)
    for _ in range(5):  # it is mined, and the node shows that its nonce was used
        harness.chain.mine()
        await harness.world.rounds()
    assert transaction_states(harness.world) == ["sent"]
    assert len(harness.node.sent) == 1
    assert harness.world.condition_codes == {ChainAlertCode.CHAIN_REFUSES}
    assert "indexing is in progress" in harness.world.conditions[0].message
    harness.node.tamper = None
    await harness.settle()
    assert harness.world.view(task).on_chain is not None
    assert harness.world.condition_codes == set()


async def test_failed_lookup_causes_no_resend_or_fee_bump(harness: Harness) -> None:
    harness.world.submit_one(reward_wei=REWARD)
    await harness.world.rounds()
    harness.fail_methods("eth_getTransactionReceipt", "eth_getTransactionByHash", with_=RATE_LIMITED)
    for _ in range(6):
        harness.chain.mine(skip=frozenset(harness.chain.pool))
        await harness.world.rounds()
    assert len(harness.node.sent) == 1


@pytest.mark.parametrize(
    "method", ["eth_getBalance", "eth_call", "eth_estimateGas", "eth_maxPriorityFeePerGas", "eth_getBlockByNumber"]
)
async def test_rate_limiting_does_not_count_against_intents(harness: Harness, method: str) -> None:
    await harness.world.claim_key()
    task = harness.world.submit_one(reward_wei=REWARD)
    harness.fail_methods(method, with_=RATE_LIMITED)
    for _ in range(5):
        with pytest.raises(RpcError, match="compute units"):
            await harness.world.rounds()
    assert harness.node.sent == []
    (intent,) = harness.world.intents()
    assert (intent.state, intent.tries, intent.delays) == (IntentState.QUEUED, 0, 0)
    harness.node.tamper = None
    await harness.settle()
    assert harness.world.view(task).on_chain is not None


async def test_payments_resume_after_node_errors(harness: Harness) -> None:
    good, bad = harness.world.submit(new_task(reward_wei=REWARD), new_task(reward_wei=REWARD))
    await harness.settle()
    for _ in (good, bad):
        harness.world.run_task()
    harness.fail_methods("eth_call", with_=RATE_LIMITED)
    with pytest.raises(RpcError):
        await harness.world.rounds()
    harness.node.tamper = None
    await harness.settle()
    assert all(harness.world.view(task).paid is not None for task in (good, bad))


# ── tips ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def suggests_no_tip(method: str, _params: Sequence[Any], result: Any) -> Any:
    return "0x0" if method == "eth_maxPriorityFeePerGas" else result


async def test_zero_suggested_tip_is_used(harness: Harness) -> None:
    harness.node.tamper = suggests_no_tip
    task = harness.world.submit_one(reward_wei=REWARD)
    await harness.world.rounds()
    (sent,) = harness.chain.pool.values()
    assert sent.tip == 0
    await harness.settle()
    assert harness.world.view(task).on_chain is not None


@pytest.mark.parametrize(
    ("message", "min_tip"),
    [
        ("transaction underpriced: gas tip cap 0, minimum needed 1000000000", 10**9),
        ("transaction underpriced: tip needed 3000000000, tip permitted 0", 3 * 10**9),
        ("transaction underpriced", 1),
    ],
)
async def test_mempool_minimum_tip_is_adopted(harness: Harness, message: str, min_tip: int) -> None:
    harness.node.tamper = suggests_no_tip
    harness.chain.min_tip, harness.chain.min_tip_message = min_tip, message
    task = harness.world.submit_one(reward_wei=REWARD)
    await harness.world.rounds()
    (sent,) = harness.chain.pool.values()
    assert sent.tip == min_tip
    await harness.settle()
    assert harness.world.view(task).on_chain is not None
    assert harness.chain.nonce(address_of("root")) == 1


# ── logs ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def on_chain(node: FlakyRpc, **limits: int) -> PayerOnChain:
    return PayerOnChain(node, CONTRACT, address_of("root"), Finality(OutboxRules()), **limits)


def capped(blocks: int, error: RpcError, ranges: list[int]) -> Tamper:
    """Return a tamper callback that rejects log queries over more than ``blocks`` blocks."""

    def rewrite(method: str, params: Sequence[Any], result: Any) -> Any:
        if method != "eth_getLogs":
            return result
        span = int(params[0]["toBlock"], 16) - int(params[0]["fromBlock"], 16) + 1
        ranges.append(span)
        return error if span > blocks else result

    return rewrite


@pytest.fixture(scope="module")
def long_chain() -> FakeChain:
    """A chain with a log in every third block."""
    chain = FakeChain(random.Random(1))
    for number in range(1, 500):
        block = chain.mine()
        if number % 3 == 0:
            block.logs.append({"blockNumber": hex(number), "topics": []})
    return chain


@pytest.mark.parametrize("limit", [1, 10, 399])
@pytest.mark.parametrize(
    "error",
    [
        RpcError(-32602, "range 5000 exceeds limit of 1000"),
        RpcError(-32005, "query returned more than 10000 results"),
        RpcError(-32600, "You can make eth_getLogs requests with up to a 10 block range."),
        RpcError(-32000, "exceed maximum block range: 5000"),
    ],
    ids=lambda error: str(error.code),
)
async def test_all_logs_are_read_under_any_range_limit(long_chain: FakeChain, error: RpcError, limit: int) -> None:
    node = FlakyRpc(long_chain)
    node.tamper = capped(limit, error, [])
    logs = await on_chain(node).logs(10, 480)
    assert [int(log["blockNumber"], 16) for log in logs] == list(range(12, 481, 3))


async def test_log_range_grows_back_after_rejection(long_chain: FakeChain) -> None:
    node = FlakyRpc(long_chain)
    node.tamper = capped(10, RpcError(-32602, "range exceeds limit of 10"), [])
    reader = on_chain(node, max_blocks=160)
    await reader.logs(1, 20)
    assert reader.window_blocks == 10
    node.tamper = None  # the provider's cap was lifted
    await reader.logs(1, 5_000)
    assert reader.window_blocks == 160


async def test_rate_limit_does_not_shrink_log_range(long_chain: FakeChain) -> None:
    node, ranges = FlakyRpc(long_chain), list[int]()
    node.tamper = capped(0, RATE_LIMITED, ranges)
    with pytest.raises(RpcError):
        await on_chain(node).logs(0, 999)
    assert ranges == [1_000]


async def test_decoding_events_does_not_block_event_loop(
    long_chain: FakeChain, monkeypatch: pytest.MonkeyPatch
) -> None:
    threads = set()
    log = {"blockNumber": "0x3", "topics": []}
    monkeypatch.setattr("rendezvous.chain.escrow.decode_event", lambda _: threads.add(threading.current_thread()))
    node = FlakyRpc(long_chain)
    node.tamper = lambda method, _params, result: [log] if method == "eth_getLogs" else result
    await on_chain(node).events(1, 499)
    assert threads
    assert threading.current_thread() not in threads
