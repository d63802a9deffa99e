"""``swarm-root wallet``, ``deposit``, ``withdraw``: the key that pays, and what the contract holds for it.

None of these signs: there is one signer of a key, the running root. A deposit or withdrawal is written to the ledger
as an intent, and the root sends it within its next sweep.
"""

from __future__ import annotations

import uuid
from pathlib import Path
from typing import TYPE_CHECKING

import click

from rendezvous.commands.base import (
    apply,
    find,
    keystore_of,
    open_node,
    options,
    payer_of,
    paying,
    read_money,
    show_facts,
)
from rendezvous.commands.help import Command, Group
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.eth.amounts import parse_wei, show_wei

if TYPE_CHECKING:
    from swarm.model import Wei


@click.group(cls=Group)
def wallet() -> None:
    """Make, import and show the key that pays. It is an encrypted file in the data directory."""


@wallet.command(name="new", examples=[("asks for a passphrase; send ether to what it prints", "swarm-root wallet new")])
@options("data", "chain_key", "passphrase_file")
def new_wallet(settings: RootSettings) -> None:
    """Make a new key, encrypted by a passphrase, and print its address."""
    _make(settings, key=None)


@wallet.command(
    name="import",
    examples=[("a key of 64 hex digits in a file", "swarm-root wallet import --key-file payer.key")],
)
@click.option("--key-file", type=click.Path(path_type=Path), help="a file of its 64 hex digits; else it is asked for")
@options("data", "chain_key", "passphrase_file")
def import_wallet(settings: RootSettings, key_file: Path | None) -> None:
    """Encrypt a key that exists already by a passphrase, and print its address.

    A keystore of another program needs no import: name it with --chain-key.
    """
    from rendezvous.chain.keystore import parse_key, read_secret

    text = read_secret(key_file) if key_file else click.prompt("private key (hex)", hide_input=True, err=True)
    _make(settings, key=parse_key(text))


def _make(settings: RootSettings, *, key: bytes | None) -> None:
    from rendezvous.chain.keystore import make_keystore, read_passphrase

    path = keystore_of(settings)
    if path.exists():
        make_keystore(path, "")  # refuses, before anybody thinks up a passphrase
    click.echo(make_keystore(path, read_passphrase(settings.passphrase_file, confirm=True), key=key))
    click.echo(f"its key is in {path}, encrypted; keep a copy of that and of the passphrase", err=True)


@wallet.command(
    name="show",
    examples=[
        ("the address", "swarm-root wallet show"),
        ("… and what it has", "swarm-root wallet show --rpc http://127.0.0.1:8545"),
    ],
)
@options("data", "chain_key", "rpc", "contract", "ledger")
def show_wallet(settings: RootSettings) -> None:
    """Print the address that pays; with --rpc what it has, with --contract what the contract holds for it.

    The amounts are those of the newest block.
    """
    address = payer_of(settings)
    shown = {"address": address, "keystore": str(keystore_of(settings))}
    if settings.rpc is not None:
        contract = settings.contract or settings.with_contract(find(settings).contract()).contract
        with open_node(settings) as node:
            shown |= {"chain": str(node.number("eth_chainId")), "on chain": show_wei(node.ether(address))}
            if contract is not None:
                shown |= {"in the contract": show_wei(node.credit(contract, address))}
    show_facts(shown)


@wallet.command(
    examples=[("once the other program has ended", "swarm-root wallet resume --rpc http://127.0.0.1:8545")],
)
@options("data", "chain_key", "rpc", "contract", "ledger")
def resume(settings: RootSettings) -> None:
    """Let the root sign again after it stopped because another program had used its key.

    Make sure first that no other does: two roots with one key disturb each other for ever.
    """
    from rendezvous.money.ops import ResumeSender

    with paying(settings) as (node, _contract, address):
        nonce = node.number("eth_getTransactionCount", address, "latest")
    sender = read_money(settings, lambda money: money.sender(address))
    if sender is None or sender.stopped is None:
        raise ConfigurationError(f"the root with the key of {address} didn't stop", hint="nothing was changed")
    apply(settings, ResumeSender(address=address, next_nonce=nonce))
    click.echo(f"the root signs again, from nonce {max(nonce, sender.next_nonce)} on")


@wallet.command(examples=[("once the fault that the log names is fixed", "swarm-root wallet retry")])
@options("data", "chain_key", "ledger")
def retry(settings: RootSettings) -> None:
    """Try again what failed too often and was parked. The running root sends it."""
    from rendezvous.money.ops import RetryParked

    retried = apply(settings, RetryParked(address=payer_of(settings)))
    click.echo(f"asked for: {retried} parked intents are tried again")


@click.command(
    cls=Command,
    examples=[("half an ether for rewards to come", "swarm-root deposit 0.5eth --rpc http://127.0.0.1:8545")],
)
@click.argument("amount")
@options("data", "chain_key", "rpc", "contract", "ledger")
def deposit(settings: RootSettings, amount: str) -> None:
    """Raise what the contract holds for rewards.

    By AMOUNT, such as 0.5eth. The running root sends it.

    Without deposits each funding brings its own ether along; a deposit makes it no dearer.
    """
    from rendezvous.money.ops import AddIntent, IntentKind

    amount_wei = _positive(amount)
    with paying(settings) as (node, contract, address):
        ether_wei, target_wei = node.ether(address), node.credit(contract, address) + amount_wei
    if amount_wei > ether_wei:
        raise ConfigurationError(f"{address} has {show_wei(ether_wei)}, less than {amount}", hint="send it ether first")
    op = AddIntent(kind=IntentKind.DEPOSIT, key=uuid.uuid4().hex, sender=address, amount_wei=target_wei)
    apply(settings, op)
    click.echo(f"asked for: the running root brings the contract's balance to {show_wei(target_wei)}")


@click.command(
    cls=Command,
    examples=[
        (
            "to an address of yours",
            "swarm-root withdraw 1eth --to 0x71C7656EC7ab88b098defB751B7401B5f6d8976F --rpc http://127.0.0.1:8545",
        )
    ],
)
@click.argument("amount")
@click.option("--to", required=True, metavar="ADDRESS", help="who gets it")
@options("data", "chain_key", "rpc", "contract", "ledger")
def withdraw(settings: RootSettings, amount: str, to: str) -> None:
    """Pay AMOUNT of what the contract holds free to an address. The running root sends it.

    Rewards of tasks under way aren't free.
    """
    from rendezvous.money.ops import AddIntent, IntentKind
    from swarm.protocol.signing import is_address

    amount_wei = _positive(amount)
    if not is_address(to):
        raise ConfigurationError("--to isn't an Ethereum address with its EIP-55 checksum", hint="copy it again, whole")
    with paying(settings) as (node, contract, address):
        free_wei = node.credit(contract, address)
    if amount_wei > free_wei:
        raise ConfigurationError(
            f"the contract holds {show_wei(free_wei)} free for {address}, less than {amount}",
            hint="swarm-root wallet show tells how much there is; nothing was asked for",
        )
    op = AddIntent(kind=IntentKind.WITHDRAW, key=uuid.uuid4().hex, sender=address, amount_wei=amount_wei, payee=to)
    apply(settings, op)
    click.echo(f"asked for: the running root pays {show_wei(amount_wei)} to {to}")


def _positive(amount: str) -> Wei:
    amount_wei = parse_wei(amount)
    if amount_wei <= 0:
        raise ConfigurationError(f"{amount} is nothing")
    return amount_wei
