"""The swarm that a command works with: the one that somebody is logged in to, else one that runs here meanwhile.

The options for the latter are those of ``crawl``, ``submit`` and ``watch``.
"""

from __future__ import annotations

import functools
import os
import shlex
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from swarm.cli.base import connect, is_logged_in
from swarm.errors import ConfigurationError

if TYPE_CHECKING:
    from swarm.client import Client

__all__ = ["as_typed", "local_options", "open_swarm"]

Decorated = TypeVar("Decorated", bound=Callable[..., Any])

site_ca_option: Final = click.option(
    "--site-ca-file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Also trust the CAs in this PEM file for sites.",
)
OPTIONS: Final = (
    click.option(
        "--rate",
        "rate_per_s",
        type=click.FloatRange(0),
        metavar="N",
        help="Requests a second to a site; 0 is no limit.  [default: 1]",
    ),
    click.option("--allow-private", type=click.BOOL, metavar="on|off", help="Reach this machine and its networks."),
    click.option("--contact", metavar="URL|MAIL", help="Where a site's owner can reach you; goes into User-Agent."),
    click.option("--share", is_flag=True, default=None, help="Let other machines join, and print how."),
    site_ca_option,
)


def local_options(command: Decorated) -> Callable[..., Any]:
    """The options; the command gets ``own``, those of ``swarm.local.LocalSettings`` that were given."""

    @functools.wraps(command)
    def with_own(**others: Any) -> Any:
        own = {name: others.pop(name) for name in ("rate_per_s", "allow_private", "contact", "share", "site_ca_file")}
        return command(own={setting: value for setting, value in own.items() if value is not None}, **others)

    decorated: Callable[..., Any] = with_own
    for option in reversed(OPTIONS):
        decorated = option(decorated)
    return decorated


def open_swarm(own: Mapping[str, Any]) -> Client:
    """The swarm that one is logged in to, else one of one's own with a worker.

    Raises:
        ConfigurationError: options are given that an operator has decided already.
    """
    if is_logged_in():
        if own:
            command, given = click.get_current_context().command_path, ", ".join(map(_option, own))
            raise ConfigurationError(
                f"{given}: that is for the operator of the swarm to say that you are logged in to",
                hint=f"leave it out; or be logged in to none: SWARM_PROFILE=none {command} …",
            )
        return connect()
    from swarm.local import LocalSettings, open_local

    client = open_local(LocalSettings(workers=1, **own), os.environ)
    if "share" in own:
        options = as_typed({name: own[name] for name in ("allow_private", "contact") if name in own})
        click.echo(f"another machine helps by: swarm-worker '{client.join_link}'{options}", err=True)
    return client


def as_typed(own: Mapping[str, Any]) -> str:
    """The options for a command line that goes on with the same swarm."""
    shown = {True: "on", False: "off"}
    typed = ""
    for setting, value in own.items():
        typed += f" {_option(setting)}"
        if setting != "share":
            typed += f" {shown[value] if isinstance(value, bool) else shlex.quote(str(value))}"
    return typed


def _option(setting: str) -> str:
    return f"--{setting.removesuffix('_per_s').replace('_', '-')}"
