"""Errors for options that exceed the API's limits."""

from __future__ import annotations

import pytest

from swarm.cli.base import run
from swarm.cli.commands import cli

URL = "http://127.0.0.1/"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["crawl", URL, "--max-time", "60d"], "--max-time can be at most 30d"),
        (["crawl", URL, "--max-time", "0"], "--max-time must be greater than 0"),
        (["crawl", URL, "--max-pages", "9" * 30], "--max-pages can be at most 9"),
        (["crawl", URL, "--since", "yesterday"], "--since has an invalid value"),
        (["crawl", URL, "--include", ""], "--include cannot be empty"),
        (["crawl", *(f"{URL}{number}" for number in range(101))], "URL can be given at most 100 times"),
        (["change", *["--exclude", "/a"] * 101], "--exclude can be given at most 100 times"),
        (["submit", URL, "--label", "x" * 65], "--label can be at most 64 characters long"),
        (["submit", URL, "--meta", "a=" + "x" * 100_000], "--meta can be at most"),
        (["submit", URL, "--body", "x" * 65_537], "--body can be at most 65536 bytes long"),
        (["submit", URL, "--cookie", "a=" + "x" * 4097], "--cookie can be at most 4096 characters long"),
    ],
)
def test_error_names_option_and_limit(arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(cli, arguments, program="swarm") == 2

    assert f"error: {message}" in capsys.readouterr().err
