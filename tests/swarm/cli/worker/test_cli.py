"""Tests for the options, messages and exit codes of ``swarm-worker``."""

from __future__ import annotations

import io
import os
import subprocess
import sys
from pathlib import Path

import pytest

from swarm.cli.worker.program import main
from swarm.errors import ApiError, ApiUnreachable, DirectoryLocked, UntrustedSettings
from swarm.protocol.identity import lock_directory
from swarm.system.process.settings import declared
from swarm.worker.settings import WorkerSettings


def test_help_imports_nothing_slow() -> None:
    program = (
        "import sys\nfrom swarm.cli.worker.program import main\nmain(['--help'])\n"
        "slow = ('trio', 'libp2p', 'httpx', 'eth_account', 'structlog')\n"
        "print('SLOW', [name for name in slow if name in sys.modules])"
    )
    process = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True)

    assert "SLOW []" in process.stdout


def test_help_shows_every_setting_examples_and_exit_codes(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--help"]) == 0
    output = capsys.readouterr().out

    for setting in declared(WorkerSettings):
        assert (f"--{setting.option}" in output) is not setting.hidden
        assert (setting.variable in output) is not setting.hidden
    assert "swarm-worker 'https://root.example/join#INVITE.KEYID'" in output
    assert "Another process is using the data directory" in output


@pytest.mark.parametrize("arguments", [["stats"], ["--name", "attic", "status"]])
def test_misspelt_or_misplaced_command_is_explained(capsys: pytest.CaptureFixture[str], arguments: list[str]) -> None:
    assert main(arguments) == 2
    assert "did you mean 'swarm-worker status [OPTIONS]'?" in capsys.readouterr().err


def test_link_can_be_read_from_stdin(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("https://root.example/join#se same.x\n"))

    assert main(["-", "--data", str(tmp_path)]) == 2
    assert "the invite in the join link is damaged" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ([], "has not joined a swarm yet"),
        (["http://127.0.0.1:9", "--slot", "3"], "did you mean --slots?"),
        (["http://127.0.0.1:9", "--slots", "0"], "a whole number from 1 to 256"),
        (["http://127.0.0.1:9", "--p2p", "maybe"], "on or off"),
        (["http://127.0.0.1:9", "--payout", "0x123"], "is not a checksummed Ethereum address"),
        (["http://127.0.0.1:9", "--psk", "/nonexist"], "cannot use the pre-shared key in /nonexist"),
        (["http://127.0.0.1:9", "--listen", "foo"], "cannot listen on foo"),
        (["http://127.0.0.1:9", "--listen", "/ip4/192.0.2.1/tcp/4001"], "cannot listen on 192.0.2.1"),
        (["http://127.0.0.1:9", "--serve-to", "bob"], "--serve-to: bob is not a peer ID"),
        (["http://127.0.0.1:9", "--contact", "me;you"], "is not valid in a User-Agent"),
        (["http://127.0.0.1:9", "--rpc", "localhost:8545"], "--rpc is not an HTTP URL"),
        (["root.example"], "a join link must start with https://"),
        (["https://root.example/join#se same.x"], "the invite in the join link is damaged"),
    ],
)
def test_invalid_arguments_are_explained(
    capsys: pytest.CaptureFixture[str], tmp_path: Path, arguments: list[str], message: str
) -> None:
    assert main([*arguments, "--data", str(tmp_path / "data")]) == 2
    assert message in capsys.readouterr().err
    assert not (tmp_path / "data").exists(), "no keys were created, so no root was contacted"


def test_unknown_environment_variable_gets_suggestion(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SWARM_SLOST", "3")
    assert main(["http://127.0.0.1:9"]) == 2
    assert "did you mean SWARM_SLOTS?" in capsys.readouterr().err


def test_locked_directory_exits_with_6(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    with lock_directory(tmp_path / "data"):
        assert main(["http://127.0.0.1:9", "--data", str(tmp_path / "data")]) == 6
    output = capsys.readouterr().err
    assert str(os.getpid()) in output
    assert "--data" in output


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (ApiUnreachable("http://root", "refused"), 3),
        (ApiError("version_unsupported", "no"), 4),
        (ApiError("key_revoked", "no"), 5),
        (ApiError("invite_invalid", "no"), 2),
        (ApiError("a_code_of_a_later_version", "no"), 2),
        (DirectoryLocked("used"), 6),
        (UntrustedSettings("another key"), 2),
    ],
)
def test_exit_code_for_each_error(error: Exception, code: int) -> None:
    from swarm.cli.worker.program import exit_code

    assert exit_code(error) == code  # type: ignore[arg-type]
