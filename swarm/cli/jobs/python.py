"""The ``swarm python`` command."""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import click

from swarm.cli.base import Command
from swarm.cli.jobs.python_options import OPTIONS, PLACES, start_program
from swarm.errors import ConfigurationError

__all__: list[str] = []


def _add_options(function: Callable[..., None]) -> Callable[..., None]:
    for flag, option in reversed(OPTIONS.items()):
        add_option = click.option(
            flag,
            option.name,
            is_flag=option.is_flag or None,  # False would make the value optional
            multiple=option.is_repeatable,
            metavar=option.metavar,
            type=click.Choice(option.choices) if option.choices else None,
            help=option.help,
        )
        function = add_option(function)
    return function


@click.command(
    cls=Command,
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
    examples=[
        ("run a script", "swarm python analysis.py --scale 10"),
        ("also use two servers that you can reach with ssh", "swarm python --on lab1,lab2 analysis.py"),
        ("use four Slurm jobs of eight cores", "swarm python --on '4*ssh login srun -c8' analysis.py"),
        ("let its calls read one directory and write another", "swarm python --read data --files results convert.py"),
        ("continue after a crash", "swarm python --resume analysis.py --scale 10"),
        ("run a module, and accept fitted models as results", "swarm python --trust-results -m lab.train"),
    ],
)
@_add_options
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED, metavar="(SCRIPT | -m MODULE) [ARGS]...")
def python(arguments: tuple[str, ...], **options: Any) -> None:
    """Run an unchanged Python program, with its pools on the swarm.

    This replaces multiprocessing.Pool, ProcessPoolExecutor and joblib's processes, also inside libraries. It uses the
    python on PATH, whose environment need not have this project. Put these options before the script.
    """
    if not arguments:
        raise click.UsageError("name a script, or a module with -m")
    if sum(options[name] for name in PLACES) > 1:
        raise click.UsageError("use only one of --local, --with-local and --no-local")
    shares_files = options["files"] or options["read"]
    if shares_files and os.path.exists(arguments[0]) and any(word.endswith(".py") for word in arguments[1:]):
        _check_script(arguments[0])
    for flag in _iter_flags(arguments):
        if flag.startswith("--") and flag != "--version":
            known = [name for parameter in python.params for name in parameter.opts]
            raise click.NoSuchOption(flag, possibilities=difflib.get_close_matches(flag, known))
        if re.match(r"-[^WXcm]*[EIS]", flag):
            raise ConfigurationError(f"Python's option {flag} would keep the pools from being replaced")
    start_program(arguments, options)


def _iter_flags(arguments: Iterable[str]) -> Iterator[str]:
    """Yield Python's own options, without the values that follow them."""
    words = iter(arguments)
    for word in words:
        if word == "-" or not word.startswith("-"):
            return
        yield word
        if re.match("-[^WX-]*[cm]", word):
            return
        if re.fullmatch("-[^WX]*[WX]", word):
            next(words, None)


def _check_script(path: str) -> None:
    if not path.endswith((".py", ".pyz")) and not os.access(f"{path}/__main__.py", os.R_OK):
        hint = "--read and --files take one path each, so repeat them: --read data --read models"
        raise ConfigurationError(f"{path} is not a script", hint=hint)
