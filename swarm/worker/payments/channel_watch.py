"""A payment channel watcher that redeems the latest voucher when the payer starts to withdraw.

This makes vouchers safe without trusting the root. A voucher stays redeemable for the contract's exit delay, so a
worker that checks more often cannot lose it. The watcher needs an Ethereum node and some ether for gas.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import attrs
import structlog
import trio

from swarm.errors import ConfigurationError, RpcError, RpcUnreachable
from swarm.eth.calldata import redeem_data
from swarm.eth.chain_reader import display_node_url, open_chain_reader
from swarm.eth.vouchers import Channel
from swarm.protocol.signing import address_of
from swarm.worker.payments.voucher_checks import Account, VerifiedVoucher

log = structlog.get_logger()

#: The number of checks per exit delay, within the interval limits below.
CHECKS_PER_EXIT_DELAY: Final = 4
MIN_INTERVAL_S: Final = 15.0
MAX_INTERVAL_S: Final = 6 * 3600.0
#: The delay after a failed check.
RETRY_S: Final = 60.0


@attrs.frozen(kw_only=True)
class ChannelStatus:
    """The result of checking a channel.

    Args:
        exit_delay_s: the contract's exit delay.
        redeemed: the transaction hash, if the check redeemed a voucher.
    """

    channel: Channel
    exit_delay_s: int
    redeemed: str | None = None

    def covers(self, last: VerifiedVoucher | None) -> bool:
        """Check that the voucher is paid, or that the rest is locked and the payer is not withdrawing it."""
        if last is None or last.cumulative_wei <= self.channel.settled_wei:
            return True
        return last.cumulative_wei <= self.channel.held_wei and not self.channel.exit_at


def check_channel(url: str, account: Account, last: VerifiedVoucher | None, key: bytes) -> ChannelStatus:
    """Read a channel, and redeem its latest voucher if the payer is withdrawing. Call this from a thread.

    Args:
        url: the node's JSON-RPC URL.
        account: identifies the channel.
        last: the latest accepted voucher.
        key: the worker's 32-byte private key, which pays for gas.

    Raises:
        RpcUnreachable: the node did not respond.
        RpcError: the node returned an error.
        ConfigurationError: the chain is wrong, the contract is missing, or the gas is unaffordable or exceeds the
            payout.
    """
    contract = account.escrow.address
    with open_chain_reader(url) as node:
        node.check_chain(account.escrow.chain_id)
        channel = node.channel(contract, account.payer, account.payee)
        status = ChannelStatus(channel=channel, exit_delay_s=node.exit_delay_s(contract))
        due_wei = 0 if last is None else channel.due_wei(last.cumulative_wei)
        if not channel.exit_at or last is None or not due_wei:
            return status
        data = redeem_data(last.voucher, last.signature)
        sender = address_of(key)
        plan = node.prepare(contract, data, sender=sender, due_wei=due_wei)
        if plan.cost_wei >= due_wei:  # a node that inflates fees must not drain the worker's ether
            raise ConfigurationError(
                f"the payer is withdrawing its collateral and owes this worker {due_wei} wei, but "
                f"{node.display_url} quotes {plan.cost_wei} wei for gas",
                hint="if that seems too high, try another node: swarm-worker redeem --rpc URL",
            )
        if plan.balance_wei < plan.cost_wei:
            raise ConfigurationError(
                f"the payer is withdrawing its collateral and owes this worker {due_wei} wei, but "
                f"{sender} has too little ether for gas",
                hint=f"send ether to {sender}, or run: swarm-worker redeem --key-file FILE",
            )
        tx_hash = node.send(plan, chain_id=account.escrow.chain_id, contract=contract, data=data, key=key)
        return attrs.evolve(status, redeemed=tx_hash, channel=node.channel(contract, account.payer, account.payee))


def pause_s(seen: ChannelStatus) -> float:
    """Return the delay before the next check."""
    return min(max(MIN_INTERVAL_S, seen.exit_delay_s / CHECKS_PER_EXIT_DELAY), MAX_INTERVAL_S)


async def watch_channel(
    url: str,
    account: Account,
    last: Callable[[], VerifiedVoucher | None],
    *,
    key: bytes,
    trust: Callable[[bool], None],
) -> None:
    """Check a channel periodically until cancelled.

    Args:
        url: the node's JSON-RPC URL.
        account: identifies the channel.
        last: returns the latest accepted voucher.
        key: the worker's 32-byte private key.
        trust: called after each check, with True if the payer's collateral covers its vouchers.
    """
    logged_exit_at = 0
    while True:
        if last() is None:  # there is nothing to lose yet
            await trio.sleep(RETRY_S)
            continue
        try:
            # Safe to abandon: the calls have timeouts, and a voucher cannot be paid twice.
            status = await trio.to_thread.run_sync(
                check_channel,
                url,
                account,
                last(),
                key,
                abandon_on_cancel=True,  # type: ignore[call-arg]  # outdated trio stubs
            )
        except (RpcUnreachable, RpcError, ConfigurationError) as exc:
            log.warning("channel_unwatched", node=display_node_url(url), reason=str(exc), hint=exc.hint)
            await trio.sleep(RETRY_S)
            continue
        if status.channel.exit_at != logged_exit_at:
            logged_exit_at = status.channel.exit_at
            log.warning("channel_exit", payer=account.payer, exit_at=logged_exit_at or None)
        trust(status.covers(last()))
        if status.redeemed is not None:
            log.info("voucher_redeemed", transaction=status.redeemed, settled_wei=status.channel.settled_wei)
        await trio.sleep(pause_s(status))
