"""The ``migrate`` commands, which migrate, back up and restore the ledger."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

import click

from rendezvous.commands.access import print_confirm_step
from rendezvous.commands.base import open_ledger_engine, options, print_text
from rendezvous.commands.help import Group
from swarm.errors import ConfigurationError

if TYPE_CHECKING:
    from sqlalchemy.engine import Engine

    from rendezvous.settings import RootSettings

#: Exit code of ``migrate --check`` if migrations are pending.
EXIT_MIGRATIONS_PENDING: Final = 1


@click.group(
    cls=Group,
    invoke_without_command=True,
    epilog="""\b
Examples:
  # apply pending migrations (run also does this for SQLite)
  swarm-root migrate
  # list pending migrations without applying them
  swarm-root migrate --check --ledger postgresql://db.example/swarm
  # back up the ledger while roots are running
  swarm-root migrate backup /backups/ledger-1
  # restore it, after stopping all roots
  swarm-root migrate restore /backups/ledger-1
""",
)
@click.option("--check", is_flag=True, help="Change nothing, and exit with code 1 if migrations are pending.")
@options("data", "ledger")
@click.pass_context
def migrate(context: click.Context, /, check: bool, settings: RootSettings) -> None:
    """Migrate, back up or restore the ledger.

    Without a subcommand, applies pending schema migrations. Unlike `swarm-root upgrade`, this does not back up a
    PostgreSQL ledger first. Put --data and --ledger before the subcommand.
    """
    context.obj = settings
    if context.invoked_subcommand is not None:
        if check:
            raise ConfigurationError("--check cannot be used with backup or restore", hint="remove one of them")
        return
    from rendezvous.ledger.db.migrate import migrate as migrate_ledger
    from rendezvous.ledger.db.migrate import migration_state

    with existing_ledger(settings) as (engine, ledger_name):
        schema = (
            migration_state(engine) if check else migrate_ledger(engine, keeps_copy=engine.dialect.name == "sqlite")
        )
    if not schema.missing:
        print_text(f"the ledger at {ledger_name} is up to date (schema {schema.present})")
        return
    state = "has no tables yet" if schema.present is None else f"has schema {schema.present}"
    if check:
        print_text(f"the ledger at {ledger_name} {state}; pending migrations: {', '.join(schema.missing)}")
        context.exit(EXIT_MIGRATIONS_PENDING)
    print_text(f"the ledger at {ledger_name} {state.replace('has', 'had', 1)}; applied {', '.join(schema.missing)}")


@migrate.command(
    examples=[
        ("back up to a new file", "swarm-root migrate backup /backups/ledger-1"),
        ("with PostgreSQL", "swarm-root migrate --ledger postgresql://db.example/swarm backup /backups/one"),
    ]
)
@click.argument("file", type=click.Path(path_type=Path))
@click.pass_obj
def backup(settings: RootSettings, file: Path) -> None:
    """Write a snapshot of the ledger to FILE.

    Roots can keep running. PostgreSQL ledgers are copied with pg_dump. The snapshot does not include swarm.key or the
    stored results; use `swarm-root backup` for a full backup.
    """
    from rendezvous.ledger.backup import back_up

    with existing_ledger(settings) as (engine, ledger_name):
        size_bytes = back_up(engine, file)
    print_text(f"copied the ledger at {ledger_name} to {file}, {size_bytes} bytes")


@migrate.command(
    examples=[
        ("after stopping all roots", "swarm-root migrate restore /backups/ledger-1"),
        ("with PostgreSQL", "swarm-root migrate --ledger postgresql://db.example/swarm restore /backups/one"),
    ]
)
@click.argument("file", type=click.Path(path_type=Path, exists=True, dir_okay=False))
@click.pass_obj
def restore(settings: RootSettings, file: Path) -> None:
    """Replace the ledger with the snapshot in FILE.

    Stop all roots first. Changes made since the snapshot are lost, and tasks completed since then run again. A paid
    swarm checks the chain first, so that nothing is paid twice. Keys, permissions and new work are suspended until you
    run `swarm-root recovery confirm`.
    """
    from rendezvous.ledger.backup import restore as restore_ledger
    from swarm.protocol.identity import lock_directory

    with existing_ledger(settings, existing=False) as (engine, ledger_name):
        lock = lock_directory(settings.data) if engine.dialect.name == "sqlite" else contextlib.nullcontext()
        with lock:
            restore_ledger(engine, file)
    print_text(f"restored the ledger at {ledger_name} from {file}")
    print_confirm_step(settings)


@contextlib.contextmanager
def existing_ledger(settings: RootSettings, *, existing: bool = True) -> Iterator[tuple[Engine, str]]:
    """Yield the unmigrated ledger and its display name. With ``existing``, a missing SQLite file is an error."""
    from rendezvous.ledger.db.errors import name_of

    with open_ledger_engine(settings, migrates=False) as engine:
        ledger_name = name_of(engine.url)
        if existing and engine.dialect.name == "sqlite" and not Path(engine.url.database or "").exists():
            raise ConfigurationError(
                f"there is no ledger at {ledger_name}", hint="set its location with --ledger or --data"
            )
        yield cast("Engine", engine), ledger_name
