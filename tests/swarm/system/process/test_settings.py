"""Tests of setting declarations, parsing and error messages."""

from __future__ import annotations

import re
from pathlib import Path

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from rendezvous.settings import DEFAULT_DATA, RootSettings
from swarm.errors import ConfigurationError
from swarm.system.net.bind import is_loopback_only
from swarm.system.process.settings import (
    bytes_size,
    choice,
    count,
    declared,
    directory,
    duration_s,
    list_comment_warnings,
    load,
    setting,
    switch,
    text,
)
from swarm.worker.settings import WorkerSettings


@attrs.frozen(kw_only=True)
class Section:
    slots: int = setting("tasks at a time", default=8, parse=count(1, 256), unit="tasks")
    data: Path = setting("where it keeps its files", default=Path("/tmp/x"), parse=directory)
    max_disk_bytes: int = setting("cap", default=10, parse=bytes_size, unit="bytes", option="max-disk")
    labels: tuple[str, ...] = setting("labels", parse=text, many=True, option="label")
    secret: str | None = setting("a secret", default=None, parse=choice("correct-horse"), secret=True)


def test_command_line_overrides_environment_and_default() -> None:
    environment = {"SWARM_SLOTS": "4", "SWARM_MAX_DISK": "2kB"}

    section = load(Section, {"slots": "2", "labels": ()}, environment)

    assert section == Section(slots=2, max_disk_bytes=2000)


def test_repeatable_setting_is_comma_separated_in_environment() -> None:
    assert load(Section, {}, {"SWARM_LABEL": "fast, eu"}).labels == ("fast", "eu")
    assert load(Section, {"labels": ("a", "b")}, {}).labels == ("a", "b")


@attrs.frozen(kw_only=True)
class DataSection:
    data: Path = setting("where", default=Path("~/.local/share/task-swarm/x"), parse=directory, in_data_home=True)


def test_data_directory_follows_xdg_data_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    home = tmp_path / "data"

    assert load(DataSection, {}, {"XDG_DATA_HOME": str(home)}).data == home / "task-swarm" / "x"
    for unset in ({}, {"XDG_DATA_HOME": ""}, {"XDG_DATA_HOME": "relative"}):
        assert load(DataSection, {}, unset).data == DataSection().data
    assert load(DataSection, {"data": "/given"}, {"XDG_DATA_HOME": str(home)}).data == Path("/given")


def test_existing_default_directory_stays_in_use(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    home = tmp_path / "data"
    usual = tmp_path / "home/.local/share/task-swarm/x"
    usual.mkdir(parents=True)

    assert load(DataSection, {}, {"XDG_DATA_HOME": str(home)}).data.expanduser() == usual
    (home / "task-swarm" / "x").mkdir(parents=True)
    assert load(DataSection, {}, {"XDG_DATA_HOME": str(home)}).data == home / "task-swarm" / "x"


def test_root_and_worker_have_separate_data_directories(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    environment = {"XDG_DATA_HOME": str(tmp_path)}
    assert load(WorkerSettings, {}, environment).data == tmp_path / "task-swarm" / "worker"
    root = load(RootSettings, {}, environment, prefix="SWARM_ROOT_").data
    assert root in {tmp_path / "task-swarm" / "root", DEFAULT_DATA}  # this machine may already have a root


def test_unknown_variable_suggests_closest_match() -> None:
    with pytest.raises(ConfigurationError) as excinfo:
        load(Section, {}, {"SWARM_SLOT": "4"})

    assert "SWARM_SLOT" in str(excinfo.value)
    assert excinfo.value.hint == "did you mean SWARM_SLOTS?"


def test_unknown_setting_suggests_closest_match() -> None:
    with pytest.raises(ConfigurationError) as excinfo:
        load(Section, {"label": "x"}, {})

    assert excinfo.value.hint == "did you mean labels?"


def test_other_programs_variables_are_ignored() -> None:
    environment = {"SWARM_ROOT_LISTEN": "x", "SWARM_KUBO": "y", "SWARM_URL": "z", "HOME": "/"}

    assert load(Section, {}, environment, other_prefixes=["SWARM_ROOT_"]) == Section()


def test_variables_for_development_are_ignored() -> None:
    variables = re.findall(r"SWARM_[A-Z_]+", (Path(__file__).parents[4] / "CONTRIBUTING.md").read_text())

    assert "SWARM_SEAWEEDFS" in variables
    assert load(Section, {}, dict.fromkeys(variables, "x")) == Section()


def test_invalid_value_error_describes_valid_input() -> None:
    with pytest.raises(ConfigurationError, match=r"--slots: '300' is not a whole number from 1 to 256"):
        load(Section, {"slots": "300"}, {})


def test_error_for_a_repeated_option_names_only_the_invalid_value() -> None:
    with pytest.raises(ConfigurationError, match=r"--deny-host: 'b.example/x' is not a host name"):
        load(WorkerSettings, {"deny_hosts": ("a.example", "b.example/x")}, {})


@pytest.mark.parametrize("option", ["public_url", "rpc", "alert_webhook"])
@pytest.mark.parametrize("url", ["http://root.example:99999", "http://[::1", "root.example", "http://"])
def test_invalid_url_is_rejected(option: str, url: str) -> None:
    with pytest.raises(ConfigurationError, match="is not a URL such as https://root"):
        load(RootSettings, {option: url}, {})


def test_secret_is_omitted_from_errors_and_repr() -> None:
    with pytest.raises(ConfigurationError) as excinfo:
        load(Section, {"secret": "hunter2"}, {})

    assert "hunter2" not in str(excinfo.value)
    assert "correct-horse" not in repr(load(Section, {"secret": "correct-horse"}, {}))


def test_missing_required_setting_is_reported() -> None:
    @attrs.frozen(kw_only=True)
    class Required:
        link: str = setting("where the swarm is", parse=text)

    with pytest.raises(ConfigurationError, match="--link is required"):
        load(Required, {}, {})


@pytest.mark.parametrize(
    ("given_text", "expected"), [("10", 10), ("1.5kB", 1500), ("2 MiB", 2 * 2**20), ("10gb", 10**10)]
)
def test_sizes_are_bytes(given_text: str, expected: int) -> None:
    assert bytes_size(given_text) == expected


@pytest.mark.parametrize(("given_text", "expected"), [("8", 8.0), ("250ms", 0.25), ("5m", 300.0), ("2h", 7200.0)])
def test_durations_are_seconds(given_text: str, expected: float) -> None:
    assert duration_s(given_text) == expected


@given(st.text(max_size=20))
def test_parsers_raise_only_value_error(raw: str) -> None:
    for parse in (bytes_size, duration_s, count(0, 9), switch, choice("a", "b")):
        try:
            parse(raw)
        except ValueError:
            continue


def test_every_declaration_has_an_option_a_variable_and_help() -> None:
    slots, *_ = declared(Section)

    assert (slots.option, slots.variable, slots.unit) == ("slots", "SWARM_SLOTS", "tasks")
    assert all(declaration.help for declaration in declared(Section))


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        (("/ip4/127.0.0.1/tcp/0",), True),
        (("/ip6/::1/tcp/4001", "/dns4/localhost/tcp/4001"), True),
        (("/ip4/127.0.0.1/tcp/0", "/ip4/192.0.2.1/tcp/0"), False),
        (("/ip4/0.0.0.0/tcp/0",), False),
        (("nonsense",), False),
    ],
)
def test_is_loopback_only(addresses: tuple[str, ...], expected: bool) -> None:
    assert is_loopback_only(addresses) is expected


@pytest.mark.parametrize(
    ("section", "prefix", "service"),
    [(RootSettings, "SWARM_ROOT_", "SWARM_ROOT"), (WorkerSettings, "SWARM_", "SWARM_WORKER")],
)
def test_variables_of_a_kubernetes_service_are_ignored(section: type, prefix: str, service: str) -> None:
    variables = {
        "SERVICE_HOST": "10.96.0.12",
        "SERVICE_PORT": "8765",
        "SERVICE_PORT_HTTP": "8765",
        "PORT": "tcp://10.96.0.12:8765",
        "PORT_8765_TCP": "tcp://10.96.0.12:8765",
        "PORT_8765_TCP_ADDR": "10.96.0.12",
        "MDNS_PORT_5353_UDP_PROTO": "udp",
    }
    environment = {f"{service}_{name}": value for name, value in variables.items()}
    assert load(section, {}, environment, prefix=prefix) == load(section, {}, {}, prefix=prefix)

    with pytest.raises(ConfigurationError, match=f"unknown environment variable {service}_PORT"):
        load(section, {}, {f"{service}_PORT": "8765"}, prefix=prefix)


@pytest.mark.parametrize("name", ["MAX_MEMORY", "MONTHLY_TRAFFIC", "MAX_DISK"])
def test_small_limit_needs_a_unit(name: str) -> None:
    def read(value: str) -> int:
        return getattr(load(WorkerSettings, {}, {f"SWARM_{name}": value}), f"{name.lower()}_bytes")

    assert [read("4GB"), read("4000000000"), read("4096B")] == [4 * 10**9, 4 * 10**9, 4096]
    with pytest.raises(ConfigurationError, match="'4' is not a size with a unit, such as 4MB or 4GB"):
        read("4")


def test_comment_after_a_variable_gets_a_warning() -> None:
    environment = {"SWARM_LABEL": "gpu # card", "SWARM_NAME": "PC #2", "SWARM_REGION": "eu#1", "OTHER": "a # b"}
    assert list_comment_warnings(WorkerSettings, environment) == [
        "SWARM_LABEL is used as written, with the comment after it"
    ]
