"""``swarm-root backup``, ``restore`` and ``upgrade``: the whole of a root, where ``migrate`` is about its ledger."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from rendezvous.commands.base import find, options
from rendezvous.commands.help import Command
from rendezvous.commands.ledger import existing_ledger

if TYPE_CHECKING:
    from sqlalchemy.engine import Engine

    from rendezvous.backup import Batches
    from rendezvous.settings import RootSettings

__all__ = ["COMMANDS"]

_PLACE = click.Path(path_type=Path, file_okay=False)


def _progress(batches: Batches, length: int) -> AbstractContextManager[Batches]:
    return click.progressbar(batches, length=length, label="blocks", file=sys.stderr, hidden=not sys.stderr.isatty())


@click.command(
    cls=Command,
    examples=[
        ("all that the swarm needs, while it runs; again, only what is new", "swarm-root backup /backups/swarm"),
        ("with a ledger on PostgreSQL", "swarm-root backup /backups/swarm --ledger postgresql://db.example/swarm"),
    ],
)
@click.argument("directory", type=_PLACE)
@options("data", "ledger")
def backup(settings: RootSettings, directory: Path) -> None:
    """Copy all that the swarm needs, while it runs.

    Keys, ledger and blocks go to DIRECTORY. The same DIRECTORY again is brought up to date. What the root is started
    with isn't in it, nor are files that lie elsewhere (--tls-key, --psk, --chain-key).
    """
    with existing_ledger(settings) as (engine, where):
        _back_up(settings, engine, where, directory)


def _back_up(settings: RootSettings, engine: Engine, where: str, directory: Path) -> None:
    from rendezvous.backup import back_up_all

    root = find(settings)
    click.echo(f"copying the ledger at {where}, then the blocks", err=True)
    written = back_up_all(root, engine, directory, progress=_progress)
    click.echo(f"{directory} has the swarm {root.swarm.name} as it is now; new blocks: {written}")
    if root.copies.exists():
        click.echo("results are in a Kubo (--ipfs), which isn't in it: copy its repository as well", err=True)


@click.command(
    cls=Command,
    examples=[
        ("on another machine; then start it as before", "swarm-root restore /backups/swarm --data /srv/root"),
        (
            "with the ledger in an empty database",
            "swarm-root restore /backups/swarm --data /srv/root --ledger postgresql://db.example/swarm",
        ),
    ],
)
@click.argument("backup", type=click.Path(path_type=Path, file_okay=False, exists=True))
@options("data", "ledger")
def restore(settings: RootSettings, backup: Path) -> None:
    """Make a new data directory of a BACKUP. Nothing is overwritten.

    It is the same swarm, with its key, and from its first start on the only one: workers find it by themselves, at
    whatever address, as long as some peer of the swarm can be reached; the root that the backup is of ends when it is
    started again. To try a backup out, start it with --p2p off: nobody hears of it.
    """
    from rendezvous.backup import restore_all
    from rendezvous.directory import ledger_url_in
    from rendezvous.ledger.db.engine import open_engine

    engine = open_engine(settings.ledger or ledger_url_in(settings.data))
    try:
        restore_all(backup, settings.data, engine, progress=_progress)
    finally:
        engine.dispose()
    root = find(settings)
    start = shlex.join(["swarm-root", "run", "--data", str(root.path)])
    click.echo(f"{root.path} holds the swarm {root.swarm.name} as it was backed up; start it as before, by: {start} …")
    if root.swarm.url is not None:
        click.echo(f"it takes the place of the root at {root.swarm.url}; to only look at it, add --p2p off")


@click.command(
    cls=Command,
    examples=[("with the new version installed and all roots stopped", "swarm-root upgrade /backups/swarm")],
)
@click.argument("directory", type=_PLACE)
@options("data", "ledger")
def upgrade(settings: RootSettings, directory: Path) -> None:
    """Back up, then bring the ledger up to this version.

    The backup goes to DIRECTORY. All roots must be stopped. Where the ledger is this version's already, nothing is
    done.
    """
    from rendezvous.directory import LEDGER_COPY
    from rendezvous.ledger.backup import refuse_running
    from rendezvous.ledger.db.migrate import look, migrate
    from swarm.protocol.identity import lock_directory

    with lock_directory(find(settings).path), existing_ledger(settings) as (engine, where):
        found = look(engine)
        if not found.missing:
            click.echo(f"the ledger at {where} is this version's (tables {found.present}); nothing is to be done")
            return
        refuse_running(engine)
        click.echo(f"the ledger at {where} has tables {found.present}; to apply: {', '.join(found.missing)}")
        _back_up(settings, engine, where, directory)
        way_back = directory / f"ledger.before-{found.missing[0]}"  # the next backup replaces its own
        _keep_as(way_back, directory / LEDGER_COPY)
        migrate(engine, keeps_copy=False)
    click.echo(f"the ledger is this version's (tables {found.missing[-1]}); start the roots")
    where_it_is = ["--data", str(settings.data), *([] if settings.ledger is None else ["--ledger", where])]
    back = shlex.join(["swarm-root", "migrate", *where_it_is, "restore", str(way_back)])
    click.echo(f"to go back, install the earlier version and: {back}")


def _keep_as(name: Path, file: Path) -> None:
    """Keep a file under another name, too."""
    try:
        os.link(file, name)
    except OSError:  # it is there from an earlier try, or the file system has no links
        shutil.copy(file, name)


COMMANDS = (backup, restore, upgrade)
