"""The ``swarm login`` and ``swarm logout`` commands."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import click

from swarm.cli.base import print_warning
from swarm.client.address import is_same_root, normalize_root_url, parse_api_key
from swarm.client.login import KEY_VARIABLE, URL_VARIABLE
from swarm.client.profile import Profile, profile_path, roots_path, write_profile
from swarm.errors import ConfigurationError
from swarm.system.process.command_line import Command


@click.command(
    cls=Command,
    short_help="Save a root's URL and your API key.",
    examples=[
        ("enter the key at a prompt", "swarm login https://root.example"),
        ("log in to a root that runs with --share", "swarm login 'https://203.0.113.7:8765#KEYID'"),
        (
            "log in to your own root on this machine",
            "swarm login http://127.0.0.1:8765 --key-file ~/.local/share/task-swarm/root/operator.key",
        ),
        ("read the key from a password manager", "pass swarm | swarm login https://root.example --key-file -"),
    ],
)
@click.argument("url")
@click.option("--key-file", metavar="FILE", help="Read the API key from FILE (- for stdin) instead of prompting.")
def login(url: str, key_file: str | None) -> None:
    """Save a root's URL and your API key for other commands to use."""
    from swarm.client.client import Client

    url = normalize_root_url(url)
    key = _read_key(key_file, url)
    with Client(url, key, roots_file=roots_path(os.environ)) as client:
        next(client.tasks(), None)  # raises if the root rejects the key
    path = write_profile(os.environ, Profile(url=url, key=key))
    click.echo(f"logged in to {url}; credentials saved in {path}")


@click.command(
    cls=Command,
    short_help="Remove the saved URL and API key.",
    examples=[("switch back to local crawls", "swarm logout")],
)
def logout() -> None:
    """Remove the URL and API key saved by login, or by a root on this machine.

    Afterwards, crawl and submit run locally. The key stays valid until the operator revokes it.
    """
    path = profile_path(os.environ)
    existed = path.exists()
    path.unlink(missing_ok=True)
    roots_path(os.environ).unlink(missing_ok=True)
    click.echo(f"logged out: removed {path}" if existed else f"not logged in: {path} does not exist")
    if variables := [name for name in (URL_VARIABLE, KEY_VARIABLE) if os.environ.get(name)]:
        print_warning(f"to log out completely, also unset {' and '.join(variables)}")


def _read_key(key_file: str | None, url: str) -> str:
    if key_file == "-":
        key = sys.stdin.readline()
    elif key_file is not None:
        key = Path(key_file).read_text(errors="replace")
    elif from_environment := os.environ.get("SWARM_KEY"):
        _check_environment(url)
        key = from_environment
    elif sys.stdin.isatty():
        key = click.prompt("API key", hide_input=True, err=True)
    else:
        raise ConfigurationError(
            "cannot prompt for the API key without a terminal", hint="use --key-file - to read it from stdin"
        )
    return parse_api_key(key)


def _check_environment(url: str) -> None:
    """Refuse to send ``SWARM_KEY`` to any root other than ``SWARM_URL``."""
    configured_url = os.environ.get("SWARM_URL")
    if configured_url and not is_same_root(configured_url, url):
        raise ConfigurationError(
            f"SWARM_KEY belongs to SWARM_URL ({configured_url}), not to {url}; nothing was sent",
            hint="pass this root's key with --key-file, or unset SWARM_URL",
        )
