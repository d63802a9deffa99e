"""The values of ``--on``, and the commands that they give."""

import shutil
import subprocess

import pytest

from swarm.apps.programs.hosts.commands import build_commands, classify_failure
from swarm.apps.programs.hosts.lifecycle import Failure
from swarm.apps.programs.hosts.places import Place, resolve_places
from swarm.apps.programs.options import parse_options
from swarm.errors import ConfigurationError


def test_names_are_split_at_commas_and_commands_are_not():
    places = resolve_places(["lab1,2*me@lab2", "4*srun -w a,b"])

    assert places == (Place("lab1"), Place("me@lab2", 2), Place("srun -w a,b", 4))


def test_the_variable_is_only_a_default(monkeypatch):
    monkeypatch.setenv("SWARM_ON", "a,b; 2*ssh login srun -c8;")

    assert parse_options().places == (Place("a"), Place("b"), Place("ssh login srun -c8", 2))
    assert parse_options(on="c").places == (Place("c"),)
    assert parse_options(on=()).places == ()
    assert parse_options(labels=["gpu"]).places == ()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"on": "a,,b"}, "expected a host's name"),
        ({"on": "a, b"}, "a value with a space is a command"),
        ({"on": "-oProxyCommand=x"}, "expected a host's name"),
        ({"on": "0*a"}, "expected a host's name"),
        ({"on": "srun"}, "taken for a host's name"),
        ({"on": "ssh login salloc -c8"}, "would not connect"),
        ({"on": "analysis.py"}, "before the script"),
        ({"on": "ssh 'a"}, "no closing quotation"),
        ({"on": "300*srun -c1"}, "at most 256"),
        ({"on": "a", "reward": "1gwei"}, "root of its own"),
        ({"grant": "network"}, "--grant needs --on"),
    ],
)
def test_mistakes_are_named(options, message):
    with pytest.raises(ConfigurationError, match=message):
        parse_options(**options)


@pytest.mark.parametrize(
    ("value", "takes_part"),
    [("lab1", True), ("ssh login srun -c8", True), ("srun -c8", False), ("nice /opt/slurm/bin/srun -c8", False)],
)
def test_a_login_node_does_not_take_part_by_default(value, takes_part):
    assert parse_options(on=value).with_local is takes_part
    assert parse_options(on=value, with_local=not takes_part).with_local is not takes_part


def test_only_a_remote_scheduler_is_tied_to_its_client():
    (host,) = build_commands(Place("ssh lab1 -p 22"), {})
    (local,) = build_commands(Place("srun -c8"), {})
    (remote,) = build_commands(Place("ssh -J gate login srun -c8"), {"SLURM_JOB_ID": "1"})

    assert host.words[-4:] == ["lab1", "-p", "22", "sh"]
    assert local.words == ["srun", "--ntasks=1", "-c8", "sh"]
    assert remote.words[-1] == "'srun --ntasks=1 -c8 sh'"
    assert [one.has_guard for one in (host, local, remote)] == [False, False, True]
    assert [one.is_batch_job for one in (host, local, remote)] == [False, True, True]


def test_each_node_of_an_allocation_gets_a_step_unless_the_user_chooses_nodes():
    allocation = {"SLURM_JOB_ID": "1", "SLURM_JOB_CPUS_PER_NODE": "8(x2),3"}

    steps = build_commands(Place("srun"), allocation)

    assert [one.words[-2] for one in steps] == ["--cpus-per-task=8", "--cpus-per-task=8", "--cpus-per-task=3"]
    assert not any(one.is_batch_job for one in steps)
    assert len(build_commands(Place("srun -c1", 19), allocation)) == 19
    assert len(build_commands(Place("srun -w node2"), allocation)) == 1


@pytest.mark.parametrize(
    ("errors", "failure"),
    [
        ("kex_exchange_identification: read: Connection reset by peer", Failure.TRANSIENT),
        ("connect failed: Name or service not known\nConnection closed by UNKNOWN port 65535", Failure.OTHER),
        ("user@h1: Permission denied (publickey).", Failure.OTHER),
        ("user@h1: Permission denied (publickey,keyboard-interactive).", Failure.WRONG_PASSWORD),
        ("Permission denied, please try again.\nConnection closed by 192.0.2.1 port 22", Failure.WRONG_PASSWORD),
        ("srun: error: invalid partition specified: gpu", Failure.OTHER),
    ],
)
def test_errors_are_classified(errors, failure):
    assert classify_failure(errors, has_logged_in=False, has_sent_password=None) is failure


@pytest.mark.parametrize(
    ("errors", "has_logged_in", "has_sent_password", "failure"),
    [
        ("Too many authentication failures", False, True, Failure.WRONG_PASSWORD),
        ("Too many authentication failures", False, None, Failure.WRONG_PASSWORD),
        ("Too many authentication failures\nConnection closed by UNKNOWN", False, False, Failure.OTHER),
        ("Permission denied (publickey,password).", False, False, Failure.OTHER),
        ("Permission denied, please try again.\nUnable to contact slurm controller", True, True, Failure.TRANSIENT),
        ("connect failed: No route to host\nstdio forwarding failed", False, True, Failure.TRANSIENT),
    ],
)
def test_a_password_is_wrong_only_if_it_was_sent_and_not_accepted(errors, has_logged_in, has_sent_password, failure):
    assert classify_failure(errors, has_logged_in=has_logged_in, has_sent_password=has_sent_password) is failure


@pytest.mark.parametrize("text", ["env -u SLURM_JOB_ID srun -p gpu", "sh -c 'srun -c2 $0'"])
def test_a_wrapped_srun_is_not_multiplied(text):
    (command,) = build_commands(Place(text), {"SLURM_JOB_ID": "1", "SLURM_JOB_CPUS_PER_NODE": "8(x2)"})

    assert "--nodes=1" not in command.words


def test_a_remote_command_has_the_functions_of_bashrc_where_sh_is_bash(tmp_path):
    bash = shutil.which("bash")
    (tmp_path / "sh").symlink_to(bash)
    (tmp_path / ".bashrc").write_text('wrap() { echo "wrapped $1"; }')
    variables = {"HOME": str(tmp_path), "SHELL": bash, "SSH_CLIENT": "client", "PATH": f"{tmp_path}:/usr/bin:/bin"}
    (command,) = build_commands(Place("ssh login wrap srun"), {})
    argv = [bash, "-c", " ".join(command.words[-2:])]

    pipe = subprocess.PIPE
    with subprocess.Popen(argv, env=variables, stdin=pipe, stdout=pipe, start_new_session=True) as session:
        session.wait()
        session.stdin.close()
        assert b"wrapped srun" in session.stdout.read()
