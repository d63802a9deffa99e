"""``-h`` and ``--help`` of every command that has many options."""

from __future__ import annotations

import re
from collections.abc import Iterator

import click
import pytest

from harness.preloaded import run
from rendezvous.cli import cli as root_cli
from rendezvous.settings import RootSettings
from swarm.cli.commands import cli
from swarm.cli.worker.program import worker
from swarm.system.process.settings import declared
from swarm.worker.settings import WorkerSettings

PROGRAMS = {"swarm": cli, "swarm-root": root_cli, "swarm-worker": worker}
DOZEN = 12


def list_commands(command: click.Command, *path: str) -> Iterator[tuple[tuple[str, ...], int]]:
    """Yield the subcommand path of each command, and its number of visible options."""
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from list_commands(command.get_command(context, name), *path, name)
    else:
        yield path, sum(isinstance(param, click.Option) and not param.hidden for param in command.params)


def count_options(text: str) -> int:
    return len(re.findall(r"^  -(?!h,)\S", text, re.MULTILINE))


@pytest.mark.slow
@pytest.mark.parametrize("program", PROGRAMS)
def test_short_help_has_examples_and_a_dozen_options_and_long_help_has_all(program: str) -> None:
    def show(*arguments: str) -> str:
        # A new process, because click keeps the help flags of the first context that any test gives to a command.
        result = run(program, *arguments, env={"COLUMNS": "80"})
        assert result.returncode == 0, (arguments, result.stderr)
        return result.stdout

    for path, options in list_commands(PROGRAMS[program]):
        if options <= DOZEN:
            continue
        short, full = show(*path, "-h"), show(*path, "--help")
        assert count_options(full) >= options, path
        examples, _, listed = short.partition("\nCommon options:\n")
        assert examples.count("\n  # ") == min(3, full.count("\n  # ")), path
        assert count_options(listed) == DOZEN, path
        assert listed.endswith(f"Run '{' '.join([program, *path])} --help' for details and all options.\n")


@pytest.mark.parametrize("section", [RootSettings, WorkerSettings])
def test_placeholders_name_the_kind_of_value(section: type) -> None:
    settings = {setting.option: setting for setting in declared(section) if not setting.choices}
    last_words = {option.rpartition("-")[2] for option, setting in settings.items() if setting.metavar is None}

    assert settings["max-disk"].metavar == "SIZE"
    assert last_words <= {"host", "hours", "label", "name", "region", "url"}, "give the setting a metavar"
