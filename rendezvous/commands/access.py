"""The ``recovery confirm`` command, for a ledger that was restored, went back or was lost."""

from __future__ import annotations

import getpass
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from rendezvous.commands.base import apply, confirm, options, print_text, read_ledger
from rendezvous.commands.location import add_location, name_location
from rendezvous.settings import RootSettings
from swarm.model import Role
from swarm.system.process.command_line import Command
from swarm.system.text.counts import number_of
from swarm.system.text.durations import age

if TYPE_CHECKING:
    from rendezvous.ledger.reader import LedgerReader

_REVOKING = """\
The ledger does not know what was revoked after its backup. Repeat that first:
  swarm-root keys revoke NAME|ADDRESS
  swarm-root trust revoke ID|ADDRESS
  swarm-root code deny NAME
To replace a key that has leaked:
  swarm-root keys add ROLE NAME"""


@click.command(
    name="confirm",
    cls=Command,
    examples=[
        ("review and confirm", "swarm-root recovery confirm"),
        ("from a script, and end all invites", "swarm-root recovery confirm --end-invites --yes"),
    ],
)
@click.option("--end-invites", is_flag=True, help="End all unused invites, including the running root's join link.")
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
@options("data", "ledger")
def confirm_access(settings: RootSettings, end_invites: bool, yes: bool) -> None:
    """Let the keys and permissions in a restored ledger work again.

    A restored ledger does not know what was revoked after its backup, so it suspends all access. This command lists the
    keys, workers, invites and permissions, and asks before it revives them. It needs no key, and works whether or not
    the root is running.

    If the ledger was lost instead, the command confirms the new start, and the root may then delete earlier results.
    """
    from rendezvous.directory import check_not_replaced
    from rendezvous.ledger.suspension import ConfirmAccess

    check_not_replaced(settings.data)
    if read_ledger(settings, lambda reader: _is_ledger_lost(settings, reader)):
        _confirm_new_start(settings, yes=yes)
        return
    if not read_ledger(settings, lambda reader: reader.is_access_suspended()):
        print_text(f"access is not suspended in {name_location(settings)}; there is nothing to confirm")
        return
    for line in read_ledger(settings, lambda reader: list(_describe_access(reader))):
        print_text(line)
    if not yes:
        click.echo(f"\n{add_location(settings, _REVOKING)}\n")
        confirm("Let all of these work again?", hint="pass --yes; nothing was changed")
    apply(settings, ConfirmAccess(who=getpass.getuser(), ends_invites=end_invites))
    print_text(f"confirmed access in {name_location(settings)}; keys and invites work again, and work resumes")


def _is_ledger_lost(settings: RootSettings, reader: LedgerReader) -> bool:
    from rendezvous.directory import SWARM_KEY, find_directory
    from rendezvous.store.collect import has_lost_ledger

    if reader.is_new_start_unconfirmed():
        return True
    return (settings.data / SWARM_KEY).exists() and has_lost_ledger(find_directory(settings.data), reader)


def _confirm_new_start(settings: RootSettings, *, yes: bool) -> None:
    from rendezvous.ledger.new_start import ConfirmNewStart
    from rendezvous.store.collect import LEDGER_LOST_MESSAGE

    print_text(LEDGER_LOST_MESSAGE)
    if not yes:
        confirm("Continue with the new ledger, and let the root delete them?", hint="pass --yes; nothing was changed")
    apply(settings, ConfirmNewStart(who=getpass.getuser()))
    print_text(f"confirmed the new start in {name_location(settings)}")


def print_confirm_step(settings: RootSettings) -> None:
    """Tell the operator of a restored ledger how to end the suspension."""
    from rendezvous.ledger.suspension import CONFIRM_COMMAND

    print_text("keys, permissions and new work are suspended until you review and confirm them:")
    print_text(add_location(settings, f"  {CONFIRM_COMMAND}"))


def _describe_access(reader: LedgerReader) -> Iterator[str]:
    keys = [key for key in reader.api_keys() if not key.revoked]
    trusted = reader.trusted_invites()
    sections = {
        "Keys": [f"{key.owner} ({key.role})" for key in keys if key.role is not Role.WORKER],
        "Workers' keys": sorted({key.owner for key in keys if key.role is Role.WORKER}),
        "Invites": list(_describe_invites(reader)),
        "Trusted workers": sorted({invite.address for invite in trusted if invite.address is not None}),
        "May send code": reader.list_code_senders(),
    }
    for title, entries in sections.items():
        if entries:
            yield f"{title}:"
            yield from (f"  {entry}" for entry in entries)


def _describe_invites(reader: LedgerReader) -> Iterator[str]:
    now = time.time()
    for uses, expires_at in reader.list_open_invites(now=now):
        yield f"{number_of(uses, 'use')} left, expires in {age(expires_at - now)}"
    for invite in reader.trusted_invites():
        if invite.address is None and invite.expires_at > now:
            yield f"{invite.id}, trusted, expires in {age(invite.expires_at - now)}"
