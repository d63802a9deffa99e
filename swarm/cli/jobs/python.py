"""The ``swarm python`` command."""

from __future__ import annotations

import difflib
import itertools
import os
import re
from typing import Any

import click

from swarm.cli.base import Command
from swarm.errors import ConfigurationError

__all__: list[str] = []


@click.command(
    cls=Command,
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
    examples=[
        ("run a script", "swarm python analysis.py --scale 10"),
        ("let its calls read one directory and write another", "swarm python --read data --files results convert.py"),
        ("continue after a crash", "swarm python --resume analysis.py --scale 10"),
        ("run a module, and accept fitted models as results", "swarm python --trust-results -m lab.train"),
    ],
)
@click.option("--local", is_flag=True, help="Use only this machine, even if you are logged in.")
@click.option("--read", multiple=True, metavar="PATH", help="Let calls only read this directory or file. Repeatable.")
@click.option(
    "--files", multiple=True, metavar="PATH", help="Let calls read and write this directory or file. Repeatable."
)
@click.option("--resume", is_flag=True, help="Reuse the previous run's results, where code and data are unchanged.")
@click.option("--dry-run", is_flag=True, help="List the code and files that would be sent. The program does not run.")
@click.option("--env", multiple=True, metavar="NAME", help="Send this environment variable, even a secret. Repeatable.")
@click.option(
    "--trust-results", is_flag=True, help="Unpickle any result, and use only workers that the operator trusts."
)
@click.option("--name", help="The name of the jobs. The default is the program's.")
@click.option("--label", "labels", multiple=True, help="Use only workers that have this label. Repeatable.")
@click.option("--trusted-only", is_flag=True, help="Use only workers that the operator trusts.")
@click.option(
    "--acceptance",
    type=click.Choice(["trust", "spot-check"]),
    help="With spot-check, repeat a sample of the tasks on other workers. The calls must be deterministic.",
)
@click.option("--reward", metavar="AMOUNT", help="The reward per task, such as 20gwei. A chunk of calls is one task.")
@click.option("--budget", metavar="AMOUNT", help="The maximum total of the rewards, over all of the program's pools.")
@click.option("--settle", type=click.Choice(["task", "channel"]), help="Pay for each task on chain, or with vouchers.")
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED, metavar="(SCRIPT | -m MODULE) [ARGS]...")
def python(arguments: tuple[str, ...], local: bool, dry_run: bool, **options: Any) -> None:
    """Run an unchanged Python program, with its pools on the swarm.

    This replaces multiprocessing.Pool, ProcessPoolExecutor and joblib's processes, also inside libraries. It uses the
    python on PATH, whose environment need not have this project. Put these options before the script.
    """
    from swarm.dropin.launcher.launch import launch_program

    if not arguments:
        raise click.UsageError("name a script, or a module with -m")
    shares_files = options["files"] or options["read"]
    if shares_files and os.path.exists(arguments[0]) and any(word.endswith(".py") for word in arguments[1:]):
        _check_script(arguments[0])
    for flag in itertools.takewhile(lambda argument: re.match("-[^cm]", argument), arguments):
        if flag.startswith("--") and flag != "--version":
            known = [name for parameter in python.params for name in parameter.opts]
            raise click.NoSuchOption(flag, possibilities=difflib.get_close_matches(flag, known))
        if re.match(r"-[^WX]*[EIS]", flag):
            raise ConfigurationError(f"Python's option {flag} would keep the pools from being replaced")
    launch_program(arguments, options, is_local=local, is_dry_run=dry_run)


def _check_script(path: str) -> None:
    if not path.endswith((".py", ".pyz")) and not os.access(f"{path}/__main__.py", os.R_OK):
        hint = "--read and --files take one path each, so repeat them: --read data --read models"
        raise ConfigurationError(f"{path} is not a script", hint=hint)
