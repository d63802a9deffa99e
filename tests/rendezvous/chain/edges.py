"""Helpers for the outbox's edge-case tests."""

from __future__ import annotations

from sqlalchemy import text

from harness.chain.failures import SEND
from harness.chain.pay_world import PayWorld
from harness.services.hardhat import Chain


async def restart_root(world: PayWorld) -> None:
    """Restart the root on the same ledger."""
    world.close()
    world.open()
    await world.claim_key()


async def nonce(chain: Chain) -> int:
    return int(await chain.rpc.call("eth_getTransactionCount", chain.signer.address, "latest"), 16)


async def send_foreign(chain: Chain, data: bytes = b"", to: str | None = None, at: int | None = None) -> str:
    """Send a transaction with the root's key, bypassing the ledger."""
    signed = chain.signer.sign_transaction(
        {
            "type": 2,
            "chainId": 31337,
            "nonce": await nonce(chain) if at is None else at,
            "to": to or chain.signer.address,
            "data": "0x" + data.hex(),
            "value": 0,
            "gas": 500_000,
            "maxFeePerGas": 200 * 10**9,
            "maxPriorityFeePerGas": 50 * 10**9,
        }
    )
    await chain.rpc.call(SEND, "0x" + signed.raw.hex())
    return signed.hash


def transaction_states(world: PayWorld) -> list[str]:
    """Return the transaction states in nonce order."""
    with world.reading.connect() as connection:
        return list(connection.execute(text("SELECT state FROM transactions ORDER BY nonce")).scalars())
