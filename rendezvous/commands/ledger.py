"""``swarm-root migrate``: the ledger's tables brought up to this version, checked, copied to a file and back."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from rendezvous.commands.base import open_ledger_engine, options
from rendezvous.commands.help import Group
from swarm.errors import ConfigurationError

if TYPE_CHECKING:
    from sqlalchemy.engine import Engine

    from rendezvous.settings import RootSettings

#: What ``migrate --check`` exits with where tables are to be changed.
EXIT_BEHIND: Final = 1


@click.group(
    cls=Group,
    invoke_without_command=True,
    epilog="""\b
Examples:
  # bring the tables up to this version; run does it too
  swarm-root migrate
  # say what that would do, and exit with 1 where it would do something
  swarm-root migrate --check --ledger postgresql://db.example/swarm
  # copy the ledger to a file while roots run
  swarm-root migrate backup /backups/ledger-1
  # … and back, with all roots stopped
  swarm-root migrate restore /backups/ledger-1
""",
)
@click.option("--check", is_flag=True, help="change nothing; exit with 1 where tables are to be changed")
@options("data", "ledger")
@click.pass_context
def migrate(context: click.Context, /, check: bool, settings: RootSettings) -> None:
    """Bring the ledger's tables up to date; copy it and back.

    The options --data and --ledger come before backup or restore, too.
    """
    context.obj = settings
    if context.invoked_subcommand is not None:
        if check:
            raise ConfigurationError("--check goes with no backup and no restore", hint="leave one of them out")
        return
    from rendezvous.ledger.db.migrate import look
    from rendezvous.ledger.db.migrate import migrate as bring_up

    with existing_ledger(settings) as (engine, where):
        found = look(engine) if check else bring_up(engine)
    if not found.missing:
        click.echo(f"the ledger at {where} is this version's (tables {found.present})")
        return
    was = "has no tables yet" if found.present is None else f"has tables {found.present}"
    if check:
        click.echo(f"the ledger at {where} {was}; this version would apply {', '.join(found.missing)}")
        context.exit(EXIT_BEHIND)
    click.echo(f"the ledger at {where} {was.replace('has', 'had', 1)}; applied {', '.join(found.missing)}")


@migrate.command(
    examples=[
        ("to a file that isn't there yet", "swarm-root migrate backup /backups/ledger-1"),
        ("of roots that share one", "swarm-root migrate --ledger postgresql://db.example/swarm backup /backups/one"),
    ]
)
@click.argument("file", type=click.Path(path_type=Path))
@click.pass_obj
def backup(settings: RootSettings, file: Path) -> None:
    """Copy the ledger to FILE, as it is at one moment; roots may be running.

    PostgreSQL's pg_dump does it where the ledger is there. Keep swarm.key and the blocks as well: a ledger without them
    names results that nobody has.
    """
    from rendezvous.ledger.backup import back_up

    with existing_ledger(settings) as (engine, where):
        size_bytes = back_up(engine, file)
    click.echo(f"copied the ledger at {where} to {file}, {size_bytes} bytes")


@migrate.command(
    examples=[
        ("with all roots stopped", "swarm-root migrate restore /backups/ledger-1"),
        ("of roots that share one", "swarm-root migrate --ledger postgresql://db.example/swarm restore /backups/one"),
    ]
)
@click.argument("file", type=click.Path(path_type=Path, exists=True, dir_okay=False))
@click.pass_obj
def restore(settings: RootSettings, file: Path) -> None:
    """Replace the ledger by the copy in FILE. All roots must be stopped; what came after the copy is forgotten.

    Tasks that were completed since are done again. In a swarm that pays, the chain is looked at before anything is
    paid twice.
    """
    from rendezvous.ledger.backup import restore as put_back
    from swarm.protocol.identity import lock_directory

    with existing_ledger(settings, existing=False) as (engine, where):
        alone = lock_directory(settings.data) if engine.dialect.name == "sqlite" else contextlib.nullcontext()
        with alone:
            put_back(engine, file)
    click.echo(f"the ledger at {where} is the copy in {file}")


@contextlib.contextmanager
def existing_ledger(settings: RootSettings, *, existing: bool = True) -> Iterator[tuple[Engine, str]]:
    """The ledger's database, and its name; one that must exist isn't made by looking for it."""
    from rendezvous.ledger.db.errors import name_of

    with open_ledger_engine(settings, migrates=False) as engine:
        where = name_of(engine.url)
        if existing and engine.dialect.name == "sqlite" and not Path(engine.url.database or "").exists():
            raise ConfigurationError(f"there is no ledger at {where}", hint="name it with --ledger or --data")
        yield engine, where
