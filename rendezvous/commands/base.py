"""What the commands of ``swarm-root`` have in common: options from their one declaration, the directory, the ledger.

A command beside a running root writes to the same ledger, one operation at a time. This module knows no command.
"""

from __future__ import annotations

import contextlib
import functools
import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.model import Refusal
from swarm.process.command_line import setting_option
from swarm.settings import ENVIRONMENT_PREFIX, declared, duration_s, load

if TYPE_CHECKING:
    from sqlalchemy.engine import Engine

    from rendezvous.directory import RootDirectory
    from rendezvous.ledger.models.ops import Op
    from rendezvous.money.reader import MoneyReader
    from swarm.eth.chain_reader import ChainReader
    from swarm.model import Address

T = TypeVar("T")

VARIABLES: Final = f"{ENVIRONMENT_PREFIX}ROOT_"


def options(*only: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Give a command the options of all settings, or of these, and call it with its ``settings``."""
    chosen = [one for one in declared(RootSettings, prefix=VARIABLES) if not only or one.field in only]

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(function)
        def run(*arguments: Any, **given: Any) -> Any:
            named = {one.field: given.pop(one.field) for one in chosen}
            return function(*arguments, settings=load(RootSettings, named, os.environ, prefix=VARIABLES), **given)

        command: Callable[..., Any] = run
        for one in reversed(chosen):
            command = setting_option(one)(command)
        return command

    return decorate


def duration_of(given: str, option: str) -> float:
    """A duration that was given with an option, seconds."""
    try:
        return duration_s(given)
    except ValueError as fault:
        raise ConfigurationError(f"{option}: {given!r} isn't {fault}") from None


def find(settings: RootSettings) -> RootDirectory:
    """The data directory, which was made before; it isn't locked."""
    from rendezvous.directory import find_directory

    return find_directory(settings.data)


def keystore_of(settings: RootSettings) -> Path:
    """Where the key that pays is."""
    return settings.chain_key or find(settings).wallet


def payer_of(settings: RootSettings) -> Address:
    """The address of the key that pays."""
    from rendezvous.chain.keystore import keystore_address

    return keystore_address(keystore_of(settings))


def rpc_of(settings: RootSettings) -> str:
    """The JSON-RPC of the chain's node."""
    if settings.rpc is None:
        raise ConfigurationError("which chain isn't known", hint="give --rpc, such as http://127.0.0.1:8545")
    return settings.rpc


@contextlib.contextmanager
def open_node(settings: RootSettings, *, chain_id: int | None = None) -> Iterator[ChainReader]:
    """The chain's node, which is of this chain where one is named."""
    from swarm.eth.chain_reader import open_chain_reader

    with open_chain_reader(rpc_of(settings)) as node:
        if chain_id is not None:
            node.check_chain(chain_id)
        yield node


def contract_of(settings: RootSettings) -> Address:
    """The address of the contract: the given one, or that which was deployed from the data directory."""
    kept = None if settings.contract is not None else find(settings).contract()
    address = settings.with_contract(kept).contract
    if address is None:
        raise ConfigurationError(
            "which contract isn't known: none was deployed from here",
            hint="give --contract; or swarm-root contract deploy makes one",
        )
    return address


@contextlib.contextmanager
def paying(settings: RootSettings) -> Iterator[tuple[ChainReader, Address, Address]]:
    """The node, the contract, and whose key pays; refused where the ledger's money is somewhere else."""
    from rendezvous.chain.reconcile import check_same

    address = payer_of(settings)
    with open_node(settings) as node:
        contract = contract_of(settings)
        sender = read_money(settings, lambda money: money.sender(address))
        if sender is not None:
            check_same(sender, contract, node.number("eth_chainId"))
        yield node, contract, address


def show_facts(facts: Mapping[str, str]) -> None:
    """Print a line a fact."""
    width = max(map(len, facts))
    for name, value in facts.items():
        click.echo(f"{name:<{width}}  {value}")


@contextlib.contextmanager
def open_ledger_engine(settings: RootSettings, *, migrates: bool = True) -> Iterator[Engine]:
    """The ledger's database, with tables of this version; a running root may have it open too.

    Raises:
        ConfigurationError: the root's ledger isn't in its directory, and isn't named: an invite would go to a new one.
    """
    from rendezvous.ledger.db.engine import open_engine
    from rendezvous.ledger.db.migrate import migrate
    from swarm.logs import write_unless_done

    write_unless_done("info")
    engine = open_engine(settings.ledger or find(settings).ledger_url)
    has_run = settings.ledger is None and find(settings).swarm.url is not None
    if migrates and has_run and not Path(engine.url.database or "").exists():
        raise ConfigurationError(
            f"the ledger that this root ran on isn't in {settings.data}",
            hint="name it with --ledger, as the root's is: postgresql://db.example/swarm",
        )
    try:
        if migrates:
            migrate(engine)
        yield engine
    finally:
        engine.dispose()


def read_money(settings: RootSettings, query: Callable[[MoneyReader], T]) -> T:
    """Ask what the ledger has of money."""
    from rendezvous.ledger.reader import LedgerReader
    from rendezvous.money.reader import MoneyReader

    with open_ledger_engine(settings) as engine:
        return query(MoneyReader(LedgerReader(engine)))


def apply(settings: RootSettings, *ops: Op) -> Any:
    """Do operations in one transaction, as a writer beside the root's own; answers the last one's answer.

    Raises:
        ConfigurationError: one was refused.
    """
    import time

    from rendezvous.ledger.core import LedgerCore

    with open_ledger_engine(settings) as engine:
        core = LedgerCore(engine)
        try:
            answers = core.apply(ops, now=time.time()).answers
        finally:
            core.close()
    for answer in answers:
        if isinstance(answer, Exception):
            raise answer
        if isinstance(answer, Refusal):
            raise ConfigurationError(answer.message, hint="nothing was changed")
    return answers[-1]
