"""The flags that define a job in ``crawl``, ``submit`` and ``try``, and ``--save``."""

from __future__ import annotations

import functools
import os
import re
from collections.abc import Callable, Iterable, Sequence
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
from click.core import ParameterSource

from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.options import OPTIONS, options_of
from swarm.cli.base import connect, is_logged_in, print_notice, print_warning
from swarm.cli.flags import add_flags
from swarm.cli.references import find_job
from swarm.client.jobs.option_types import Option
from swarm.errors import ConfigurationError
from swarm.system.process.command_line import ARGUMENTS_KEY
from swarm.system.text import shell
from swarm.system.text.ids import FULL_ID, PART_OF_ID

if TYPE_CHECKING:
    from swarm.apps.crawler.jobs.files import JobFile

_UNTESTED_BY_TRY: Final = ("next", "next_param", "detail", "download", "unique")

_save_option: Final = click.option(
    "--save",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE.toml",
    help="Also save the job, without its secrets, so that `swarm run` can repeat it.",
)
#: A host name or an IP address, with any port and path. ``span.price`` and the like are selectors.
_ADDRESS: Final = re.compile(
    r"(?!(?:[abip]|h[1-6]|t[dhr]|d[dlt]|[ou]l|li|div|span|img|table)\.[\w-]+$)"
    r"(?:localhost|[\w-]+(?:\.[\w-]+)+|\[[0-9a-f:]*:[0-9a-f:.]*\]|[\w-]+(?=:[0-9]+(?:/|$)))(?::[0-9]+)?(?:[/?#].*)?",
    re.IGNORECASE,
)
_SCHEME: Final = re.compile(r"[a-z]+://", re.IGNORECASE)


def job_options(name: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Add the job options of the named command, and pass them and the ``urls`` argument to it as a definition."""
    options = options_of(name)
    names = {"urls", *(option.name for option in options)}

    def decorate(command: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(command)
        def with_job(*, save: Path | None = None, **parameters: Any) -> Any:
            job = define_job(name, read_flags(name, click.get_current_context()))
            if save is not None:
                _save_job(job, save)
            return command(job, **{key: value for key, value in parameters.items() if key not in names})

        return add_flags(options)(with_job if name == "try" else _save_option(with_job))

    return decorate


def is_job_file(name: str) -> bool:
    """Return whether an argument is the name of a job file."""
    return name.lower().endswith(".toml") and "://" not in name


def given_values(context: click.Context) -> dict[str, Any]:
    """Return the job options and ``urls`` that are on the command line, in their order there."""
    given = (name for name in context.params if context.get_parameter_source(name) is ParameterSource.COMMANDLINE)
    return {name: context.params[name] for name in given if name in OPTIONS or name == "urls"}


def read_flags(command: str, context: click.Context) -> dict[str, Any]:
    """Return ``given_values`` with the full ID in ``--since``, after checking that no selector lacks its quotes."""
    check_quotes(context.meta.get(ARGUMENTS_KEY, ()), context.params["urls"], options_of(command))
    values = given_values(context)
    # A name is not accepted: when the command is rerun to resume the crawl, it could mean that crawl.
    if PART_OF_ID.fullmatch(since := values.get("since") or "") and not FULL_ID.fullmatch(since):
        with connect() as client:
            values["since"] = find_job(client, since)
        if values["since"] == since:
            raise ConfigurationError(f"--since: job {since} not found", hint="list your jobs with: swarm ls")
    return values


def open_job_file(path: Path) -> JobFile:
    """Read a job file and print its warnings."""
    from swarm.apps.crawler.jobs.files import JobFile

    file = JobFile(path)
    for warning in file.warnings:
        print_warning(warning)
    return file


def warn_of_unmatchable_globs(job: JobDefinition) -> None:
    """Warn about globs that no path or URL can match."""
    for name, globs in (("extract_from", job.extract_from), ("include", job.include), ("exclude", job.exclude)):
        for glob in globs:
            start = glob.partition("*")[0]
            if not start.startswith(("/", "http")) and not "http".startswith(start):
                hint = f"paths start with /; use '/{glob}', or '*{glob}' to match any prefix"
                print_warning(f"{OPTIONS[name].flag} {glob} matches nothing: {hint}")


def define_job(command: str, values: dict[str, Any]) -> JobDefinition:
    """Return the job that a command's flags and ``urls`` describe."""
    first, *others = urls = values.pop("urls")
    if not (is_job_file(first) and os.path.isfile(first)):
        job = JobDefinition(command, urls, values)
    elif command == "try":
        overrides = values | ({"urls": others} if others else {})
        file = open_job_file(Path(first))
        job = file.build_job(overrides, os.environ, command=command)
        if untested := [OPTIONS[name].flag for name in _UNTESTED_BY_TRY if name in file.values]:
            hint = f"swarm run {shell.quote(first)} --max-pages 5 -o sample.jsonl"
            print_notice(f"note: try does not test {', '.join(untested)}; for a short crawl, run: {hint}")
    else:
        raise ConfigurationError(f"{first} is a job file", hint=f"run it with: swarm run {shell.quote(first)}")
    return check_job(job)


def check_job(job: JobDefinition) -> JobDefinition:
    """Check a job against this machine, and return it."""
    from swarm.apps.crawler.extract.fields import check_dependencies

    warn_of_unmatchable_globs(job)
    if job.command == "try" or not is_logged_in():
        check_dependencies(job.extract.values())
    return job


def _save_job(job: JobDefinition, path: Path) -> None:
    from swarm.apps.crawler.jobs.files import write_job_file

    if not is_job_file(path.name):
        raise ConfigurationError(
            f"--save {path}: the name of a job file must end in .toml", hint="to save the rows, use -o"
        )
    variables = write_job_file(job, path)
    print_notice(f"saved the job; to repeat it, run: swarm run {shell.quote(str(path))}")
    for variable, secret in variables.items():
        print_notice(f"  {secret} was left out; set it in the environment variable {variable}")


def check_quotes(arguments: Sequence[str], urls: Sequence[str], options: Iterable[Option]) -> None:
    """Raise ``ConfigurationError`` if some of a command's ``urls`` continue the value of the option before them.

    That happens if the shell splits a selector that has no quotes.
    """
    flags = {
        flag
        for option in options
        if (option.metavar or "").endswith("SELECTOR") or option.name == "example"
        for flag in (option.flag, option.short)
    }

    def is_stray(word: str) -> bool:
        is_source = word == "-" or _SCHEME.match(word) or _ADDRESS.fullmatch(word) or os.path.exists(word)
        return word in urls and not is_source

    for index, argument in enumerate(arguments):
        flag, has_value, value = argument.partition("=")
        rest = [value, *arguments[index + 1 :]] if has_value else arguments[index + 1 :]
        words = [*takewhile(is_stray, rest[1:])] if flag in flags else []
        if 0 < len(words) < len(urls):
            raise ConfigurationError(
                f"{words[0]} is not a URL; the value of {flag} probably needs quotes",
                hint=f"use: {shell.join([flag, ' '.join([rest[0], *words])])}\nif it is a host, add https:// before it",
            )
