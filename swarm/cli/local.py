"""The local crawl options of ``crawl``, ``submit`` and ``watch``, and the choice of a remote or local swarm."""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.options import OPTIONS, options_of
from swarm.cli.base import connect, is_logged_in
from swarm.cli.flags import add_flags
from swarm.client.jobs.option_types import Part
from swarm.client.profile import read_profile
from swarm.errors import ConfigurationError
from swarm.system.text import shell

if TYPE_CHECKING:
    from swarm.client.client import Client

Decorated = TypeVar("Decorated", bound=Callable[..., Any])

#: The settings without which another machine would treat the site differently.
_WORKER_SETTINGS: Final = ("allow_private", "contact", "site_ca_file")


def local_options(command: Decorated) -> Callable[..., Any]:
    """Add the local crawl options, and pass those that were set to the command as ``local_settings``."""
    declared = options_of("crawl", Part.LOCAL)

    @functools.wraps(command)
    def wrapper(**options: Any) -> Any:
        job = JobDefinition("crawl", (), {option.name: options.pop(option.name) for option in declared})
        return command(local_settings=job.select(Part.LOCAL), **options)

    return add_flags(declared, has_defaults=False)(wrapper)


def open_swarm(local_settings: Mapping[str, Any], *, render: bool | None = False) -> Client:
    """Connect to the configured root, or join the local swarm with one worker.

    Args:
        local_settings: The local crawl options that were given.
        render: Whether the job needs a browser. If it is not known yet, the worker gets one if one is installed.

    Raises:
        ConfigurationError: Local crawl options were given while logged in, or no browser is installed.
    """
    if is_logged_in():
        refuse_local_settings(local_settings)
        return connect()
    from swarm.client.local import LocalSettings, open_local

    warn_of_ignored_proxy()
    render = _has_browser() if render is None else render
    client = open_local(LocalSettings(workers=1, render=render, **local_settings), os.environ)
    if "share" in local_settings:
        options = format_options({name: local_settings[name] for name in _WORKER_SETTINGS if name in local_settings})
        options += " --render on" if render else ""
        click.echo(f"to add another machine, run: swarm-worker '{client.join_link}'{options}", err=True)
    return client


def keeps_running(client: Client, job: str) -> bool:
    """Return whether a job continues after this command has ended."""
    from swarm.client.local import LocalClient

    return is_logged_in() or (isinstance(client, LocalClient) and client.only_follows(job))


def refuse_local_settings(local_settings: Mapping[str, Any], command: str | None = None) -> None:
    """Raise ``ConfigurationError`` if a command that is logged in was given local crawl options."""
    if local_settings:
        command = command or click.get_current_context().command_path
        flags = ", ".join(map(_flag, local_settings))
        verb, noun = ("applies", "this setting") if len(local_settings) == 1 else ("apply", "these settings")
        private = "; its root and workers need --allow-private" if "allow_private" in local_settings else ""
        raise ConfigurationError(
            f"{flags} {verb} only to local crawls",
            hint=f"you are logged in to {read_profile(os.environ).url}, whose operator controls {noun}\n"
            f"to crawl locally, run 'swarm logout' or SWARM_PROFILE=none {command} …\n"
            f"to crawl on that swarm, omit {flags}{private}",
        )


def _has_browser() -> bool:
    from swarm.system.process.browser import find_browser

    try:
        find_browser(os.environ.get("SWARM_BROWSER"))
    except ConfigurationError:
        return False
    return True


def warn_of_ignored_proxy() -> None:
    """Warn if requests from this machine bypass a proxy that the environment names."""
    from swarm.system.net.proxy import describe_ignored_proxy

    if warning := describe_ignored_proxy(os.environ):
        click.echo(f"warning: {warning}", err=True)


def format_options(local_settings: Mapping[str, Any]) -> str:
    """Format local crawl settings as command-line options, each with a leading space."""
    switches = {True: "on", False: "off"}
    text = ""
    for setting, value in local_settings.items():
        text += f" {_flag(setting)}"
        if setting != "share":
            text += f" {switches[value] if isinstance(value, bool) else shell.quote(str(value))}"
    return text


def _flag(setting: str) -> str:
    return OPTIONS[setting].flag
