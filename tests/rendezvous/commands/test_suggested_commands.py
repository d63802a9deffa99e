"""The commands that ``swarm-root`` prints work when they are pasted."""

from __future__ import annotations

from pathlib import Path

import click
import pytest

from harness.preloaded import run
from harness.scene import command
from harness.terminal import Terminal
from rendezvous.cli import cli
from rendezvous.commands.location import DATA_COMMANDS, LEDGER_COMMANDS, add_location
from rendezvous.settings import RootSettings

DATA = Path("/srv/new root")


@pytest.mark.parametrize("name", LEDGER_COMMANDS + DATA_COMMANDS)
def test_a_command_gets_the_options_that_it_takes(name: str) -> None:
    found = cli
    for word in name.split():
        found = found.get_command(click.Context(found), word)
    text = add_location(RootSettings(data=DATA, ledger="postgresql://db.example/swarm"), f"run: swarm-root {name} X")

    has_ledger = any(param.name == "ledger" for param in found.params)
    ledger = " --ledger postgresql://db.example/swarm" if has_ledger else ""
    assert any(param.name == "data" for param in found.params)
    assert text == f"run: swarm-root {name} --data '/srv/new root'{ledger} X"


@pytest.mark.parametrize("url", ["postgresql://ann:secret@db.example/swarm", "postgresql:///swarm?password=secret"])
def test_a_password_is_not_printed(url: str) -> None:
    assert add_location(RootSettings(data=DATA, ledger=url), "swarm-root gc").endswith("--ledger YOUR_LEDGER_URL")


@pytest.mark.slow
def test_the_install_lines_of_an_invite_are_not_wrapped(tmp_path: Path) -> None:
    data = ("--data", str(tmp_path / "root"))
    run("swarm-root", "init", *data).check_returncode()
    with Terminal([*command("swarm-root"), "invite", "--url", "https://root.example", *data], columns=80) as terminal:
        assert terminal.wait() == 0

    link, _, shell, _, powershell = terminal.lines
    assert link in shell
    assert link in powershell
