"""What the commands of ``swarm`` have in common: lazy loading, examples in the help, errors that help, exit codes.

A command's module is imported when the command is asked for, and imports what is slow (httpx, rich) when it runs: help
and usage errors stay quick. This module knows no command.
"""

from __future__ import annotations

import contextlib
import importlib
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from swarm.cli.help import COMMAND_SECTIONS
from swarm.errors import (
    BadRun,
    ConfigurationError,
    DoorRefused,
    DoorUnreachable,
    MalformedInput,
    SwarmError,
    UnreachableError,
)
from swarm.model import RefusalCode
from swarm.process.command_line import EXIT_INTERRUPTED, EXIT_USAGE, Command, SectionedGroup, complain
from swarm.process.command_line import run as run_program

if TYPE_CHECKING:
    from swarm.client import Client

__all__ = [
    "EXIT_INTERRUPTED",
    "Command",
    "LazyGroup",
    "acceptance_option",
    "as_json",
    "complain",
    "connect",
    "explained",
    "is_logged_in",
    "job_argument",
    "latest_job",
    "named_job",
    "named_task",
    "run",
]

#: The door said no, or some of what was asked for can't be had.
EXIT_REFUSED: Final = 1
EXIT_NO_DOOR: Final = 3
#: A job that was waited for has ended, and some of its tasks gave nothing.
EXIT_TASKS_FAILED: Final = 4
#: The key isn't known, or was revoked.
EXIT_KEY: Final = 5
#: The job finished, but a field broke or the run is bad.
EXIT_FIELD_DROPPED: Final = 6

#: Of a job or task.
_ID: Final = re.compile("[0-9a-f-]{36}")

KEY_REFUSALS: Final = frozenset({"unauthorized", "key_revoked"})

Decorated = TypeVar("Decorated", bound=Callable[..., Any])


class LazyGroup(SectionedGroup):
    """A group that imports a command when it is asked for.

    Args:
        lazy: command name → ``module:attribute``, in the order of the help.
        former: a command's former name → today's; it works as ever, and no help names it.
    """

    command_sections = COMMAND_SECTIONS

    def __init__(
        self, *args: Any, lazy: Mapping[str, str], former: Mapping[str, str] = MappingProxyType({}), **kwargs: Any
    ) -> None:
        super().__init__(*args, **kwargs)
        self.lazy = lazy
        self.former = former

    def list_commands(self, ctx: click.Context) -> list[str]:
        """The names of all commands, none of which is imported."""
        return list(self.lazy)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import one command."""
        path = self.lazy.get(self.former.get(cmd_name, cmd_name))
        if path is None:
            return None
        module, attribute = path.split(":")
        command = getattr(importlib.import_module(module), attribute)
        assert isinstance(command, click.Command)  # noqa: S101 -- our own table, not input
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command, or name the nearest ones."""
        try:
            return super().resolve_command(ctx, args)
        except click.NoSuchCommand as fault:
            raise click.NoSuchCommand(fault.command_name, possibilities=self.lazy, ctx=ctx) from None


def run(command: click.Command, arguments: Sequence[str] | None = None, *, program: str) -> int:
    """Run a command line, and say what went wrong; returns the exit code."""

    def explain(fault: SwarmError) -> tuple[str | None, int]:
        hint = fault.hint or _hint(fault)
        if isinstance(fault, DoorUnreachable) and program == "swarm" and _is_in_file():
            hint = f"{hint or ''}\nswarm logout forgets it: crawl and submit then start a swarm of their own"
        return hint, _exit_code(fault)

    return run_program(command, arguments, program=program, explain=explain)


def _hint(fault: SwarmError) -> str | None:
    if isinstance(fault, DoorRefused):
        if fault.code in KEY_REFUSALS:
            return "ask the operator for a key, then: swarm login URL"
        if fault.retry_after_s:
            return f"try again in {fault.retry_after_s:.0f} s"
        if fault.code == RefusalCode.NOT_FOUND:
            return "swarm ls lists your jobs, swarm ls JOB the tasks of one, swarm schedule list your schedules"
        return f"the door's code for this is {fault.code}"
    return None


def _exit_code(fault: SwarmError) -> int:
    if isinstance(fault, BadRun):
        return EXIT_FIELD_DROPPED
    if isinstance(fault, UnreachableError):
        return EXIT_NO_DOOR
    if isinstance(fault, DoorRefused) and fault.code in KEY_REFUSALS:
        return EXIT_KEY
    if isinstance(fault, (ConfigurationError, MalformedInput)):
        return EXIT_USAGE
    return EXIT_REFUSED


# ── what commands share ───────────────────────────────────────────────────────────────────────────────────────────


def is_logged_in() -> bool:
    """Whether a door is known: by the profile, or the environment."""
    from swarm.profile import KEY_VARIABLE, URL_VARIABLE, profile_path

    return bool(os.environ.get(URL_VARIABLE) or os.environ.get(KEY_VARIABLE)) or profile_path(os.environ).exists()


def _is_in_file() -> bool:
    """Whether the door is known by the profile alone."""
    from swarm.profile import URL_VARIABLE, profile_path

    return not os.environ.get(URL_VARIABLE) and profile_path(os.environ).exists()


def connect() -> Client:
    """A client for the door and key of the profile or the environment; without them, for what ran here, to look at it.

    Raises:
        ConfigurationError: nobody has logged in, and none ever ran here.
    """
    from swarm.client import Client
    from swarm.profile import read_profile

    if not is_logged_in():
        from swarm.local import LocalSettings, is_there, open_local

        if is_there(os.environ):
            return open_local(LocalSettings(), os.environ)
    profile = read_profile(os.environ)
    return Client(profile.url, profile.key)


def latest_job(client: Client, job: str | None) -> str:
    """The job that was named, by its id or by the schedule whose last run it is; or else one's latest.

    Raises:
        ConfigurationError: there is none yet.
    """
    if job is not None:
        return job if _ID.fullmatch(job) else _last_run(client, job)
    for view in client.jobs():
        return view.id
    raise ConfigurationError("there is no job yet", hint="swarm submit URL makes one")


def _last_run(client: Client, name: str) -> str:
    """The job of a schedule's last run; the name itself where there is no such schedule."""
    try:
        view = client.schedule(name)
    except DoorRefused:
        return name
    if view.job is None:
        raise ConfigurationError(f"{name} hasn't run yet", hint=f"swarm schedule run {name} starts it now")
    return view.job.id


@contextlib.contextmanager
def explained(look: Callable[[DoorRefused], SwarmError]) -> Iterator[None]:
    """Where what is asked for isn't there, look once more, and tell what was found instead.

    Args:
        look: asks the door for something else, and makes the error of it; where that isn't there either, the first
            refusal is told.
    """
    try:
        yield
    except DoorRefused as fault:
        if fault.code != RefusalCode.NOT_FOUND:
            raise
        try:
            told = look(fault)
        except DoorRefused:
            raise fault from None
        raise told from fault


def named_job(client: Client, id_: str) -> contextlib.AbstractContextManager[None]:
    """Look at a job by its id; say so where it is a task's."""

    def look(_: DoorRefused) -> SwarmError:
        return SwarmError(f"{id_} is a task, of the job {client.task(id_).job}", hint=f"swarm show {id_} shows it")

    return explained(look)


def named_task(client: Client, id_: str) -> contextlib.AbstractContextManager[None]:
    """Look at a task by its id; say so where it is a job's."""

    def look(_: DoorRefused) -> SwarmError:
        client.job(id_)
        return SwarmError(f"{id_} is a job; name one of its tasks", hint=f"swarm ls {id_} lists them")

    return explained(look)


job_argument = click.argument("job", required=False)
as_json = click.option("--json", "as_json", is_flag=True, help="Print JSON, for scripts.")
acceptance_option = click.option(
    "--acceptance",
    type=click.Choice(["trust", "spot-check"]),
    help="Take workers' rows as they are, or look some up on the stored pages before they count.  [default: trust]",
)
