"""The ``swarm-worker pause`` and ``swarm-worker resume`` commands."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click

from swarm.cli.worker.options import data_option, load_settings, suggest_command
from swarm.errors import ConfigurationError
from swarm.protocol.identity import is_locked, read_address
from swarm.system.process.command_line import Command
from swarm.worker.settings import PAUSE_FILE, RELEASE_FILE
from swarm.worker.status import WorkerStatus, describe_stale_worker, read_status

#: The worker checks for a pause, and saves its status, once a second.
CONFIRM_TIMEOUT_S: Final = 10.0
#: For this long, a status may still say "connecting" or "offline" although the worker is taking tasks.
OUTDATED_S: Final = 2.0
POLL_INTERVAL_S: Final = 0.1


@click.command(
    cls=Command,
    examples=[
        ("let the running tasks finish", "swarm-worker pause"),
        ("free the machine at once", "swarm-worker pause --now"),
    ],
    context_settings={"help_option_names": ["-h", "--help"]},
)
@data_option
@click.option(
    "--now", is_flag=True, help="Also end the running tasks. They move to other workers, and lose no attempt."
)
def pause(now: bool, **options: Any) -> None:
    """Stop this machine's worker from taking tasks.

    It finishes the tasks that it holds, ends its idle processes, and stays connected. A restart keeps it paused.
    """
    directory = _find_directory(options)
    (directory / PAUSE_FILE).touch()
    if now:
        (directory / RELEASE_FILE).touch()
    if not is_locked(directory):
        click.echo("Paused. The worker is not running, and will take no tasks when it starts.")
    elif now:
        _wait_for_status(directory, _is_freed)
        click.echo("Paused. The worker has released its tasks, and ended their processes.")
    else:
        _wait_for_status(directory, lambda saved: saved.state == "paused" or _takes_no_tasks(saved))
        click.echo("Paused. The worker finishes the tasks that it holds, and takes no more.")
        click.echo(f"To end them at once, run: {suggest_command('pause', options['data'])} --now")
    click.echo(f"To continue, run: {suggest_command('resume', options['data'])}")


@click.command(
    cls=Command,
    examples=[("take tasks again", "swarm-worker resume")],
    context_settings={"help_option_names": ["-h", "--help"]},
)
@data_option
def resume(**options: Any) -> None:
    """Let a paused worker take tasks again."""
    directory = _find_directory(options)
    (directory / RELEASE_FILE).unlink(missing_ok=True)
    try:
        (directory / PAUSE_FILE).unlink()
    except FileNotFoundError:
        click.echo("The worker was not paused.")
    else:
        click.echo("Resumed.")
    if not is_locked(directory):
        click.echo("It is not running.")


def _takes_no_tasks(saved: WorkerStatus) -> bool:
    return saved.state not in ("idle", "working")


def _is_freed(saved: WorkerStatus) -> bool:
    return _takes_no_tasks(saved) and not (saved.jobs or saved.tasks_running or saved.memory_bytes)


def _wait_for_status(directory: Path, is_confirmed: Callable[[WorkerStatus], object]) -> None:
    started_at = time.monotonic()
    while is_locked(directory):
        saved, _ = read_status(directory) or (None, 0.0)
        waited_s = time.monotonic() - started_at
        if saved is not None and is_confirmed(saved) and (saved.state == "paused" or waited_s > OUTDATED_S):
            return
        if waited_s > CONFIRM_TIMEOUT_S:
            hint = describe_stale_worker(directory) or "it may be suspended or outdated, or its disk may be full"
            raise ConfigurationError("the pause is saved, but the running worker has not confirmed it", hint=hint)
        time.sleep(POLL_INTERVAL_S)


def _find_directory(options: dict[str, Any]) -> Path:
    directory = load_settings(options).data.expanduser()
    read_address(directory)  # fails if this is not a worker's directory
    return directory
