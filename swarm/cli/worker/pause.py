"""The ``swarm-worker pause`` and ``swarm-worker resume`` commands."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import click

from swarm.cli.worker.options import data_option, suggest_command
from swarm.process.command_line import Command
from swarm.process.settings import load
from swarm.protocol.identity import is_locked, read_address
from swarm.worker.settings import PAUSE_FILE, ROOT_PREFIX, WorkerSettings

__all__: list[str] = []


@click.command(
    cls=Command,
    examples=[("keep the machine for yourself", "swarm-worker pause")],
    context_settings={"help_option_names": ["-h", "--help"]},
)
@data_option
def pause(**options: Any) -> None:
    """Stop this machine's worker from taking tasks.

    It finishes the tasks that it holds, and stays connected. It remains paused after a restart.
    """
    directory = _find_directory(options)
    (directory / PAUSE_FILE).touch()
    if is_locked(directory):
        click.echo("Paused. The worker finishes the tasks that it holds, and takes no more.")
    else:
        click.echo("Paused. The worker is not running, and will take no tasks when it starts.")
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
    try:
        (directory / PAUSE_FILE).unlink()
    except FileNotFoundError:
        click.echo("The worker was not paused.")
    else:
        click.echo("Resumed.")
    if not is_locked(directory):
        click.echo("It is not running.")


def _find_directory(options: dict[str, Any]) -> Path:
    directory = load(WorkerSettings, options, os.environ, other_prefixes=(ROOT_PREFIX,)).data.expanduser()
    read_address(directory)  # fails if this is not a worker's directory
    return directory
