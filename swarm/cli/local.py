"""The local crawl options of ``crawl``, ``submit`` and ``watch``, and the choice of a remote or local swarm."""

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

__all__ = ["format_options", "local_options", "open_swarm"]

Decorated = TypeVar("Decorated", bound=Callable[..., Any])

#: The settings without which another machine would treat the site differently.
_WORKER_SETTINGS: Final = ("allow_private", "contact", "site_ca_file")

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
        help="Maximum requests per second per site, or 0 for no limit.  [default: 1]",
    ),
    click.option(
        "--allow-private", type=click.BOOL, metavar="on|off", help="Allow requests to localhost and private networks."
    ),
    click.option(
        "--contact", metavar="URL|MAIL", help="Contact details for site owners, sent in the User-Agent header."
    ),
    click.option(
        "--share", is_flag=True, default=None, help="Let other machines join as workers, and print the command to run."
    ),
    site_ca_option,
    click.option(
        "--concurrency",
        type=click.IntRange(1, 256),
        metavar="N",
        help="Maximum requests in flight across all sites.  [default: 256]",
    ),
    click.option(
        "--host-concurrency",
        type=click.IntRange(1, 256),
        metavar="N",
        help="Maximum requests in flight per site, lowered while the site slows down.  [default: 16]",
    ),
)


def local_options(command: Decorated) -> Callable[..., Any]:
    """Add the local crawl options, and pass those that were set to the command as ``local_settings``."""

    @functools.wraps(command)
    def wrapper(**options: Any) -> Any:
        names = ("rate_per_s", "allow_private", "contact", "share", "site_ca_file", "concurrency", "host_concurrency")
        settings = {name: value for name in names if (value := options.pop(name)) is not None}
        return command(local_settings=settings, **options)

    decorated: Callable[..., Any] = wrapper
    for option in reversed(OPTIONS):
        decorated = option(decorated)
    return decorated


def open_swarm(local_settings: Mapping[str, Any]) -> Client:
    """Connect to the configured root, or start a local swarm with one worker.

    Raises:
        ConfigurationError: Local crawl options were given while logged in.
    """
    if is_logged_in():
        if local_settings:
            from swarm.profile import read_profile

            command, flags = click.get_current_context().command_path, ", ".join(map(_flag, local_settings))
            verb, noun = ("applies", "this setting") if len(local_settings) == 1 else ("apply", "these settings")
            raise ConfigurationError(
                f"{flags} {verb} only to local crawls",
                hint=f"you are logged in to {read_profile(os.environ).url}, whose operator controls {noun}\n"
                f"omit {flags}, or crawl locally with: SWARM_PROFILE=none {command} …",
            )
        return connect()
    from swarm.local import LocalSettings, open_local

    client = open_local(LocalSettings(workers=1, **local_settings), os.environ)
    if "share" in local_settings:
        options = format_options({name: local_settings[name] for name in _WORKER_SETTINGS if name in local_settings})
        click.echo(f"to add another machine, run: swarm-worker '{client.join_link}'{options}", err=True)
    return client


def format_options(local_settings: Mapping[str, Any]) -> str:
    """Format local crawl settings as command-line options, each with a leading space."""
    switches = {True: "on", False: "off"}
    text = ""
    for setting, value in local_settings.items():
        text += f" {_flag(setting)}"
        if setting != "share":
            text += f" {switches[value] if isinstance(value, bool) else shlex.quote(str(value))}"
    return text


def _flag(setting: str) -> str:
    return f"--{setting.removesuffix('_per_s').replace('_', '-')}"
