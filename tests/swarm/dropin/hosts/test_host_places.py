"""The values of ``--on``, and the commands that they give."""

import pytest

from swarm.dropin.hosts.places import Place, resolve_places
from swarm.dropin.hosts.shell import QUEUE_GUARD, build_command
from swarm.dropin.options import parse_options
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
    assert build_command(Place("lab1")) == ["ssh", "-T", "lab1", "sh"]
    assert build_command(Place("ssh lab1 -p 22")) == ["ssh", "-T", "lab1", "-p", "22", "sh"]
    assert build_command(Place("srun -c8")) == ["srun", "-c8", "sh"]

    command = build_command(Place("ssh -J gate login srun -c8"))

    assert command[:5] == ["ssh", "-T", "-J", "gate", "login"]
    assert command[5:] == [QUEUE_GUARD, "|", "(", "srun", "-c8", "sh", ";", "kill", "0", ")"]
