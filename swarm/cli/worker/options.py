"""The options that the commands of ``swarm-worker`` share."""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import attrs
import click

from swarm.system.process.command_line import setting_option
from swarm.system.process.settings import Declared, declared, load, split_values
from swarm.system.text import shell
from swarm.worker.settings import ROOT_PREFIX, WorkerSettings

data_option: Final = setting_option(next(setting for setting in declared(WorkerSettings) if setting.field == "data"))


def load_settings(given: Mapping[str, Any]) -> WorkerSettings:
    """Return the settings of this host's worker."""
    from swarm.worker.directory import describe_host, find_directory  # --help does not need it

    settings = load(WorkerSettings, given, os.environ, other_prefixes=(ROOT_PREFIX,))
    if not has_default_data(given):
        return settings
    return attrs.evolve(settings, data=find_directory(settings.data, describe_host()))


def has_default_data(given: Mapping[str, Any]) -> bool:
    return given.get("data") is None and "SWARM_DATA" not in os.environ


def has_options(given: Mapping[str, Any]) -> bool:
    return any(value for name, value in given.items() if name != "data")


def keep_last_options(directory: Path) -> list[str]:
    """Announce and return the last run's arguments, except secrets and those that the environment now sets."""
    from swarm.worker.last_run import read_options

    overridden = {setting.option for setting in declared(WorkerSettings) if setting.variable in os.environ}
    arguments = []
    for option, text in read_options(directory).items():
        words = shlex.split(text)
        is_exact = shell.join(words) == text  # neither a secret's placeholder, nor quoting that shlex misreads
        if is_exact and option not in overridden:
            arguments += words
    if arguments:
        click.echo(f"Keeping the options of the last run: {shell.join(arguments)}")
    return arguments


def list_arguments(setting: Declared, given: Mapping[str, Any], environment: Mapping[str, str]) -> list[str]:
    """Return the arguments that repeat a setting, whether it came from the command line or the environment."""
    value = given.get(setting.field)
    if value is True:  # a flag without a value
        return [f"--{setting.option}"]
    if not value and setting.variable in environment:
        value = environment[setting.variable]
        if setting.many:
            value = split_values(value)
    texts = [value] if isinstance(value, str) else value or []
    return [f"--{setting.option}={text}" for text in texts]


def repeat_options(
    given: Mapping[str, Any], environment: Mapping[str, str], *, without: str | None = None
) -> tuple[list[str], dict[str, str]]:
    """Return the arguments and the variables that give another process the same settings, except one field."""
    arguments = []
    variables = {}
    for setting in declared(WorkerSettings):
        own = list_arguments(setting, given, environment)
        if setting.secret and own:  # other users can list a process's arguments
            variables[setting.variable] = ",".join(argument.partition("=")[2] for argument in own)
        elif setting.field != without:
            arguments += own
    return arguments, variables


def describe_options(
    settings: WorkerSettings, given: Mapping[str, Any], environment: Mapping[str, str]
) -> dict[str, str]:
    """Return, by option, the text for a shell that would restore it at another start. Secrets are left out.

    The text is empty if nothing would be lost without the option.
    """
    described = {}
    for setting in declared(WorkerSettings):
        arguments = list_arguments(setting, given, environment)
        if not arguments:
            continue
        is_default = getattr(settings, setting.field) == setting.default
        if is_default or setting.field in ("data", "payout", "log_level"):
            described[setting.option] = ""
        elif setting.secret:
            described[setting.option] = f"--{setting.option}=…"
        else:
            described[setting.option] = shell.join(arguments)
    return described


def suggest_command(name: str, data: str | None) -> str:
    """Return a command for the worker that the user has selected with ``--data``."""
    return shell.join(["swarm-worker", name, *(() if data is None else ("--data", data))])
