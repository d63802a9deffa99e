"""Swarm selection for a worker that is started without a join link."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Final

import attrs
import click

from swarm.client.address import is_https
from swarm.errors import ConfigurationError, UnreachableError
from swarm.protocol.signing import JoinLink, format_join_link
from swarm.worker.api.credentials import read_membership, read_settings
from swarm.worker.settings import WorkerSettings

#: Roots normally respond within a second, but busy ones take longer.
LISTEN_S: Final = 3.0


def last_swarm(settings: WorkerSettings, *, echo: Callable[[str], None]) -> tuple[WorkerSettings, str]:
    """Return the settings with the saved payout address, and the link of the swarm that the worker last joined.

    Raises:
        ConfigurationError: The worker has never joined a swarm.
    """
    directory = settings.data.expanduser()
    member = read_membership(directory)
    if member is None or member.api_key is None or member.url is None:
        raise ConfigurationError(
            f"no LINK given, and the worker in {directory} has not joined a swarm yet",
            hint="ask the operator for a link (swarm-root invite), or search the local network with --discover",
        )
    saved = read_settings(directory, key_id=member.key_id)
    name = f"{saved[0].swarm.name} at {member.url}" if saved is not None else member.url
    echo(f"Rejoining {name}, saved in {directory}. Pass a LINK or --discover to join another swarm.")
    self_certified = saved is not None and saved[0].swarm.self_certified and is_https(member.url)
    link = JoinLink(url=member.url, key_id=member.key_id, self_certified=self_certified)
    # The payout address is bound at enrolment. With a different one, the worker would need a new invite.
    return attrs.evolve(settings, payout=settings.payout or member.payout), format_join_link(link)


def choose_swarm(*, echo: Callable[[str], None]) -> str | None:
    """List the swarms on the local network and prompt for one. Return its link, or None without a terminal.

    Raises:
        UnreachableError: No swarm was found.
    """
    from swarm.peer.advertised import discover_swarms

    click.echo(f"listening on the local network for {LISTEN_S:g} s …", err=True)
    try:
        swarms = discover_swarms(wait_s=LISTEN_S)
    except OSError as exc:
        raise UnreachableError("the local network", f"multicast is unavailable: {exc.strerror}") from exc
    if not swarms:
        raise UnreachableError(
            "the local network", "no root found", hint="ask the swarm's operator for a link: swarm-root invite"
        )
    is_interactive = sys.stdin.isatty() and sys.stdout.isatty()
    for number, swarm in enumerate(swarms, 1):
        note = "  (invite required: ask the operator for a link)" if swarm.by_invite else ""
        echo(f"{f'{number:>3}  ' if is_interactive else ''}{format_join_link(swarm.link)}  {swarm.name}{note}")
    if not is_interactive:
        return None
    choice: int = click.prompt("Swarm to join", type=click.IntRange(1, len(swarms)), default=1)
    return format_join_link(swarms[choice - 1].link)
