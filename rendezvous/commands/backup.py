"""The ``backup``, ``restore`` and ``upgrade`` commands. Unlike ``migrate``, they cover the whole data directory."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from rendezvous.commands.access import print_confirm_step
from rendezvous.commands.base import apply, find_data_directory, options, print_text
from rendezvous.commands.ledger import existing_ledger
from rendezvous.commands.location import add_location
from swarm.errors import LedgerUnavailable
from swarm.system.process.command_line import Command
from swarm.system.text.terminal import unwrap

if TYPE_CHECKING:
    from sqlalchemy.engine import Engine

    from rendezvous.operations.recovery.backup import Batches
    from rendezvous.settings import RootSettings

_DIRECTORY = click.Path(path_type=Path, file_okay=False)


def _progress(batches: Batches, length: int) -> AbstractContextManager[Batches]:
    stream = unwrap(sys.stderr)
    return click.progressbar(batches, length=length, label="blocks", file=stream, hidden=not stream.isatty())


@click.command(
    cls=Command,
    examples=[
        ("create or update a backup", "swarm-root backup /backups/swarm"),
        ("with a PostgreSQL ledger", "swarm-root backup /backups/swarm --ledger postgresql://db.example/swarm"),
    ],
)
@click.argument("directory", type=_DIRECTORY)
@options("data", "ledger")
def backup(settings: RootSettings, directory: Path) -> None:
    """Back up the keys, ledger and stored results.

    The root can keep running. If DIRECTORY already contains a backup, it is updated incrementally. The backup does not
    include the root's command-line options, or files outside the data directory (--tls-key, --psk, --chain-key).
    """
    from rendezvous.ledger.db.engine import find_sqlite_file
    from swarm.system.files.sqlite_file import keep_readable

    file = find_sqlite_file(find_data_directory(settings).ledger_location(settings.ledger))
    with keep_readable(Path(file)) if file else nullcontext(), existing_ledger(settings) as (engine, ledger_name):
        _back_up(settings, engine, ledger_name, directory)


def _back_up(settings: RootSettings, engine: Engine, ledger_name: str, directory: Path) -> None:
    from rendezvous.ledger.reader import LedgerReader
    from rendezvous.operations.recovery.backup import back_up_all

    root = find_data_directory(settings)
    print_text(f"copying the ledger at {ledger_name}, then the blocks", err=True)
    written = back_up_all(root, engine, directory, progress=_progress)
    print_text(f"backed up swarm {root.swarm.name} to {directory}; new blocks: {written}")
    if root.copies.exists():
        print_text("results stored in Kubo (--ipfs) are not included: back up its repository separately", err=True)
    with suppress(LedgerUnavailable):  # a ledger that has not been migrated has no bucket
        if bucket := LedgerReader(engine, hooks=()).bucket_url():
            print_text(f"results stored in {bucket} are not included: back up the bucket separately", err=True)


@click.command(
    cls=Command,
    examples=[
        ("restore on a new machine", "swarm-root restore /backups/swarm --data /srv/root"),
        ("look at a backup while the root keeps running", "swarm-root restore /backups/swarm --data copy --inspect"),
        (
            "restore a PostgreSQL root's backup into an empty database",
            "swarm-root restore /backups/swarm --data /srv/root --ledger postgresql://db.example/swarm",
        ),
    ],
)
@click.argument("backup", type=click.Path(path_type=Path, file_okay=False, exists=True))
@click.option("--inspect", is_flag=True, help="Make a copy that only serves its jobs, and never replaces the original.")
@options("data", "ledger")
def restore(settings: RootSettings, backup: Path, inspect: bool = False) -> None:
    """Restore a backup into a new data directory.

    Existing data is never overwritten. Once started, the restored root replaces the original. Workers find it
    automatically, even at a new URL, as long as they can reach a peer of the swarm. The original root exits if it is
    started again.

    Keys, permissions and new work are suspended until you run `swarm-root recovery confirm`.

    The ledger must be the same type of database, SQLite or PostgreSQL, as the one that was backed up.

    To test a backup without replacing the original, pass --inspect.
    """
    from rendezvous.directory import ledger_url_in
    from rendezvous.ledger.db.engine import open_engine
    from rendezvous.ledger.models.admin_ops import Pause
    from rendezvous.ledger.policy.pauses import Scope
    from rendezvous.operations.recovery.backup import restore_all

    engine = open_engine(settings.ledger or ledger_url_in(settings.data))
    try:
        restore_all(backup, settings.data, engine, progress=_progress, inspect=inspect)
    finally:
        engine.dispose()
    root = find_data_directory(settings)
    start = add_location(settings, "swarm-root run")
    if inspect:
        apply(settings, Pause(scope=Scope.SWARM, who="restore", why="this is a copy for inspection"))
        print_text(f"copied swarm {root.swarm.name} to {root.path} for inspection; start it with: {start}")
        return
    print_text(f"restored swarm {root.swarm.name} to {root.path}; start it with your usual options: {start} …")
    if root.copies.exists():
        print_text("results stored in Kubo (--ipfs) are not in this backup: restore its repository too", err=True)
    if root.swarm.url is not None:
        print_text(f"it will replace the root at {root.swarm.url}")
    report = add_location(settings, "swarm-root recovery")
    print_text(f"if the swarm pays workers, paid work waits until all payments are accounted for:\n  {report}")
    print_confirm_step(settings)


@click.command(
    cls=Command,
    examples=[("after installing the new version and stopping all roots", "swarm-root upgrade /backups/swarm")],
)
@click.argument("directory", type=_DIRECTORY)
@options("data", "ledger")
def upgrade(settings: RootSettings, directory: Path) -> None:
    """Back up the root, then migrate its ledger.

    The backup is written to DIRECTORY. Stop all roots first. If the ledger is already up to date, this command does
    nothing.
    """
    from rendezvous.directory import LEDGER_COPY
    from rendezvous.ledger.backup import check_no_roots_running
    from rendezvous.ledger.db.migrate import migrate, migration_state
    from swarm.protocol.identity import lock_directory

    with lock_directory(find_data_directory(settings).path), existing_ledger(settings) as (engine, ledger_name):
        schema = migration_state(engine)
        if not schema.missing:
            print_text(f"the ledger at {ledger_name} is up to date (schema {schema.present}); nothing to do")
            return
        check_no_roots_running(engine)
        print_text(
            f"the ledger at {ledger_name} has schema {schema.present}; pending migrations: {', '.join(schema.missing)}"
        )
        _back_up(settings, engine, ledger_name, directory)
        rollback_file = directory / f"ledger.before-{schema.missing[0]}"  # survives the next backup
        _link_or_copy(rollback_file, directory / LEDGER_COPY)
        migrate(engine, keeps_copy=False)
    print_text(f"the ledger is now up to date (schema {schema.missing[-1]}); you can start the roots")
    location_args = ["--data", str(settings.data), *([] if settings.ledger is None else ["--ledger", ledger_name])]
    rollback_command = shlex.join(["swarm-root", "migrate", *location_args, "restore", str(rollback_file)])
    print_text(f"to roll back, install the previous version and run: {rollback_command}")


def _link_or_copy(target: Path, source: Path) -> None:
    try:
        os.link(source, target)
    except OSError:  # left by a previous attempt, or the file system has no hard links
        shutil.copy(source, target)


COMMANDS = (backup, restore, upgrade)
