"""The record of added hosts, and their variables. ``ssh -G`` connects to nothing."""

import json
import shutil
import sys

import pytest

from swarm.apps.functions.privacy.variables import list_portable
from swarm.apps.programs.hosts.places import Place
from swarm.apps.programs.hosts.trust import find_added_host, identify_place, locate_record, read_added_hosts
from swarm.cli.base import run
from swarm.cli.commands import cli

CONFIG = "Host lab1 alias\n  HostName 127.0.0.1\n  User maria\nHost *\n  ProxyCommand false\n"


@pytest.fixture(autouse=True)
def _use_own_configuration(tmp_path, monkeypatch, needs_ssh):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    (tmp_path / "ssh_config").write_text(CONFIG)
    (tmp_path / "ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {tmp_path}/ssh_config "$@"\n')
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")


def add(place):
    identity = identify_place(Place(place))
    path = locate_record(identity)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch(0o600)
    path.write_text(json.dumps({"place": place, "identity": identity, "secret": "1"}))
    return path


def test_trust_belongs_to_an_account_or_an_exact_command(monkeypatch):
    for place in ("lab1", "srun -c8", "./connect lab1"):
        add(place)
    monkeypatch.chdir("config")
    trusted = ["lab1", "alias", "maria@127.0.0.1", "ssh -C lab1", "ssh lab1 env SWARM_CORES=4", "srun  -c8"]
    others = ["root@lab1", "ssh -p 2 lab1", "ssh -J gate lab1", "ssh lab1 ssh lab2", "ssh lab1 env SWARM_CORES=4 sudo"]
    others += ["srun -c4", "./connect lab1", "ssh -oWrong=1 lab1"]

    assert [place for place in trusted + others if find_added_host(Place(place))] == trusted


def test_only_a_whole_private_record_outside_the_project_grants_trust(monkeypatch):
    add("a public").chmod(0o644)
    add("a damaged").write_bytes(b'{"place": "\xff')
    path = add("a copy")
    path.rename(path.with_name("backup.json"))
    add("lab1")
    assert [host.place for host in read_added_hosts().values()] == ["lab1"]

    monkeypatch.setenv("XDG_CONFIG_HOME", "config")
    assert not read_added_hosts()


def test_adding_states_the_consequences_and_needs_consent(capsys):
    assert not sys.stdin.isatty()
    assert run(cli, ["hosts", "add", "lab1"], program="swarm") == 2

    errors = capsys.readouterr().err
    assert "run code on this machine" in errors
    assert "pass --yes" in errors
    assert not read_added_hosts()


@pytest.mark.parametrize(("user", "error"), [("maria", "cannot delete the cache"), ("other", "now leads elsewhere")])
def test_trust_is_withdrawn_even_if_the_cache_cannot_be_deleted(tmp_path, capsys, user, error):
    add("lab1")
    (tmp_path / "ssh_config").write_text(CONFIG.replace("maria", user))

    assert run(cli, ["hosts", "remove", "lab1"], program="swarm") == 1
    assert error in capsys.readouterr().err
    assert not read_added_hosts()


def test_added_hosts_inherit_neither_secrets_nor_the_settings_of_this_machine(tmp_path, monkeypatch):
    (tmp_path / ".env").write_text("SERVICE=a8Fk2Lq9Zx7Vb3Nm1Rt5\nSCALE=2\n")
    monkeypatch.setenv("API_TOKEN", "k3Jx9QmZ7vTb2LwP")
    sent = {"SCALE": "2", "CFLAGS": "-O2 -g", "BASH_FUNC_by_key%%": "() { sort; }"}
    secret = {"API_TOKEN": "k3Jx9QmZ7vTb2LwP", "FLAGS": "-t k3Jx9QmZ7vTb2LwP", "SERVICE": "a8Fk2Lq9Zx7Vb3Nm1Rt5"}
    local = dict.fromkeys(["PATH", "HOME", "LD_PRELOAD", "LOCPATH", "https_proxy", "TMUX_PANE", "CARD_PIN"], "1234")

    assert list_portable(sent | secret | local) == sent


def test_the_same_script_name_in_another_project_is_another_place(tmp_path, monkeypatch):
    identities = set()
    for project in (tmp_path / "first", tmp_path / "second"):
        project.mkdir()
        (project / "connect.sh").touch()
        monkeypatch.chdir(project)
        identities.add(identify_place(Place("sh connect.sh")))

    assert len(identities) == 2
