"""The ``swarm python`` command."""

from __future__ import annotations

import difflib
import os
from collections.abc import Callable, Mapping
from typing import Any

import click

from swarm.apps.programs.hosts.places import resolve_places
from swarm.apps.programs.launcher.commands import has_flag, locate_command, split_flags
from swarm.cli.jobs.python_options import OPTIONS, PLACES, start_program
from swarm.errors import ConfigurationError
from swarm.system.process.command_line import Command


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
        ("run an installed command", "swarm python pylint -j 8 src"),
        ("also use two servers that you can reach with ssh", "swarm python --on lab1,lab2 analysis.py"),
        ("use four Slurm jobs of eight cores", "swarm python --on '4*ssh login srun -c8' analysis.py"),
        ("let its calls read one directory and write another", "swarm python --read data --files results convert.py"),
        ("continue after a crash", "swarm python --resume analysis.py --scale 10"),
        ("run a module, and accept fitted models as results", "swarm python --trust-results -m lab.train"),
    ],
)
@_add_options
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED, metavar="(SCRIPT | COMMAND | -m MODULE) [ARGS]...")
def python(arguments: tuple[str, ...], **options: Any) -> None:
    """Run an unchanged Python program, with its pools on the swarm.

    This replaces multiprocessing.Pool, ProcessPoolExecutor and joblib's processes, also inside libraries. It uses the
    python on PATH, or an installed command's own. That environment need not have this project. Put these options
    before the script.
    """
    if not arguments:
        resolve_places(options["on"])  # this says so if --on has taken the script
        raise click.UsageError("name a script, an installed command, or a module with -m")
    if sum(options[name] for name in PLACES) > 1:
        raise click.UsageError("use only one of --local, --with-local and --no-local")
    flags, index = split_flags(arguments)
    if index == 0 and any(word.endswith(".py") for word in arguments[1:]):
        _check_script(arguments[0], options)
    for flag in flags:
        if flag.startswith("--") and flag != "--version":
            known = [name for parameter in python.params for name in parameter.opts]
            raise click.NoSuchOption(flag, possibilities=difflib.get_close_matches(flag, known))
        if has_flag([flag], "EIS"):
            raise ConfigurationError(f"Python's option {flag} would keep the pools from being replaced")
    start_program(arguments, options)


def _check_script(name: str, options: Mapping[str, Any]) -> None:
    """Refuse a word before a script's name that was probably meant as a second value of an option."""
    is_program = os.path.isfile(name) and os.access(name, os.X_OK)
    if name.endswith((".py", ".pyz")) or is_program or os.access(f"{name}/__main__.py", os.R_OK):
        return
    if locate_command(name) is not None:
        return
    if os.path.exists(name) and (options["files"] or options["read"]):
        hint = "--read and --files take one path each, so repeat them:\n--read data --read models"
        raise ConfigurationError(f"{name} is not a script", hint=hint)
    if not os.path.exists(name) and options["on"]:
        hint = f"separate hosts with commas: --on {options['on'][-1]},{name}"
        raise ConfigurationError(f"{name} is not a script or a command", hint=hint)
