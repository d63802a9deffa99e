"""The examples in the help of every program."""

import shlex

import click
import pytest

from rendezvous.cli import cli as root
from swarm.cli.commands import cli
from swarm.cli.worker.program import worker


def walk(context):
    yield context
    if isinstance(group := context.command, click.Group):
        for name in group.list_commands(context):
            yield from walk(click.Context(group.get_command(context, name), parent=context, info_name=name))


@pytest.mark.parametrize("program", [cli, root, worker], ids=["swarm", "swarm-root", "swarm-worker"])
def test_examples_fit_80_columns_and_keep_their_arguments(program):
    for context in walk(click.Context(program)):
        text = context.get_help().partition("Examples:\n")[2]
        assert [line for line in text.splitlines() if len(line) > 80] == []
        commands = [line for line in text.replace("\\\n", "").splitlines() if not line.startswith("  #")]
        if examples := getattr(context.command, "examples", ()):
            assert [shlex.split(line) for line in commands] == [shlex.split(line) for _, line in examples]
