"""The search for blocks in which a payer has no events, for nodes that serve logs only a few blocks at a time.

Each event needs a transaction of the payer, or else it raises the payer's escrow balance or a channel's settled amount.
Without such a transaction, neither of those can fall again. So there is no event between two blocks that agree on the
nonce, the balance and the channels. This does not hold for an account with code (EIP-7702), which others can call.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple

from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.rpc import check_results
from swarm.eth.vouchers import Channel
from swarm.model import Address, Wei

#: The calls for one block's state, apart from those for its channels.
_STATE_CALLS: Final = 3
#: A step's logs take this many times the calls of one state, so searching adds little to a busy payer's calls.
_STATES_PER_STEP: Final = 8


class PayerState(NamedTuple):
    """What a payer's events change."""

    nonce: str
    code: str
    balance_wei: Wei
    channels: dict[Address, Channel]


def count_step_windows(payees: Sequence[Address]) -> int:
    """Return the number of log queries that are worth a search."""
    return _STATES_PER_STEP * (_STATE_CALLS + len(payees))


async def find_idle_end(
    read_state: Callable[[int], Awaitable[PayerState]], start: int, last: int, *, step_blocks: int
) -> int:
    """Return a block from ``start`` to ``last``, such that the blocks after ``start`` and up to it have no events.

    The result is at most ``step_blocks`` before the next event, or before ``last``.
    """
    if last - start <= step_blocks:
        return start
    state = await read_state(start)
    if state.code != "0x":
        return start
    idle_end = start
    probe = start + step_blocks  # a busy payer's search ends here
    while last - idle_end > step_blocks:
        if await read_state(probe) == state:
            idle_end = probe
        else:
            last = probe
        probe = (idle_end + last) // 2
    return idle_end


async def fetch_state(chain: PayerOnChain, payees: Sequence[Address], block: int) -> PayerState:
    account = [chain.payer, hex(block)]
    nonce, code = check_results(await chain.rpc.batch([("eth_getTransactionCount", account), ("eth_getCode", account)]))
    return PayerState(nonce, code, await chain.balance_wei(block), await chain.channels(payees, block))
