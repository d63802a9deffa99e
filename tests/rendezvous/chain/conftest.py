"""Fixtures that share one Hardhat node. Each test gets its own key and contract."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import pytest_asyncio

from harness.chain.failures import FlakyRpc
from harness.chain.pay_world import PayWorld
from harness.services.hardhat import Chain, Hardhat, fresh_chain, running_hardhat
from rendezvous.chain.rpc import open_rpc


@pytest.fixture(scope="session")
def hardhat(needs_hardhat: None) -> Iterator[Hardhat]:
    with running_hardhat() as node:
        yield node


@pytest_asyncio.fixture
async def chain(hardhat: Hardhat) -> AsyncIterator[Chain]:
    """Deploy a contract with a new key, and restore automining afterwards."""
    async with open_rpc(hardhat.url) as rpc:
        yield await fresh_chain(rpc)
        await rpc.call("evm_setAutomine", True)


@pytest_asyncio.fixture
async def world(chain: Chain, tmp_path: Path) -> AsyncIterator[PayWorld]:
    chain_id = int(await chain.rpc.call("eth_chainId"), 16)
    pay_world = PayWorld(tmp_path / "ledger.sqlite", chain.rpc, chain.signer, chain.contract, chain_id=chain_id)
    yield pay_world
    pay_world.close()


@pytest.fixture
def flaky_rpc(world: PayWorld) -> FlakyRpc:
    """Route the world's RPC calls through a failure injector."""
    proxy = FlakyRpc(world.rpc)
    world.rpc = proxy
    return proxy
