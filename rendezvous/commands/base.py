"""Options and access to the data directory, ledger and chain for ``swarm-root`` commands.

A command can write to the ledger while the root is running. The database serialises their transactions.
"""

from __future__ import annotations

import contextlib
import functools
import os
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

import attrs
import click

from rendezvous.commands.location import add_location
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.model import Refusal
from swarm.system.process.command_line import setting_option
from swarm.system.process.settings import ENVIRONMENT_PREFIX, declared, duration_s, load
from swarm.system.text.terminal import fit

if TYPE_CHECKING:
    from rendezvous.application import RootApplication
    from rendezvous.directory import RootDirectory
    from rendezvous.ledger.db.engine import LedgerEngine
    from rendezvous.ledger.hooks import LedgerHooks
    from rendezvous.ledger.models.ops import Op
    from rendezvous.ledger.money.reader import MoneyReader
    from rendezvous.ledger.policy.recovery import RecoveryWaits
    from rendezvous.ledger.reader import LedgerReader
    from swarm.eth.chain_reader import ChainReader
    from swarm.model import Address

T = TypeVar("T")

ENV_PREFIX: Final = f"{ENVIRONMENT_PREFIX}ROOT_"


class Overrides(NamedTuple):
    """The defaults that the caller of ``rendezvous.cli.run`` has replaced."""

    recovery_waits: RecoveryWaits | None = None
    applications: Sequence[RootApplication] | None = None


def get_overrides() -> Overrides:
    context = click.get_current_context(silent=True)
    if context is None:
        return Overrides()
    return context.find_object(Overrides) or Overrides()


def get_applications() -> Sequence[RootApplication]:
    """Return the applications that the caller has passed, or else those of the table."""
    applications = get_overrides().applications
    if applications is not None:
        return applications
    from rendezvous.apps.table import APPLICATIONS

    return APPLICATIONS


def _list_ledger_hooks() -> list[LedgerHooks]:
    return [application.ledger_hooks for application in get_applications()]


def options(*only: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Add options for the named settings (by default, all) and pass them to the command as ``settings``."""
    selected = [setting for setting in declared(RootSettings, prefix=ENV_PREFIX) if not only or setting.field in only]

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(function)
        def run(*args: Any, **kwargs: Any) -> Any:
            values = {setting.field: kwargs.pop(setting.field) for setting in selected}
            if len(values.get("bind", ())) > 1:
                raise ConfigurationError(
                    "--bind can be given only once", hint="to accept both IPv4 and IPv6, pass --bind '[::]:PORT'"
                )
            return function(*args, settings=load(RootSettings, values, os.environ, prefix=ENV_PREFIX), **kwargs)

        command: Callable[..., Any] = run
        for setting in reversed(selected):
            # Collect every --bind, because click would otherwise keep only the last.
            option = attrs.evolve(setting, many=True) if setting.field == "bind" else setting
            command = setting_option(option)(command)
        return command

    return decorate


def duration_of(given: str, option: str) -> float:
    """Parse an option's value as a duration in seconds."""
    try:
        return duration_s(given)
    except ValueError as exc:
        raise ConfigurationError(f"{option}: {given!r} is not {exc}") from None


def find_data_directory(settings: RootSettings) -> RootDirectory:
    """Open the existing data directory without locking it."""
    from rendezvous.directory import find_directory

    return find_directory(settings.data)


def keystore_of(settings: RootSettings) -> Path:
    """Return the path of the payer key's keystore."""
    from rendezvous.directory import SWARM_KEY
    from swarm.protocol.identity import read_private

    if settings.chain_key is None and read_private(settings.data / SWARM_KEY) is None:
        raise ConfigurationError(
            f"{settings.data} is not a root's data directory, so it has no wallet",
            hint="check --data, or create both with: swarm-root wallet new",
        )
    return settings.chain_key or find_data_directory(settings).wallet


def payer_of(settings: RootSettings) -> Address:
    """Return the address of the payer key."""
    from rendezvous.chain.keystore import keystore_address

    return keystore_address(keystore_of(settings))


def rpc_of(settings: RootSettings) -> str:
    """Return the JSON-RPC URL, which must be configured."""
    if settings.rpc is None:
        raise ConfigurationError("no Ethereum node is configured", hint="pass --rpc, such as http://127.0.0.1:8545")
    return settings.rpc


@contextlib.contextmanager
def open_node(settings: RootSettings, *, chain_id: int | None = None) -> Iterator[ChainReader]:
    """Connect to the Ethereum node and verify its chain ID, if one is given."""
    from swarm.eth.chain_reader import open_chain_reader

    with open_chain_reader(rpc_of(settings)) as node:
        if chain_id is not None:
            node.check_chain(chain_id)
        yield node


def contract_of(settings: RootSettings) -> Address:
    """Return the address from ``--contract``, or that of the contract deployed from the data directory."""
    deployed = None if settings.contract is not None else find_data_directory(settings).contract()
    address = settings.with_contract(deployed).contract
    if address is None:
        raise ConfigurationError(
            "no contract has been deployed from this data directory",
            hint="pass --contract, or run swarm-root contract deploy",
        )
    return address


@contextlib.contextmanager
def open_payer(settings: RootSettings) -> Iterator[tuple[ChainReader, Address, Address]]:
    """Yield the node, contract and payer, after checking that the ledger uses the same chain and contract."""
    from rendezvous.chain.reconcile import check_same

    address = payer_of(settings)
    with open_node(settings) as node:
        contract = contract_of(settings)
        sender = read_money(settings, lambda money: money.sender(address))
        if sender is not None:
            check_same(sender, contract, node.number("eth_chainId"))
        yield node, contract, address


def print_text(message: str, *, err: bool = False) -> None:
    """Print a message. On a terminal, it is wrapped to the width."""
    click.echo(fit(message, sys.stderr if err else sys.stdout), err=err)


def confirm(question: str, *, hint: str) -> None:
    """Ask for confirmation, and abort unless it is given. Without a terminal, raise an error with this hint."""
    if not sys.stdin.isatty():
        raise ConfigurationError("cannot ask for confirmation without a terminal", hint=hint)
    if not click.confirm(question, err=True):
        print_text("nothing was changed", err=True)
        raise click.Abort


def print_fields(facts: Mapping[str, str]) -> None:
    """Print names and values in two aligned columns."""
    width = max(map(len, facts))
    for name, value in facts.items():
        click.echo(fit(f"{name:<{width}}  {value}", sys.stdout, indent=width + 2))


@contextlib.contextmanager
def open_ledger_engine(settings: RootSettings, *, migrates: bool = True) -> Iterator[LedgerEngine]:
    """Open the ledger database and, by default, migrate it if it is SQLite. A running root may have it open too.

    Without ``migrates``, the engine is always SQLAlchemy's, which backups need.

    Raises:
        ConfigurationError: The root uses an external ledger and ``--ledger`` is missing. Continuing would write to a
            new database that the root never reads.
    """
    from rendezvous.ledger.db.engine import open_engine, open_plain_engine
    from rendezvous.ledger.db.migrate import migrate
    from swarm.system.process.logs import configure_fallback

    configure_fallback("info")
    location = settings.ledger or find_data_directory(settings).ledger_location(None)
    engine = open_plain_engine(location) if migrates else open_engine(location)
    has_run = settings.ledger is None and find_data_directory(settings).has_ledger
    if migrates and has_run and not Path(engine.url.database or "").exists():
        raise ConfigurationError(
            f"this root's ledger is not in {settings.data}",
            hint="pass the same --ledger as the root uses, such as postgresql://db.example/swarm",
        )
    try:
        if migrates:
            migrate(engine, data=settings.data)
        yield engine
    finally:
        engine.dispose()


def read_ledger(settings: RootSettings, query: Callable[[LedgerReader], T]) -> T:
    """Run a query on the ledger."""
    from rendezvous.ledger.reader import LedgerReader

    with open_ledger_engine(settings) as engine:
        return query(LedgerReader(engine, hooks=_list_ledger_hooks()))


def check_owner_name(name: str) -> None:
    """Raise an error unless the name is valid for the owner of a key."""
    if not (name.isprintable() and 0 < len(name) <= 64):
        raise ConfigurationError("NAME must be 1 to 64 printable characters")


def warn_unknown_owner(settings: RootSettings, name: str) -> None:
    """Print a warning if no key has this owner."""
    if all(key.owner != name for key in read_ledger(settings, lambda reader: reader.api_keys())):
        hint = add_location(settings, "check the name with: swarm-root keys list")
        print_text(f"warning: {name} has no key; {hint}", err=True)


def read_money(settings: RootSettings, query: Callable[[MoneyReader], T]) -> T:
    """Run a query on the ledger's payment tables."""
    from rendezvous.ledger.money.reader import MoneyReader

    return read_ledger(settings, lambda reader: query(MoneyReader(reader)))


def apply(settings: RootSettings, *ops: Op) -> Any:
    """Apply operations directly to the ledger in one transaction, and return the last result.

    Raises:
        ConfigurationError: An operation was rejected, or a restore has replaced the data directory.
    """
    from rendezvous.directory import check_not_replaced
    from rendezvous.ledger.core import LedgerCore

    check_not_replaced(settings.data)
    with open_ledger_engine(settings) as engine:
        core = LedgerCore(engine, hooks=_list_ledger_hooks())
        try:
            results = core.apply(ops, now=time.time()).results
        finally:
            core.close()
    for result in results:
        if isinstance(result, Exception):
            raise result
        if isinstance(result, Refusal):
            raise ConfigurationError(result.message, hint="nothing was changed")
    return results[-1]
