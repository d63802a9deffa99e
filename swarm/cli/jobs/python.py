"""The ``swarm python`` command."""

from __future__ import annotations

import difflib
import itertools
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
        ("run a module, and accept fitted models as results", "swarm python --trust-results -m lab.train"),
    ],
)
@click.option("--local", is_flag=True, help="Use only this machine, even if you are logged in.")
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
def python(arguments: tuple[str, ...], local: bool, **options: Any) -> None:
    """Run an unchanged Python program, with its pools on the swarm.

    This replaces multiprocessing.Pool, ProcessPoolExecutor and joblib's processes, also inside libraries. It uses the
    python on PATH, whose environment need not have this project. Put these options before the script.
    """
    from swarm.launcher.launch import launch_program

    if not arguments:
        raise click.UsageError("name a script, or a module with -m")
    for flag in itertools.takewhile(lambda argument: re.match("-[^cm]", argument), arguments):
        if flag.startswith("--") and flag != "--version":
            known = [name for parameter in python.params for name in parameter.opts]
            raise click.NoSuchOption(flag, possibilities=difflib.get_close_matches(flag, known))
        if re.match(r"-[^WX]*[EIS]", flag):
            raise ConfigurationError(f"Python's option {flag} would keep the pools from being replaced")
    launch_program(arguments, options, is_local=local)
