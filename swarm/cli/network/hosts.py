"""The ``swarm hosts`` commands."""

from __future__ import annotations

import contextlib
import json
import secrets
import subprocess
import sys
from collections.abc import Callable, Sequence
from typing import Final

import click
import msgspec

from swarm.apps.programs.hosts.places import Place, resolve_places
from swarm.apps.programs.hosts.trust import (
    AddedHost,
    find_added_host,
    identify_place,
    locate_record,
    locate_store,
    read_added_hosts,
)
from swarm.cli.base import EXIT_REFUSED, print_notice
from swarm.cli.network.host_caches import delete_cache, measure_cache
from swarm.cli.tables import print_table
from swarm.errors import ConfigurationError, SwarmError
from swarm.system.files.atomic import write_private
from swarm.system.process.command_line import Command, print_error
from swarm.system.text import shell
from swarm.system.text.counts import number_of
from swarm.system.text.sizes import format_bytes

_CONSEQUENCES: Final = """While one of your programs uses an added host, that host can:
  - read any of your files that it asks for, except keys and hidden files,
  - change the program's files, and read variables that do not look secret,
  - run code on this machine, as you, through the results that it returns.
Add it only if you trust its administrators with your account."""
#: A pool and its hub last as long as their program, so each test has its own. The hub reports any failure.
_TEST_PROGRAM: Final = """import json, sys, swarm
from swarm.apps.programs.hosts.client import HUBS
from swarm.errors import SwarmError
try:
    with swarm.ProcessPoolExecutor(on=sys.argv[1], with_local=False) as pool:
        if pool.submit(pow, 2, 10).result() != 1024:
            sys.exit("The test call has returned a wrong result.")
        (hub,) = HUBS.values()
        print(json.dumps(max((host.cores, host.mode) for host in hub.list_hosts())))
except SwarmError as error:
    is_reported = any(host.error for hub in HUBS.values() for host in hub.list_hosts())
    sys.exit(1 if is_reported else str(error))
except KeyboardInterrupt:
    sys.exit(1)
"""


@click.group(short_help="Manage the hosts that you trust with your files.")
def hosts() -> None:
    """Manage the hosts that you trust with your files.

    A program on an added host needs no options for files, variables or results.

    \b
    Examples:
      swarm hosts add lab1
      swarm python --on lab1 convert.py photos thumbnails
    """  # noqa: D301 -- the backspace keeps click from wrapping the examples


@hosts.command(
    cls=Command,
    short_help="Prepare a host, and trust it.",
    examples=[
        ("add a server that 'ssh lab1' logs in to", "swarm hosts add lab1"),
        ("add two without confirmation", "swarm hosts add --yes lab1 maria@lab2"),
        ("add the nodes that a command leads to", "swarm hosts add 'ssh login srun -c8'"),
    ],
)
@click.argument("values", metavar="PLACE...", nargs=-1, required=True)
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
def add(values: tuple[str, ...], yes: bool) -> int:
    """Install the worker on a host, test a call there, and trust the host.

    A PLACE is a host's name or a quoted command, as for 'swarm python --on'. An added host can read the files that it
    asks for, and run code on this machine through its results.
    """
    places = _parse_places(values)
    print_notice(_CONSEQUENCES)
    if not yes:
        if not sys.stdin.isatty():
            raise ConfigurationError(
                "cannot ask for confirmation without a terminal", hint="pass --yes; nothing was added"
            )
        click.confirm(f"Add {', '.join(shell.quote(place.text) for place in places)}?", abort=True, err=True)
    return _apply(_add_host, places)


@hosts.command(
    name="list", cls=Command, short_help="List the added hosts.", examples=[("list them", "swarm hosts list")]
)
def list_hosts() -> None:
    """List the added hosts, with their cores, mode and cache.

    The cores and the mode are those of the test call. This command logs in to each host to measure its cache, but
    submits no batch job.
    """
    rows: list[Sequence[object]] = []
    for host in sorted(read_added_hosts().values(), key=lambda host: host.place):
        first, *others = _describe_cache(host)
        rows.append((host.place, host.cores, host.mode, first))
        rows += [(None, None, None, line) for line in others]
    print_table(("HOST", "CORES", "MODE", "CACHE"), rows, empty="no hosts; to add one, run: swarm hosts add PLACE")


@hosts.command(
    cls=Command,
    short_help="Stop trusting a host, and delete its cache.",
    examples=[("remove a server", "swarm hosts remove lab1")],
)
@click.argument("values", metavar="PLACE...", nargs=-1, required=True)
def remove(values: tuple[str, ...]) -> int:
    """Stop trusting a host, and delete its cache, which has copies of your code and files.

    The trust is withdrawn even if the host cannot be reached. Stop any program that is using the host first, because
    it keeps trusting the host until it ends.
    """
    places = _parse_places(values)
    removed = {place: _withdraw_trust(place) for place in places}  # the user may interrupt a slow login
    return _apply(lambda place: _clean_host(place, removed[place]), places)


def _parse_places(values: Sequence[str]) -> list[Place]:
    if "ssh" in values:
        raise ConfigurationError("a command must be quoted", hint=f"use {shell.quote(' '.join(values))}")
    return [Place(text) for text in dict.fromkeys(place.text for place in resolve_places(values))]


def _apply(action: Callable[[Place], None], places: Sequence[Place]) -> int:
    """Run an action for each place, even if it fails for some, and return the exit code."""
    exit_code = 0
    for place in places:
        try:
            action(place)
        except SwarmError as exc:
            print_error(str(exc), exc.hint)
            exit_code = EXIT_REFUSED
    return exit_code


def _add_host(place: Place) -> None:
    identity = identify_place(place)
    earlier = read_added_hosts().get(identity)
    test = subprocess.run([sys.executable, "-P", "-c", _TEST_PROGRAM, place.text], stdout=subprocess.PIPE, check=False)
    if test.returncode:
        outcome = "it was not added" if earlier is None else "it is still trusted"
        hint = f"check that this works: {shell.join([*place.words, 'uname'])}"
        raise SwarmError(f"the test call on {place.text} failed; {outcome}", hint=hint)
    cores, mode = json.loads(test.stdout.splitlines()[-1])
    secret = secrets.token_hex() if earlier is None else earlier.secret  # --resume needs it for earlier results
    _save_host(AddedHost(place.text, identity, secret, cores, mode))
    click.echo(f"Added {place.text} ({number_of(cores, 'core')}, {mode}). To use it, run:")
    click.echo(f"  swarm python --on {shell.quote(place.text)} SCRIPT")


def _save_host(host: AddedHost) -> None:
    store = locate_store()
    hint = "to choose another directory, set XDG_CONFIG_HOME"
    try:
        store.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        store.mkdir(mode=0o700, exist_ok=True)
        write_private(locate_record(host.identity), msgspec.json.encode(host))
    except OSError as exc:
        raise SwarmError(f"cannot write to {store}: {exc.strerror}; {host.place} was not added", hint=hint) from None
    if host.identity not in read_added_hosts():
        raise SwarmError(f"{store} cannot keep a file private; {host.place} was not added", hint=hint)


def _describe_cache(host: AddedHost) -> list[str]:
    place = Place(host.place)
    if find_added_host(place) != host:
        return ["unknown: this name now leads elsewhere"]
    if place.is_queued:
        return ["not measured: that needs a job"]
    try:
        sizes = measure_cache(place)
    except SwarmError as exc:
        return [f"unknown: {exc}"]
    return [f"{format_bytes(size_bytes)} in {path}" for path, size_bytes in sizes.items()] or ["empty"]


def _withdraw_trust(place: Place) -> list[AddedHost]:
    """Delete and return the records with a place's name or identity. The name may have been given to another host."""
    identity = _find_identity(place)
    removed = [host for host in read_added_hosts().values() if host.place == place.text or host.identity == identity]
    for host in removed:
        locate_record(host.identity).unlink()
    click.echo(f"{place.text} is no longer trusted." if removed else f"{place.text} is not an added host.")
    return removed


def _clean_host(place: Place, removed: Sequence[AddedHost]) -> None:
    identity = _find_identity(place)
    if any(host.identity != identity for host in removed):
        hint = "to delete it, repeat this command with the old host's address"
        raise SwarmError(f"{place.text} now leads elsewhere, so the old host's cache remains", hint=hint)
    if place.is_queued:
        print_notice("Waiting for a job that deletes the cache. Other nodes' own disks keep their copies.")
    # The command with which it was added may choose other directories.
    places = {place, *(Place(host.place) for host in removed)}
    try:
        size_bytes = sum(delete_cache(one) for one in places if _find_identity(one) == identity)
    except SwarmError as exc:
        hint = f"if the name is right, try again: swarm hosts remove {shell.quote(place.text)}"
        raise SwarmError(f"cannot delete the cache on {place.text}: {exc}", hint=hint) from None
    click.echo(f"Deleted {format_bytes(size_bytes)} on {place.text}." if size_bytes else f"{place.text} has no cache.")


def _find_identity(place: Place) -> str | None:
    with contextlib.suppress(ConfigurationError):
        return identify_place(place)
    return None
