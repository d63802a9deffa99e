"""Suggested commands pass a site's text to the program unchanged."""

from __future__ import annotations

import subprocess

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from swarm.apps.crawler.jobs.definition import format_arguments
from swarm.cli.crawling.try_pages import try_pages
from swarm.cli.options.job import given_values
from swarm.system.text import shell
from swarm.system.text.terminal import escape_line

FRAGMENTS = (*"-@~=*!'\"\\ \n\t\r\x1b\x9b\u202eé7", "--", "-h", "--help", "--allow-private", "$HOME", "${HOME}", "`id`")
TEXTS = st.lists(st.sampled_from(FRAGMENTS), max_size=5).map("".join)


@pytest.mark.slow
@settings(max_examples=50, deadline=None)
@given(TEXTS)
@example("--")
@example("--allow-private")
@example("\x1b7\\'")
def test_value_survives_the_shell_and_the_option_parser(text: str) -> None:
    values = {"each": text, "body_raw": text, "extract": {"name": text}}
    command = shell.join(["https://shop.example/", *format_arguments(values)])
    output = subprocess.run(["bash", "-c", f"printf '%s\\0' {command}"], capture_output=True, check=True).stdout

    with try_pages.make_context("try", output.decode().split("\0")[:-1]) as context:
        assert given_values(context) == {**values, "extract": (f"name={text}",), "urls": ("https://shop.example/",)}
    assert escape_line(command) == command
