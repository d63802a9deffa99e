"""Shared code for the ``swarm`` commands: lazy loading, error hints and exit codes.

A command's module is imported on demand, and slow dependencies such as httpx and rich only when the command runs. This
keeps help and usage errors fast.
"""

from __future__ import annotations

import contextlib
import importlib
import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from swarm.cli.flags import add_flags
from swarm.cli.help import COMMAND_SECTIONS, COMMON_OPTIONS
from swarm.client.login import has_login, uses_saved_login
from swarm.client.profile import read_profile, roots_path
from swarm.errors import (
    ApiError,
    ApiUnreachable,
    BadRun,
    ConfigurationError,
    MalformedInput,
    SwarmError,
    UnreachableError,
)
from swarm.model import INVALID_KEY_CODES, RefusalCode
from swarm.system.process.command_line import EXIT_USAGE, Command, SectionedGroup
from swarm.system.process.command_line import run as run_program
from swarm.system.text.terminal import fit

if TYPE_CHECKING:
    from swarm.client.client import Client

#: The root rejected the request, or some of the requested data is unavailable.
EXIT_REFUSED: Final = 1
EXIT_UNREACHABLE: Final = 3
#: The API key is unknown or revoked.
EXIT_KEY: Final = 5
#: The job finished, but a field broke or the run is bad.
EXIT_FIELD_DROPPED: Final = 6


Decorated = TypeVar("Decorated", bound=Callable[..., Any])


class LazyGroup(SectionedGroup):
    """A group that imports its commands on demand.

    Args:
        lazy: Command name → ``module:attribute``.
    """

    command_sections = COMMAND_SECTIONS

    def __init__(self, *args: Any, lazy: Mapping[str, str], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.lazy = lazy

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.lazy)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        path = self.lazy.get(cmd_name)
        if path is None:
            return None
        module, attribute = path.split(":")
        command = getattr(importlib.import_module(module), attribute)
        assert isinstance(command, click.Command)  # noqa: S101 -- our own table, not input
        if isinstance(command, Command):
            command.common_options = COMMON_OPTIONS.get(cmd_name, "")
        return command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse a command line, and say where an option belongs if it comes before its command."""
        commands = [word for word in args if word in self.lazy]
        names_script = any(word.endswith(".py") for word in args)
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as exc:
            if not commands and (names_script or exc.option_name == "--on"):
                commands = ["python"]
            command = self.get_command(ctx, commands[0]) if commands else None
            if command is None or not any(exc.option_name in parameter.opts for parameter in command.params):
                raise
            example = f"{ctx.command_path} {commands[0]} {exc.option_name} …"
            raise click.UsageError(f"the option {exc.option_name} goes after {commands[0]}: {example}", ctx) from None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve a command, suggesting similar names if it does not exist."""
        try:
            return super().resolve_command(ctx, args)
        except click.NoSuchCommand as exc:
            if exc.command_name.endswith(".py") and "python" in self.lazy:
                raise click.UsageError("to run a script, use: swarm python SCRIPT", ctx) from None
            if "python" in self.lazy and _is_python_command(exc.command_name):
                message = f"to run an installed command, use: swarm python {exc.command_name}"
                raise click.UsageError(message, ctx) from None
            raise click.NoSuchCommand(exc.command_name, possibilities=self.lazy, ctx=ctx) from None


def _is_python_command(name: str) -> bool:
    from swarm.apps.programs.launcher.commands import locate_command, read_command

    with contextlib.suppress(ConfigurationError, OSError):
        return (path := locate_command(name)) is not None and bool(read_command(path))
    return False


def run(command: click.Command, arguments: Sequence[str] | None = None, *, program: str) -> int:
    """Run a command line, print any error, and return the exit code."""

    def explain(error: SwarmError) -> tuple[str | None, int]:
        hint = error.hint or _default_hint(error)
        if isinstance(error, ApiError) and error.code == RefusalCode.NO_TRUSTED_WORKER:
            hint = "if the credential protects nothing, add --trust-all-workers to give it to any worker"
        if isinstance(error, ApiUnreachable) and program == "swarm" and uses_saved_login(os.environ):
            hint = f"{hint or ''}\nto use the local swarm instead of this root, run: swarm logout"
        return hint, _exit_code(error)

    return run_program(command, arguments, program=program, explain=explain)


def _default_hint(error: SwarmError) -> str | None:
    if isinstance(error, ApiError):
        if error.code in INVALID_KEY_CODES:
            return "ask the operator for an API key, then run: swarm login URL"
        if error.retry_after_s:
            return f"try again in {error.retry_after_s:.0f} s"
        if error.code == RefusalCode.NOT_FOUND:
            return "list jobs with 'swarm ls', tasks with 'swarm ls JOB', and schedules with 'swarm schedule list'"
        return f"error code: {error.code}"
    return None


def _exit_code(error: SwarmError) -> int:
    if isinstance(error, BadRun):
        return EXIT_FIELD_DROPPED
    if isinstance(error, UnreachableError):
        return EXIT_UNREACHABLE
    if isinstance(error, ApiError) and error.code in INVALID_KEY_CODES:
        return EXIT_KEY
    if isinstance(error, (ConfigurationError, MalformedInput)):
        return EXIT_USAGE
    return EXIT_REFUSED


def print_notice(message: str) -> None:
    """Print a message to stderr, wrapped to the terminal's width."""
    click.echo(fit(message, sys.stderr), err=True)


def print_warning(message: str) -> None:
    """Print a warning to stderr."""
    print_notice(f"warning: {message}")


def is_logged_in() -> bool:
    """Return whether a profile or the environment configures a root."""
    return has_login(os.environ)


def connect(*, timeout_s: float = 30.0) -> Client:
    """Connect to the configured root. If there is none, open the local swarm without workers.

    Raises:
        ConfigurationError: The user is not logged in and has never run a local crawl.
    """
    from swarm.client.client import Client

    if not is_logged_in():
        from swarm.client.local import LocalSettings, local_swarm_exists, open_local

        if local_swarm_exists(os.environ):
            return open_local(LocalSettings(), os.environ)
    profile = read_profile(os.environ)
    return Client(profile.url, profile.key, timeout_s=timeout_s, roots_file=roots_path(os.environ))


@contextlib.contextmanager
def explain_not_found(diagnose: Callable[[ApiError], SwarmError]) -> Iterator[None]:
    """Replace a "not found" error with the more helpful one that a callback returns.

    The callback may query the root. If that query is rejected too, the original error is raised.
    """
    try:
        yield
    except ApiError as exc:
        if exc.code != RefusalCode.NOT_FOUND:
            raise
        try:
            error = diagnose(exc)
        except ApiError:
            raise exc from None
        raise error from exc


def expect_job(client: Client, id_: str) -> contextlib.AbstractContextManager[None]:
    """Return a context that explains a "not found" error if ``id_`` is a task instead of a job."""

    def diagnose(_: ApiError) -> SwarmError:
        return SwarmError(f"{id_} is a task in job {client.task(id_).job}", hint=f"view it with: swarm show {id_}")

    return explain_not_found(diagnose)


def expect_task(client: Client, id_: str) -> contextlib.AbstractContextManager[None]:
    """Return a context that explains a "not found" error if ``id_`` is a job instead of a task."""

    def diagnose(_: ApiError) -> SwarmError:
        client.job(id_)
        return SwarmError(f"{id_} is a job, not a task", hint=f"list its tasks with: swarm ls {id_}")

    return explain_not_found(diagnose)


job_argument = click.argument("job", required=False)
as_json = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
acceptance_option = add_flags(["acceptance"])
