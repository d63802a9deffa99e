"""The transactions of ``swarm-worker withdraw``, and the confirmation step of the commands that spend gas."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Protocol

import click

from swarm.errors import ConfigurationError
from swarm.eth.amounts import show_wei
from swarm.eth.calldata import withdraw_data
from swarm.protocol.signing import address_of

if TYPE_CHECKING:
    from swarm.eth.chain_reader import ChainReader
    from swarm.model import Address, Wei
    from swarm.worker.payments.voucher_store import StoredAccount

#: The multiple of the maximum gas cost that a transfer leaves behind. A rollup also charges an L1 fee.
RESERVE_FACTOR: Final = 2


class Confirm(Protocol):
    """A confirmation step that raises if a transaction must not be sent."""

    def __call__(self, question: str, *, cost_wei: Wei, worth_wei: Wei) -> None:
        """Confirm a transaction, given its maximum gas cost and the amount that it transfers."""


def send_ether(node: ChainReader, to: Address, *, chain_id: int, key: bytes, confirm: Confirm) -> None:
    """Send a key's balance, less a reserve for gas."""
    sender = address_of(key)
    if to == sender:
        raise ConfigurationError(f"{to} is the worker's own address", hint="pass the address of your wallet")
    if not node.ether(sender):
        click.echo(f"nothing to withdraw: {sender} has no ether")
        return
    plan = node.prepare(to, b"", sender=sender, due_wei=0, value_wei=1)  # the amount does not affect the gas
    value_wei = plan.balance_wei - RESERVE_FACTOR * plan.cost_wei
    if value_wei <= 0:
        raise ConfigurationError(
            f"{sender} has only {show_wei(plan.balance_wei)}, and gas may cost {show_wei(plan.cost_wei)}",
            hint="wait for more earnings or cheaper gas; nothing was sent",
        )
    click.echo(f"{show_wei(value_wei)} will be sent to {to}; gas costs at most {show_wei(plan.cost_wei)}", err=True)
    confirm("Send it?", cost_wei=plan.cost_wei, worth_wei=value_wei)
    tx_hash = node.send(plan, chain_id=chain_id, contract=to, data=b"", key=key, value_wei=value_wei)
    click.echo(f"sent {show_wei(value_wei)} to {to}: {tx_hash}")


def collect_credits(
    node: ChainReader, to: Address, accounts: Sequence[StoredAccount], *, key: bytes, confirm: Confirm
) -> None:
    """Withdraw the credits that a key owns.

    Raises:
        ConfigurationError: A credit belongs to another address. The hint gives the transaction that withdraws it.
    """
    sender = address_of(key)
    holders = dict.fromkeys((account.escrow, account.payee) for account in accounts)
    held = {(escrow, payee): wei for escrow, payee in holders if (wei := node.credit(escrow.address, payee))}
    if not held:
        click.echo("nothing to withdraw: the contract holds no credit for this worker")
    for (escrow, payee), credit_wei in sorted(held.items(), key=lambda item: item[0][1] != sender):
        data = withdraw_data(to, credit_wei)
        if payee != sender:
            raise ConfigurationError(
                f"only the payout address {payee} can withdraw its credit of {show_wei(credit_wei)}",
                hint=f"pass its key with --key-file, or make it send a transaction to {escrow.address} with no ether "
                f"and the data 0x{data.hex()}",
            )
        plan = node.prepare(escrow.address, data, sender=sender, due_wei=credit_wei)
        cost = f"gas costs {sender} at most {show_wei(plan.cost_wei)}"
        if plan.balance_wei < plan.cost_wei:
            raise ConfigurationError(
                f"{cost}, but it has {show_wei(plan.balance_wei)}", hint="send it ether; nothing was sent"
            )
        click.echo(f"{show_wei(credit_wei)} will be sent to {to}; {cost}", err=True)
        confirm("Withdraw the credit?", cost_wei=plan.cost_wei, worth_wei=credit_wei)
        tx_hash = node.send(plan, chain_id=escrow.chain_id, contract=escrow.address, data=data, key=key)
        click.echo(f"sent {show_wei(credit_wei)} to {to}: {tx_hash}")
