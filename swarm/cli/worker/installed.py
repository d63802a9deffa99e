"""The entry point of a worker that the one-line installer has installed."""

from __future__ import annotations

import contextlib
import importlib.util
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarm import __version__
from swarm.cli.worker import program
from swarm.cli.worker.installation import UNDO_FILE, remove_old_versions
from swarm.cli.worker.options import has_options, keep_last_options, load_settings
from swarm.errors import ConfigurationError, DirectoryLocked, SwarmError
from swarm.installer.line import quote_for_powershell
from swarm.installer.selection import PREVIOUS_SELECTION, restore_selection
from swarm.system.process.command_line import print_error
from swarm.system.process.fast_import import configure_process
from swarm.system.process.init import fork_if_init
from swarm.system.text import shell

if TYPE_CHECKING:
    from swarm.system.process.services import Supervisor

#: The first argument when the root's script starts this module.
_AFTER_INSTALL: Final = "after-install"
_SERVICE_OPTION: Final = "--service"
_SERVICE_COMMAND: Final = "install-service"


def list_other_processes(home: Path) -> list[int]:
    """Return the IDs of the processes that run an installation's Python, apart from this one and its parents."""
    import psutil

    own = {os.getpid(), *(parent.pid for parent in psutil.Process().parents())}
    commands = {process.pid: process.info["cmdline"] for process in psutil.process_iter(["cmdline"])}
    return [pid for pid, command in commands.items() if pid not in own and command and home in Path(command[0]).parents]


def finish_installation(home: Path, arguments: Sequence[str]) -> list[str] | None:
    """Return the arguments for ``swarm-worker``, or None if its service has been restarted instead.

    A line without options keeps those of the last run, unless it is for another swarm.
    """
    from swarm.cli.worker.service import find_supervisor

    click.echo(f"Installed version {__version__}. To use the swarm-worker command in a terminal, run:")
    click.echo(f"  {_format_path_command(home)}")
    if importlib.util.find_spec("uv") is not None:
        with contextlib.suppress(ConfigurationError):  # the installed uv still works
            _install_uv()  # its locked version may have changed
    given = [argument for argument in arguments if argument != _SERVICE_OPTION]
    parsed = _parse(given)
    if parsed is None:
        return given
    link, options = parsed
    (home / UNDO_FILE).unlink(missing_ok=True)  # the owner's installation replaces an update that was killed
    directory = load_settings(options).data.expanduser().resolve()
    keeps_options = not has_options(options) and _is_member(directory, link)
    supervisor = find_supervisor(directory)
    has_service = supervisor.path.exists()
    if keeps_options and runs_installation(supervisor.path, home):
        _restart_service(supervisor, directory, home)
        return None
    if not has_service:
        _check_stopped(directory)
    if not has_service and not list_other_processes(home):
        remove_old_versions(home)
    if keeps_options:
        given += keep_last_options(directory)
    return [_SERVICE_COMMAND, *given] if has_service or _SERVICE_OPTION in arguments else given


def _format_path_command(home: Path) -> str:
    if os.name == "nt":
        return f"$env:Path = {quote_for_powershell(f'{home};')} + $env:Path"
    return f'export PATH={shell.quote(str(home))}:"$PATH"'


def _check_stopped(directory: Path) -> None:
    from swarm.protocol.identity import is_locked

    if is_locked(directory):
        raise DirectoryLocked(
            "your worker is already running, and keeps its version and options",
            hint="to change them, stop it and run the line again",
        )


def _parse(arguments: Sequence[str]) -> tuple[str, dict[str, Any]] | None:
    """Return the link and the options, or None if ``swarm-worker`` will reject them or only print its help."""
    if {"-h", "--help", "--version"} & set(arguments):
        return None
    try:
        options = program.worker.make_context("swarm-worker", list(arguments)).params
    except click.UsageError:
        return None
    del options["discover"]
    return options.pop("link") or "", options


def _is_member(directory: Path, link: str) -> bool:
    from swarm.protocol.signing import parse_join_link
    from swarm.worker.api.credentials import read_membership

    member = read_membership(directory)
    return member is not None and member.key_id == parse_join_link(link).key_id


def runs_installation(service_file: Path, home: Path) -> bool:
    """Return whether a service exists, and runs the installer's worker instead of one that was installed otherwise."""
    return service_file.exists() and os.fsencode(home.name) in service_file.read_bytes()


def _restart_service(supervisor: Supervisor, directory: Path, home: Path) -> None:
    """Restart the service with the new version, or else with the previous one."""
    from swarm.cli.worker.service import start_service

    click.echo("Restarting the service with the same options…")
    supervisor.disable()
    is_unused = not list_other_processes(home)
    try:
        start_service(supervisor, directory)
    except ConfigurationError:
        if (home / PREVIOUS_SELECTION).exists():
            click.echo("The new version does not work. Restarting the previous one…")
            restore_selection(home, (home / PREVIOUS_SELECTION).read_text(encoding="utf-8"))
            supervisor.disable()
            supervisor.enable()
        raise
    if is_unused:
        remove_old_versions(home)
    click.echo(f"The worker is running as a service: {supervisor.path}")


def _needs_uv(arguments: Sequence[str]) -> bool:
    """Return whether the arguments start a worker that runs sent code. Only that needs uv."""
    if arguments and arguments[0] == _SERVICE_COMMAND:
        arguments = arguments[1:]
    if arguments and arguments[0] in program.COMMANDS:
        return False
    parsed = _parse(arguments)
    return parsed is not None and load_settings(parsed[1]).runs_sent_code


def _install_uv() -> None:
    from swarm.installer import install

    try:
        install.install_lock(Path(install.__file__).with_name("uv.txt"))
    except install.InstallError as exc:
        raise ConfigurationError("cannot install uv, which sent code needs", hint="\n".join(exc.args[1:])) from None
    importlib.invalidate_caches()


def main() -> int:
    fork_if_init()
    configure_process(supports_windows=True)
    arguments: list[str] | None = sys.argv[1:]
    try:
        if sys.argv[1:2] == [_AFTER_INSTALL]:
            arguments = finish_installation(Path(sys.prefix), sys.argv[2:])
        if arguments is None:
            return 0
        if importlib.util.find_spec("uv") is None and _needs_uv(arguments):
            click.echo("Installing uv, which sent code needs…")
            _install_uv()
    except SwarmError as exc:
        print_error(str(exc), exc.hint)
        return program.exit_code(exc)
    except KeyboardInterrupt:
        return 130
    return program.main(arguments)


if __name__ == "__main__":
    sys.exit(main())
