"""The job that the arguments of ``swarm run`` or ``swarm schedule`` describe."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import click

from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.files import JobFile
from swarm.apps.crawler.jobs.options import OPTIONS, options_of
from swarm.cli.base import is_logged_in
from swarm.cli.crawling.crawl import crawl
from swarm.cli.crawling.submit import submit
from swarm.cli.options.job import check_job, define_job, is_job_file, open_job_file, read_flags
from swarm.cli.options.output import NO_OUTPUT
from swarm.client.jobs.option_types import Kind, Part
from swarm.errors import ConfigurationError

#: Only their flags are used here.
COMMANDS: Final = {"crawl": crawl, "submit": submit}


def read_command(command: str, arguments: Sequence[str]) -> tuple[JobDefinition, dict[str, Any]]:
    """Return the job of a ``crawl`` or ``submit`` command line, and the values of all its flags."""
    with COMMANDS[command].make_context(f"swarm {command}", list(arguments)) as context:
        return define_job(command, read_flags(command, context)), context.params


def read_job_file(
    arguments: Sequence[str], *, schedule_output: Mapping[str, Any] | None = None
) -> tuple[JobDefinition, dict[str, Any]]:
    """Return the job that a file's name and overriding flags describe, and the values of all flags.

    Args:
        arguments: The arguments of ``swarm run``.
        schedule_output: The schedule's own output options, if the job is being scheduled.
    """
    name = next((word for word in arguments if is_job_file(word)), None)
    if name is None and arguments and arguments[0].endswith(".py"):
        raise ConfigurationError(
            f"{arguments[0]} is a script, not a job file",
            hint="to run a program, use: swarm python SCRIPT; for a Scrapy spider, use: swarm runspider FILE",
        )
    if name is None:
        raise ConfigurationError(
            "expected a job file, whose name ends in .toml",
            hint="create one by adding --save job.toml to a crawl or submit command",
        )
    file = open_job_file(Path(name))
    flags = list(arguments)
    flags.remove(name)
    # The default only makes the URLs optional.
    with COMMANDS[file.command].make_context(f"swarm {file.command}", flags, default_map={"urls": [name]}) as context:
        overrides = read_flags(file.command, context)
    if context.params["save"]:
        raise ConfigurationError("--save cannot be used with a job file", hint=f"copy and edit {name} instead")
    ignore = [key for key, value in file.values.items() if value is False and OPTIONS[key].kind is Kind.FLAG]
    if is_logged_in():
        local = (option.name for option in options_of(file.command, Part.LOCAL))
        ignore += _ignore(file, local, "the operator of your swarm controls the settings for local crawls")
    if schedule_output is not None:
        ignore += _ignore_in_schedule(file, overrides, schedule_output)
    return check_job(file.build_job(overrides, os.environ, ignore=ignore)), context.params


def _ignore_in_schedule(file: JobFile, overrides: Mapping[str, Any], schedule_output: Mapping[str, Any]) -> list[str]:
    ignore = _ignore(file, ("strict", "wait", "detach"), "scheduled jobs run on the root")
    output = file.values.get("output", "")
    if schedule_output["output"] is not None:
        ignore += NO_OUTPUT
    elif "output" not in overrides and not (output.startswith(("/", "$")) or "://" in output):
        ignore += _ignore(file, NO_OUTPUT, "the root writes only to an absolute path or a URL")
    return ignore


def _ignore(file: JobFile, names: Iterable[str], reason: str) -> list[str]:
    """Return the names that the file sets, after warning that they have no effect."""
    ignored = [name for name in names if name in file.values]
    if ignored:
        keys = ", ".join(OPTIONS[name].key for name in ignored)
        click.echo(f"warning: {file.path}: ignoring {keys}, because {reason}", err=True)
    return ignored
