"""Which swarm a worker joins that was given no link: the one that it joined last, or one of the local network."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Final

import attrs
import click

from swarm.api.credentials import read_membership, read_settings
from swarm.errors import ConfigurationError, UnreachableError
from swarm.protocol.signing import JoinLink, format_join_link
from swarm.worker.settings import WorkerSettings

__all__ = ["choose_swarm", "last_swarm"]

#: Roots answer within a second, a busy one a little later.
LISTEN_S: Final = 3.0


def last_swarm(settings: WorkerSettings, *, say: Callable[[str], None]) -> tuple[WorkerSettings, str]:
    """The link of the swarm that this data directory joined last, and the settings with who was paid there.

    Args:
        settings: the owner's.
        say: called with which swarm it is, and how to choose another one.

    Raises:
        ConfigurationError: it has joined none.
    """
    directory = settings.data.expanduser()
    member = read_membership(directory)
    if member is None or member.api_key is None or member.url is None:
        raise ConfigurationError(
            f"no LINK is given, and {directory} has joined no swarm yet",
            hint="its operator prints one by swarm-root invite; --discover lists the swarms of this network",
        )
    kept = read_settings(directory, key_id=member.key_id)
    name = f"{kept[0].swarm.name} at {member.url}" if kept is not None else member.url
    say(f"Rejoining {name}, the last swarm of {directory}; a LINK or --discover chooses another.")
    # The payout address was bound when it enrolled: with another one it would be a newcomer, who needs an invite.
    return attrs.evolve(settings, payout=settings.payout or member.payout), format_join_link(
        JoinLink(url=member.url, key_id=member.key_id)
    )


def choose_swarm(*, say: Callable[[str], None]) -> str | None:
    """List the swarms of the local network, and ask which to join; None where there is no terminal to ask at.

    Raises:
        UnreachableError: none was heard.
    """
    from swarm.peer.advertised import hear_swarms

    click.echo(f"listening on the local network for {LISTEN_S:g} s …", err=True)
    try:
        heard = hear_swarms(wait_s=LISTEN_S)
    except OSError as fault:
        raise UnreachableError("the local network", f"there is no multicast here: {fault.strerror}") from fault
    if not heard:
        raise UnreachableError(
            "the local network", "no root was heard", hint="ask the swarm's operator for a link: swarm-root invite"
        )
    asks = sys.stdin.isatty() and sys.stdout.isatty()
    for number, swarm in enumerate(heard, 1):
        needs = "  (newcomers need an invite: ask its operator for a link)" if swarm.by_invite else ""
        say(f"{f'{number:>3}  ' if asks else ''}{format_join_link(swarm.link)}  {swarm.name}{needs}")
    if not asks:
        return None
    chosen: int = click.prompt("Which one to join?", type=click.IntRange(1, len(heard)), default=1)
    return format_join_link(heard[chosen - 1].link)
