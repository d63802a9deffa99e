"""A node that answers with errors: nothing is sent, replaced, blamed or given up because of them."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.finality import Finality
from rendezvous.chain.view import ChainAlertCode, OutboxRules
from rendezvous.money.ops import IntentState
from swarm.errors import RpcError
from tests.rendezvous.chain.edges import transaction_states
from tests.rendezvous.chain.failures import FlakyRpc
from tests.rendezvous.chain.fake_chain import CHAIN_ID, CONTRACT, FakeChain, address_of, signer_of
from tests.rendezvous.chain.pay_world import REWARD, PayWorld
from tests.rendezvous.ledger_harness import new_task

INDEXING = RpcError(-32000, "transaction indexing is in progress")
CROWDED = RpcError(429, "Your app has exceeded its compute units per second capacity.")
RULES = OutboxRules(finality_blocks=1, watch_blocks=2, stuck_blocks=3, linger_s=0.0, foreign_nonce_grace_s=0.0)

Tamper = Callable[[str, Sequence[Any], Any], Any]


class Scene:
    """A root, a chain in memory, and a node between them that may refuse."""

    def __init__(self, directory: Path) -> None:
        self.chain = FakeChain(random.Random(1))
        self.chain.give(address_of("root"), 10**21)
        self.node = FlakyRpc(self.chain)
        self.world = PayWorld(
            directory / "l.sqlite", self.node, signer_of("root"), CONTRACT, chain_id=CHAIN_ID, rules=RULES
        )

    def refuse(self, *methods: str, with_: RpcError) -> None:
        """Answer these methods with an error from now on."""
        self.node.tamper = lambda method, _params, answer: with_ if method in methods else answer

    async def settle(self) -> None:
        """Rounds and blocks by turns, until everything is final."""
        for _ in range(4):
            await self.world.rounds()
            self.chain.mine()
        await self.world.rounds()


@pytest.fixture
def scene(tmp_path: Path) -> Iterator[Scene]:
    made = Scene(tmp_path)
    yield made
    made.world.close()


async def test_a_node_that_indexes_stops_no_sender(scene: Scene) -> None:
    task = scene.world.submit_one(reward_wei=REWARD)
    await scene.world.rounds()
    scene.refuse("eth_getTransactionReceipt", "eth_getTransactionByHash", with_=INDEXING)
    for _ in range(5):  # it is mined, and the node shows that its nonce was used
        scene.chain.mine()
        await scene.world.rounds()
    assert transaction_states(scene.world) == ["sent"]
    assert len(scene.node.sent) == 1
    assert scene.world.condition_codes == {ChainAlertCode.CHAIN_REFUSES}
    assert "indexing is in progress" in scene.world.conditions[0].message
    scene.node.tamper = None
    await scene.settle()
    assert scene.world.view(task).on_chain is not None
    assert scene.world.condition_codes == set()


async def test_a_transaction_that_nobody_tells_of_is_neither_sent_again_nor_made_dearer(scene: Scene) -> None:
    scene.world.submit_one(reward_wei=REWARD)
    await scene.world.rounds()
    scene.refuse("eth_getTransactionReceipt", "eth_getTransactionByHash", with_=CROWDED)
    for _ in range(6):
        scene.chain.mine(skip=frozenset(scene.chain.pool))
        await scene.world.rounds()
    assert len(scene.node.sent) == 1


@pytest.mark.parametrize(
    "method", ["eth_getBalance", "eth_call", "eth_estimateGas", "eth_maxPriorityFeePerGas", "eth_getBlockByNumber"]
)
async def test_no_intent_is_blamed_for_a_node_that_is_asked_too_much(scene: Scene, method: str) -> None:
    await scene.world.claim_key()
    task = scene.world.submit_one(reward_wei=REWARD)
    scene.refuse(method, with_=CROWDED)
    for _ in range(5):
        with pytest.raises(RpcError, match="compute units"):
            await scene.world.rounds()
    assert scene.node.sent == []
    (intent,) = scene.world.intents()
    assert (intent.state, intent.tries, intent.delays) == (IntentState.QUEUED, 0, 0)
    scene.node.tamper = None
    await scene.settle()
    assert scene.world.view(task).on_chain is not None


async def test_a_batch_that_failed_is_judged_once_the_node_tells_again(scene: Scene) -> None:
    good, bad = scene.world.submit(new_task(reward_wei=REWARD), new_task(reward_wei=REWARD))
    await scene.settle()
    for _ in (good, bad):
        scene.world.run_task()
    scene.refuse("eth_call", with_=CROWDED)
    with pytest.raises(RpcError):
        await scene.world.rounds()
    scene.node.tamper = None
    await scene.settle()
    assert all(scene.world.view(task).paid is not None for task in (good, bad))


# ── tips ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def suggests_no_tip(method: str, _params: Sequence[Any], answer: Any) -> Any:
    return "0x0" if method == "eth_maxPriorityFeePerGas" else answer


async def test_where_the_node_suggests_no_tip_none_is_paid(scene: Scene) -> None:
    scene.node.tamper = suggests_no_tip
    task = scene.world.submit_one(reward_wei=REWARD)
    await scene.world.rounds()
    (sent,) = scene.chain.pool.values()
    assert sent.tip == 0
    await scene.settle()
    assert scene.world.view(task).on_chain is not None


@pytest.mark.parametrize(
    ("words", "least"),
    [
        ("transaction underpriced: gas tip cap 0, minimum needed 1000000000", 10**9),
        ("transaction underpriced: tip needed 3000000000, tip permitted 0", 3 * 10**9),
        ("transaction underpriced", 1),
    ],
)
async def test_a_pool_that_asks_for_a_tip_gets_it(scene: Scene, words: str, least: int) -> None:
    scene.node.tamper = suggests_no_tip
    scene.chain.min_tip, scene.chain.min_tip_message = least, words
    task = scene.world.submit_one(reward_wei=REWARD)
    await scene.world.rounds()
    (sent,) = scene.chain.pool.values()
    assert sent.tip == least
    await scene.settle()
    assert scene.world.view(task).on_chain is not None
    assert scene.chain.nonce(address_of("root")) == 1


# ── logs ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def on_chain(node: FlakyRpc, **limits: int) -> PayerOnChain:
    return PayerOnChain(node, CONTRACT, address_of("root"), Finality(OutboxRules()), **limits)


def capped(blocks: int, refusal: RpcError, asked: list[int]) -> Tamper:
    """A node that looks through so many blocks at once."""

    def changed(method: str, params: Sequence[Any], answer: Any) -> Any:
        if method != "eth_getLogs":
            return answer
        wanted = int(params[0]["toBlock"], 16) - int(params[0]["fromBlock"], 16) + 1
        asked.append(wanted)
        return refusal if wanted > blocks else answer

    return changed


@pytest.fixture(scope="module")
def long_chain() -> FakeChain:
    """A chain with a log in every third block."""
    chain = FakeChain(random.Random(1))
    for number in range(1, 500):
        block = chain.mine()
        if number % 3 == 0:
            block.logs.append({"blockNumber": hex(number), "topics": []})
    return chain


@pytest.mark.parametrize("most", [1, 10, 399])
@pytest.mark.parametrize(
    "refusal",
    [
        RpcError(-32602, "range 5000 exceeds limit of 1000"),
        RpcError(-32005, "query returned more than 10000 results"),
        RpcError(-32600, "You can make eth_getLogs requests with up to a 10 block range."),
        RpcError(-32000, "exceed maximum block range: 5000"),
    ],
    ids=lambda refusal: str(refusal.code),
)
async def test_logs_are_read_whole_whatever_the_node_caps(long_chain: FakeChain, refusal: RpcError, most: int) -> None:
    node = FlakyRpc(long_chain)
    node.tamper = capped(most, refusal, [])
    logs = await on_chain(node).logs(10, 480)
    assert [int(log["blockNumber"], 16) for log in logs] == list(range(12, 481, 3))


async def test_after_a_refusal_the_range_grows_again(long_chain: FakeChain) -> None:
    node = FlakyRpc(long_chain)
    node.tamper = capped(10, RpcError(-32602, "range exceeds limit of 10"), [])
    reader = on_chain(node, most_blocks=160)
    await reader.logs(1, 20)
    assert reader.window_blocks == 10
    node.tamper = None  # the provider's cap was lifted
    await reader.logs(1, 5_000)
    assert reader.window_blocks == 160


async def test_a_crowded_node_is_not_asked_for_less_again_and_again(long_chain: FakeChain) -> None:
    node, asked = FlakyRpc(long_chain), list[int]()
    node.tamper = capped(0, CROWDED, asked)
    with pytest.raises(RpcError):
        await on_chain(node).logs(0, 999)
    assert asked == [1_000]


async def test_others_have_their_turn_while_a_long_chain_is_decoded(long_chain: FakeChain) -> None:
    turn = asyncio.Event()
    asyncio.get_running_loop().call_soon(turn.set)
    await on_chain(FlakyRpc(long_chain)).events(1, 499)
    assert turn.is_set()
