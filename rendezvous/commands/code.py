"""The ``swarm-root code`` commands."""

from __future__ import annotations

import click

from rendezvous.commands.base import (
    apply,
    check_owner_name,
    find_data_directory,
    options,
    print_text,
    read_ledger,
    warn_unknown_owner,
)
from rendezvous.commands.help import Group
from rendezvous.commands.location import add_location, name_location
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError

_why_option = click.option("--why", default="", metavar="TEXT", help="Reason, shown in the audit log.")


@click.group(cls=Group)
def code() -> None:
    """Manage the requesters that may send code to workers.

    Nobody may by default, including operators. The code runs only on workers that were started with --accept-code.
    These commands work whether or not the root is running.
    """


@code.command(
    name="allow",
    examples=[
        ("allow the key that the root logged you in with", "swarm-root code allow operator"),
        ("allow alice", "swarm-root code allow alice"),
    ],
)
@click.argument("name")
@_why_option
@options("data", "ledger")
def allow_sender(settings: RootSettings, name: str, why: str) -> None:
    """Allow a requester to send code.

    NAME is the owner of a key, as shown by `swarm-root keys list`.
    """
    from rendezvous.apps.functions.ledger.code_senders import AllowCode
    from rendezvous.wiring import OPERATOR

    check_owner_name(name)
    find_data_directory(settings)
    apply(settings, AllowCode(owner=name, who=OPERATOR, why=why))
    print_text(f"{name} may send code to workers that have --accept-code; saved in {name_location(settings)}")
    warn_unknown_owner(settings, name)


@code.command(name="deny", examples=[("stop alice's code", 'swarm-root code deny alice --why "project ended"')])
@click.argument("name")
@_why_option
@options("data", "ledger")
def deny_sender(settings: RootSettings, name: str, why: str) -> None:
    """Stop a requester from sending code.

    NAME's unfinished calls with sent code fail, including those that are running. Other tasks are not affected.
    """
    from rendezvous.apps.functions.ledger.code_senders import DenyCode
    from rendezvous.wiring import OPERATOR

    check_owner_name(name)
    find_data_directory(settings)
    if not apply(settings, DenyCode(owner=name, who=OPERATOR, why=why)):
        raise ConfigurationError(
            f"{name} is not among those who may send code in {name_location(settings)}",
            hint=add_location(settings, "see: swarm-root code list"),
        )
    print_text(
        f"{name} may no longer send code in {name_location(settings)}; unfinished calls with such code will fail"
    )


@code.command(name="list", examples=[("list who may send code", "swarm-root code list")])
@options("data", "ledger")
def list_senders(settings: RootSettings) -> None:
    """List the requesters that may send code."""
    find_data_directory(settings)
    names = read_ledger(settings, lambda reader: reader.list_code_senders())
    for name in names:
        print_text(name)
    if not names:
        hint = add_location(settings, "to allow someone, run: swarm-root code allow NAME")
        print_text(f"nobody may send code; {hint}", err=True)
