"""The ``wallet``, ``deposit`` and ``withdraw`` commands.

They sign nothing, because the running root must be the payer key's only signer. A deposit or withdrawal is recorded in
the ledger as an intent, which the root sends in its next sweep.
"""

from __future__ import annotations

import uuid
from pathlib import Path

import click

from rendezvous.commands.base import (
    apply,
    find_data_directory,
    keystore_of,
    open_node,
    open_payer,
    options,
    payer_of,
    print_fields,
    print_text,
    read_ledger,
    read_money,
)
from rendezvous.commands.help import Group
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError, SwarmError
from swarm.eth.amounts import parse_wei, show_wei
from swarm.model import Address, Wei
from swarm.system.process.command_line import Command


@click.group(cls=Group)
def wallet() -> None:
    """Manage the key that pays workers.

    The payer key is stored in an encrypted keystore in the data directory.
    """


@wallet.command(name="new", examples=[("create a key, then send ether to its address", "swarm-root wallet new")])
@options("data", "chain_key", "passphrase_file")
def new_wallet(settings: RootSettings) -> None:
    """Create a passphrase-protected key and print its address.

    The data directory is created if necessary.
    """
    _create_keystore(settings, key=None)


@wallet.command(
    name="import",
    examples=[("import a key from a file", "swarm-root wallet import --key-file payer.key")],
)
@click.option(
    "--key-file",
    type=click.Path(path_type=Path),
    help="File that contains the key as 64 hex digits. If omitted, you are prompted.",
)
@options("data", "chain_key", "passphrase_file")
def import_wallet(settings: RootSettings, key_file: Path | None) -> None:
    """Import a private key and print its address.

    The key is encrypted with a passphrase. To use another program's keystore, pass --chain-key instead of importing it.
    """
    from rendezvous.chain.keystore import parse_key, read_secret

    text = read_secret(key_file) if key_file else click.prompt("private key (hex)", hide_input=True, err=True)
    _create_keystore(settings, key=parse_key(text))


def _create_keystore(settings: RootSettings, *, key: bytes | None) -> None:
    from rendezvous.chain.keystore import make_keystore, read_passphrase
    from rendezvous.directory import SWARM_KEY, open_directory

    if settings.chain_key is None and not (settings.data / SWARM_KEY).exists():
        with open_directory(settings.data, name=settings.name):
            print_text(f"created the data directory {settings.data}", err=True)
    path = keystore_of(settings)
    if path.exists():
        make_keystore(path, "")  # raises before the user is prompted for a passphrase
    click.echo(make_keystore(path, read_passphrase(settings.passphrase_file, confirm=True), key=key))
    print_text(f"saved the encrypted key in {path}; back up this file and the passphrase", err=True)
    print_text("next, send ether to this address, and run: swarm-root contract deploy --rpc URL", err=True)


@wallet.command(
    name="show",
    examples=[
        ("show the address", "swarm-root wallet show"),
        ("also show the balances", "swarm-root wallet show --rpc http://127.0.0.1:8545"),
    ],
)
@options("data", "chain_key", "rpc", "contract", "ledger")
def show_wallet(settings: RootSettings) -> None:
    """Show the payer's address and balances.

    With --rpc, also shows its ether and its available balance in the contract, as of the latest block. The amount that
    is reserved for tasks and channels comes from the ledger, which counts only final blocks.
    """
    address = payer_of(settings)
    fields = {"address": address, "keystore": str(keystore_of(settings))}
    if settings.rpc is not None:
        contract = settings.contract or settings.with_contract(find_data_directory(settings).contract()).contract
        with open_node(settings) as node:
            fields |= {"chain": str(node.number("eth_chainId")), "on chain": show_wei(node.ether(address))}
            if contract is not None:
                fields["available"] = f"{show_wei(node.credit(contract, address))} in the contract"
                fields["reserved"] = _describe_reserved(settings, address)
    print_fields(fields)


def _describe_reserved(settings: RootSettings, payer: Address) -> str:
    from rendezvous.ledger.money.totals import read_totals

    try:
        reserved_wei = read_ledger(settings, lambda reader: read_totals(reader, payer)).reserved_wei
    except SwarmError as exc:  # the other balances need no ledger
        return f"unknown: {exc}"
    return f"{show_wei(reserved_wei)} in the contract, for tasks and channels"


@wallet.command(
    examples=[("after stopping the other program", "swarm-root wallet resume --rpc http://127.0.0.1:8545")],
)
@options("data", "chain_key", "rpc", "contract", "ledger")
def resume(settings: RootSettings) -> None:
    """Resume payments after a nonce conflict.

    The root stops signing if another program uses its key. Stop that program first, or the conflict will recur.

    The ledger may instead have lost its own transactions, so this command is refused until the recovery has accounted
    for them. See swarm-root recovery.
    """
    from rendezvous.ledger.money.ops import ResumeSender
    from rendezvous.ledger.money.recovery.report import KEY_SHARED, has_unexamined_stop
    from rendezvous.ledger.rollback import CheckNonce

    with open_payer(settings) as (node, _contract, address):
        nonce = node.number("eth_getTransactionCount", address, "latest")
    sender = read_money(settings, lambda money: money.sender(address))
    if sender is not None and sender.stopped is None and read_money(settings, lambda money: money.recovery_state()):
        print_text("signing has already resumed; see swarm-root recovery")
        return
    if sender is None or sender.stopped is None:
        raise ConfigurationError(f"payments from {address} are not stopped", hint="nothing was changed")
    apply(settings, CheckNonce(payer=address, nonce=nonce, has_conflict=has_unexamined_stop(sender)))
    sender = read_money(settings, lambda money: money.sender(address))
    if sender is None or sender.stopped != KEY_SHARED:
        raise ConfigurationError(
            "a recovery must first account for the transactions that the ledger does not know",
            hint="run swarm-root recovery for the next step; signing is still stopped",
        )
    apply(settings, ResumeSender(address=address, next_nonce=nonce))
    print_text(f"the root will resume signing from nonce {max(nonce, sender.next_nonce)}")


@wallet.command(examples=[("after fixing the error shown in the log", "swarm-root wallet retry")])
@options("data", "chain_key", "ledger")
def retry(settings: RootSettings) -> None:
    """Retry payments that were parked after repeated failures.

    The running root sends the transactions.
    """
    from rendezvous.ledger.money.ops import RetryParked

    retried = apply(settings, RetryParked(address=payer_of(settings)))
    print_text(f"queued: {retried} parked intents will be retried")


@click.command(
    cls=Command,
    examples=[("deposit 0.5 ETH for future rewards", "swarm-root deposit 0.5eth --rpc http://127.0.0.1:8545")],
)
@click.argument("amount")
@options("data", "chain_key", "rpc", "contract", "ledger")
def deposit(settings: RootSettings, amount: str) -> None:
    """Deposit ether into the contract for rewards.

    AMOUNT is a value such as 0.5eth. The running root sends the transaction.

    Deposits are optional. Without one, each funding transaction carries its own ether. Funding from a deposit costs no
    more.
    """
    from rendezvous.ledger.money.ops import AddIntent, IntentKind

    amount_wei = _parse_positive_wei(amount)
    with open_payer(settings) as (node, contract, address):
        ether_wei, target_wei = node.ether(address), node.credit(contract, address) + amount_wei
    if amount_wei > ether_wei:
        raise ConfigurationError(f"{address} has {show_wei(ether_wei)}, less than {amount}", hint="send it ether first")
    op = AddIntent(kind=IntentKind.DEPOSIT, key=uuid.uuid4().hex, sender=address, amount_wei=target_wei)
    apply(settings, op)
    print_text(f"queued: the root will raise the contract's balance to {show_wei(target_wei)}")


@click.command(
    cls=Command,
    examples=[
        (
            "withdraw 1 ETH",
            "swarm-root withdraw 1eth --to 0x71C7656EC7ab88b098defB751B7401B5f6d8976F --rpc http://127.0.0.1:8545",
        )
    ],
)
@click.argument("amount")
@click.option("--to", required=True, metavar="ADDRESS", help="Ethereum address of the recipient.")
@options("data", "chain_key", "rpc", "contract", "ledger")
def withdraw(settings: RootSettings, amount: str, to: str) -> None:
    """Withdraw unreserved ether from the contract.

    Rewards for unfinished tasks are reserved and cannot be withdrawn. The running root sends the transaction.
    """
    from rendezvous.ledger.money.ops import AddIntent, IntentKind
    from swarm.eth.abi import is_address

    amount_wei = _parse_positive_wei(amount)
    if not is_address(to):
        raise ConfigurationError(
            "--to must be an Ethereum address with an EIP-55 checksum", hint="copy the full address"
        )
    with open_payer(settings) as (node, contract, address):
        free_wei = node.credit(contract, address)
    if amount_wei > free_wei:
        raise ConfigurationError(
            f"the contract has {show_wei(free_wei)} available for {address}, less than {amount}",
            hint="check the balance with swarm-root wallet show; nothing was queued",
        )
    op = AddIntent(kind=IntentKind.WITHDRAW, key=uuid.uuid4().hex, sender=address, amount_wei=amount_wei, payee=to)
    apply(settings, op)
    print_text(f"queued: the root will pay {show_wei(amount_wei)} to {to}")


def _parse_positive_wei(amount: str) -> Wei:
    amount_wei = parse_wei(amount)
    if amount_wei <= 0:
        raise ConfigurationError(f"the amount must be greater than 0, not {amount}")
    return amount_wei
