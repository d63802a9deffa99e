"""The data directories of hosts that share a home directory."""

import socket

import pytest

from swarm.cli.worker.program import EXIT_LOCKED, main
from swarm.protocol.identity import lock_directory, open_identity
from swarm.worker import directory
from swarm.worker.directory import Host, claim_directory, find_directory, record_host
from swarm.worker.settings import PAUSE_FILE

H1, H2 = Host("h1", "first"), Host("h2", "second")
LINK = "http://127.0.0.1:9"


@pytest.fixture
def default(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("XDG_DATA_HOME", "SWARM_DATA"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(directory, "_is_mounted_by_one_machine", lambda _: False)
    return tmp_path / ".local/share/task-swarm/worker"


def test_first_host_keeps_the_existing_keys(default):
    with open_identity(default) as released:
        pass

    assert claim_directory(default, H1) == default
    assert claim_directory(default, H2) == find_directory(default, H2) == default.with_name("worker@h2")
    with open_identity(find_directory(default, Host("h1", "after a reboot"))) as identity:
        assert identity.address == released.address


def test_naming_another_hosts_directory_does_not_take_it_over(default):
    record_host(claim_directory(default, H1), H2)

    assert find_directory(default, H1) == default


def test_renamed_host_keeps_the_directory_on_its_own_disk(default, monkeypatch):
    monkeypatch.setattr(directory, "_is_mounted_by_one_machine", lambda _: True)
    claim_directory(default, H1)

    assert claim_directory(default, H2) == default
    with lock_directory(default):
        record_host(default, H2)
        assert find_directory(default, Host("renamed while running", H2.boot)) == default
        assert claim_directory(default, H1) != default  # as on the machine that exports the home directory
    assert find_directory(default, Host("h3", "third")) != default


def test_commands_act_on_this_hosts_worker(default):
    with open_identity(claim_directory(default, H1)):
        assert main(["pause"]) != 0
        with open_identity(claim_directory(default, Host(socket.gethostname(), ""))) as own:
            pass
        assert main(["pause"]) == 0

    assert (own.directory / PAUSE_FILE).exists()
    assert not (default / PAUSE_FILE).exists()


def test_locked_directory_names_its_host_or_the_remedy_for_slurm(default, monkeypatch, capsys):
    with lock_directory(claim_directory(default, H1)):
        assert main([LINK, "--data", str(default)]) == EXIT_LOCKED
    assert "the host h1" in capsys.readouterr().err

    monkeypatch.setenv("SLURM_JOB_ID", "7")
    with lock_directory(claim_directory(default, Host(socket.gethostname(), ""))):
        assert main([LINK]) == EXIT_LOCKED
    assert "--ntasks-per-node=1" in capsys.readouterr().err
