"""The ``swarm-root trust`` commands."""

from __future__ import annotations

import time

import click

from rendezvous.commands.base import apply, find_data_directory, options, print_text, read_ledger
from rendezvous.commands.help import Group
from rendezvous.commands.location import add_location, name_location
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.system.text.durations import age


@click.group(cls=Group)
def trust() -> None:
    """Manage the invites that confer trust.

    Create one with `swarm-root invite --trusted`. These commands work whether or not the root is running. They do not
    affect the addresses in --trusted-worker.
    """


@trust.command(name="list", examples=[("list trusted invites and their workers", "swarm-root trust list")])
@options("data", "ledger")
def list_invites(settings: RootSettings) -> None:
    """List the ID and status of each trusted invite."""
    find_data_directory(settings)
    for invite in read_ledger(settings, lambda reader: reader.trusted_invites()):
        left_s = invite.expires_at - time.time()
        status = f"unused, expires in {age(left_s)}" if left_s > 0 else "expired"
        print_text(f"{invite.id}\t{status if invite.address is None else f'used by {invite.address}'}")


@trust.command(
    name="revoke",
    examples=[
        ("revoke an invite", "swarm-root trust revoke 9f86d081"),
        ("stop trusting a worker", 'swarm-root trust revoke 0x71C… --why "changed owner"'),
    ],
)
@click.argument("target", metavar="ID|ADDRESS")
@click.option("--why", default="", metavar="TEXT", help="Reason, shown in the audit log.")
@options("data", "ledger")
def revoke_trust(settings: RootSettings, target: str, why: str) -> None:
    """Revoke a trusted invite, whether or not it was used.

    Its worker stays in the swarm, but loses its tasks of private jobs.
    """
    from rendezvous.ledger.trust import RevokeTrust
    from rendezvous.wiring import OPERATOR

    find_data_directory(settings)
    invite = apply(settings, RevokeTrust(target=target, who=OPERATOR, why=why))
    if invite is None:
        hint = "see: swarm-root trust list\nto remove a --trusted-worker, restart the root without it"
        raise ConfigurationError(
            f"this ID or address has no trusted invite in {name_location(settings)}, or its invite is already revoked",
            hint=add_location(settings, hint),
        )
    print_text(f"revoked the trusted invite {invite.id} in {name_location(settings)}")
    if invite.address is not None:
        command = add_location(settings, f"swarm-root keys revoke {invite.address}")
        print_text(f"its worker is still a member; to remove it, run:\n  {command}")
