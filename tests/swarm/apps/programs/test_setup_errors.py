"""The report of an uncaught exception under ``swarm python``."""

import sys
from concurrent.futures.process import BrokenProcessPool, _RemoteTraceback

import pytest

from swarm.apps.programs.launcher.errors import SetupErrorHook
from swarm.errors import ApiError, ApiUnreachable, ConfigurationError


@pytest.fixture
def report(monkeypatch, capsys):
    monkeypatch.setattr(sys, "excepthook", sys.__excepthook__)

    def raise_and_report(error, *, is_local=False, has_saved_login=True):
        try:
            raise error
        except Exception:  # noqa: BLE001 -- as Python does
            SetupErrorHook(is_local=is_local, has_saved_login=has_saved_login)(*sys.exc_info())
        return capsys.readouterr().err

    return raise_and_report


def link(error, **attributes):
    for name, value in attributes.items():
        setattr(error, f"__{name}__", value)
    return error


@pytest.mark.parametrize(
    "error",
    [
        ApiUnreachable("http://root.example", "connection refused"),
        link(BrokenProcessPool(), cause=ApiUnreachable("http://root.example", "connection refused")),
        ApiError("unauthorized", "the key is unknown"),
    ],
)
def test_an_unusable_root_is_reported_with_both_ways_out(report, error):
    text = report(error)
    assert "Traceback" not in text
    assert "swarm python --local" in text
    assert "swarm logout" in text


def test_logout_is_not_suggested_if_variables_name_the_root(report):
    text = report(ApiUnreachable("http://root.example", "connection refused"), has_saved_login=False)
    assert text.startswith("error: the root cannot be reached at http://root.example: connection refused\n")
    assert "unset SWARM_URL" in text
    assert "swarm logout" not in text


def test_a_local_run_is_not_told_to_run_locally(report):
    assert report(ConfigurationError("no space", hint="free some"), is_local=True) == "error: no space\n  free some\n"


@pytest.mark.parametrize(
    "error",
    [
        ValueError("the program's own"),
        BrokenProcessPool("a process has died"),
        link(ConfigurationError("raised by a call"), cause=_RemoteTraceback("frames")),
        link(ConfigurationError("raised in a handler"), context=ValueError("the program's own")),
    ],
)
def test_an_error_of_the_program_keeps_its_traceback(report, error):
    assert "Traceback" in report(error)
