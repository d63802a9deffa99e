"""The errors that ``swarm mcp`` reports before it serves a client."""

import sys

import pytest


def test_a_missing_package_is_explained(swarm, monkeypatch):
    monkeypatch.setitem(sys.modules, "mcp", None)
    result = swarm("mcp")
    assert (result.code, result.out) == (2, "")
    assert "pip install" in result.err
    assert "'mcp>=2.4,<3'" in result.err


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--rate", "5"), "--rate applies only to local crawls"),
        (("--reward", "20gwei"), "--reward requires --budget"),
        (("--max-pages", "0"), "--max-pages must be at least 1"),
    ],
)
def test_invalid_options_are_reported_to_the_user(swarm, arguments, message):
    result = swarm("mcp", *arguments)
    assert (result.code, result.out) == (2, "")
    assert message in result.err
