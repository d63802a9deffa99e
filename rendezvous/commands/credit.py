"""The ``swarm-root credit`` commands."""

from __future__ import annotations

import click

from rendezvous.commands.base import apply, find_data_directory, options, print_text, read_ledger
from rendezvous.commands.help import Group
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.system.text.names import fold_name


@click.group(cls=Group)
def credit() -> None:
    """Manage the names on the public status page.

    Owners choose theirs with `swarm-worker --credit NAME`. These commands work whether or not the root is running. The
    page follows within two minutes.
    """


@credit.command(name="list", examples=[("list the contributors", "swarm-root credit list")])
@options("data", "ledger")
def list_names(settings: RootSettings) -> None:
    """List each name with its accepted tasks, and say whether it is hidden."""
    find_data_directory(settings)
    contributors, hidden = read_ledger(
        settings, lambda reader: (reader.list_contributors(), reader.list_hidden_names())
    )
    tasks = {one.name: one.tasks for one in contributors if one.name is not None}
    unused = hidden - {fold_name(name) for name in tasks}
    for name in (*tasks, *sorted(unused)):
        print_text(f"{name}\t{tasks.get(name, 0)}\t{'hidden' if fold_name(name) in hidden else 'shown'}")


@credit.command(name="hide", examples=[("hide a name", 'swarm-root credit hide "Buy Pills" --why spam')])
@click.argument("name")
@click.option("--why", default="", metavar="TEXT", help="Reason, shown in the audit log.")
@options("data", "ledger")
def hide_name(settings: RootSettings, name: str, why: str) -> None:
    """Hide a name in any letter case. Its tasks then count among the others."""
    _set_hidden(settings, name, why, is_hidden=True)
    print_text(f"the name {name} is hidden; the page follows within two minutes")
    contributors = read_ledger(settings, lambda reader: reader.list_contributors())
    if not any(fold_name(one.name or "") == fold_name(name) for one in contributors):
        print_text("no contributor has this name yet; see swarm-root credit list", err=True)


@credit.command(name="show", examples=[("show a hidden name again", 'swarm-root credit show "Ada\'s lab"')])
@click.argument("name")
@click.option("--why", default="", metavar="TEXT", help="Reason, shown in the audit log.")
@options("data", "ledger")
def show_name(settings: RootSettings, name: str, why: str) -> None:
    """Show a hidden name again."""
    if not _set_hidden(settings, name, why, is_hidden=False):
        raise ConfigurationError("this name is not hidden", hint="see swarm-root credit list")
    print_text(f"the name {name} is shown")


def _set_hidden(settings: RootSettings, name: str, why: str, *, is_hidden: bool) -> bool:
    from rendezvous.ledger.credit import HideName
    from rendezvous.wiring import OPERATOR

    find_data_directory(settings)
    return bool(apply(settings, HideName(name=name, is_hidden=is_hidden, who=OPERATOR, why=why)))
