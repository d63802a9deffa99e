"""Tests of ``swarm-root``'s help and usage errors."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from rendezvous.cli import cli, run
from rendezvous.commands.base import ENV_PREFIX
from rendezvous.commands.help import COMMAND_SECTIONS, OPTION_SECTIONS
from rendezvous.settings import RootSettings
from swarm.system.process.settings import declared

#: Settings listed under the final "Options" heading.
UNSECTIONED = {"ready_file", "log_level"}
COLUMNS = 80


def leaves(group: click.Group, *path: str) -> Iterator[tuple[str, ...]]:
    """Yield the path of every leaf command."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from leaves(command, *path, name)
        else:
            yield *path, name


@pytest.mark.parametrize("words", list(leaves(cli)), ids=" ".join)
def test_every_command_has_an_example(words: tuple[str, ...], capsys: pytest.CaptureFixture[str]) -> None:
    assert run([*words, "--help"]) == 0

    example = capsys.readouterr().out.split("Examples:")[1]
    assert re.search(rf"swarm-root {words[0]}( .*)?{' '.join(words[1:])}", example)


def test_help_lists_each_command_once_without_truncation(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["--help"]) == 0
    output = capsys.readouterr().out

    listed = [name for section in COMMAND_SECTIONS.values() for name in section]
    assert sorted(listed) == sorted(cli.commands)
    assert not [line for line in output.splitlines()[1:] if "..." in line]
    assert all(len(line) <= COLUMNS for line in output.splitlines())
    assert [line for line in output.splitlines() if line.endswith(":") and not line.startswith(" ")] == [
        "Options:",
        *(f"{title}:" for title in COMMAND_SECTIONS),
    ]


def test_run_help_lists_each_setting_once(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["run", "--help"]) == 0
    output = capsys.readouterr().out

    settings = [setting for setting in declared(RootSettings, prefix=ENV_PREFIX) if not setting.hidden]
    listed = [name for section in OPTION_SECTIONS.values() for name in section]
    assert sorted(listed) == sorted({"share", *(setting.field for setting in settings)} - UNSECTIONED)
    assert all(len(re.findall(rf"^  --{setting.option} ", output, re.MULTILINE)) == 1 for setting in settings)
    assert all(f"\n{title}:\n" in output for title in OPTION_SECTIONS)


def test_init_with_invalid_swarm_of_names_required_files(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["init", "--data", str(tmp_path / "two"), "--swarm-of", str(tmp_path)]) == 2

    stderr = capsys.readouterr().err
    assert f"there is no swarm.key in {tmp_path}" in stderr
    assert "copies of its swarm.key and swarm.json" in stderr
    assert not (tmp_path / "two").exists()


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("invite --use 5", "swarm-root invite has no option --use; did you mean --uses?"),
        ("run --legder x", "swarm-root run has no option --legder; did you mean --ledger?"),
        ("keys add requester alice --allowence 1eth", "has no option --allowence; did you mean --allowance?"),
        ("channel list --rpc http://127.0.0.1:8545", "swarm-root channel list has no option --rpc\n"),
        ("approve-version worker 1 --key-fle x", "has no option --key-fle; did you mean --key-file?"),
        ("migrate backup copy --ledger x", "as in swarm-root migrate --ledger … backup\n"),
        ("run --version", "it goes before run, as in swarm-root --version … run\n"),
    ],
)
def test_unknown_option_suggests_only_applicable_options(
    line: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(line.split()) == 2

    assert message in capsys.readouterr().err


@pytest.mark.parametrize("line", ["", "keys", "queue"])
def test_missing_command_shows_help(line: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(line.split()) == 2

    captured = capsys.readouterr()
    assert captured.out == ""
    assert captured.err.startswith(f"Usage: swarm-root {line}".rstrip())


@pytest.mark.slow
def test_full_disk_on_stdout_gives_one_line_error() -> None:
    program = "import sys; from rendezvous.cli import run; sys.exit(run(['--help']))"
    with open("/dev/full", "w") as full:
        result = subprocess.run(
            [sys.executable, "-c", program], stdout=full, stderr=subprocess.PIPE, text=True, check=False
        )

    assert (result.returncode, result.stderr) == (1, "error: cannot write the output: No space left on device\n")
