"""Control characters in text for people, checked on a pseudo-terminal."""

from __future__ import annotations

import contextlib
import io
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from harness.patience import TEST_TIMEOUT_S
from harness.sites import open_site, reply
from harness.terminal import read_screen
from harness.tied import tied
from swarm.system.text.terminal import escape_line, escape_text, fit, wrap

HOSTILE = "a\x1b]0;T\x07\x9b2J\u202eb"
SHOWN = r"a\u001b]0;T\u0007\u009b2J\u202eb"
PROGRAMS = Path(sys.executable).parent


def run_on_terminal(*command: str | Path, **variables: str) -> str:
    """Return a command's output, after checking that it has none of the controls in ``HOSTILE``."""
    controller, terminal = os.openpty()
    environment = os.environ | {"TERM": "xterm", "COLUMNS": "200", **variables}
    chunks = []
    with subprocess.Popen(tied(command), stdout=terminal, stderr=terminal, env=environment) as process:
        os.close(terminal)
        with contextlib.suppress(OSError):  # the command has closed the terminal
            chunks.extend(iter(lambda: os.read(controller, 65_536), b""))
        process.wait(TEST_TIMEOUT_S)
    os.close(controller)
    output = b"".join(chunks).decode()
    assert not re.search("\x1b]|[\x07\x9b\u202e]", output), output
    return output


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [("-e", "x=json:title"), ("-e", "x=json:title", "-f", "csv"), ("-e", "x=json:title", "-f", "jsonl"), ()],
    ids=["text", "csv", "jsonl", "keys"],
)
def test_try_escapes_a_sites_text(options: tuple[str, ...]) -> None:
    body = json.dumps({"title": HOSTILE, HOSTILE: 1}).encode()
    with open_site({"/": reply(body, headers={"Content-Type": "application/json"})}) as site:
        assert SHOWN in run_on_terminal(PROGRAMS / "swarm", "try", f"{site.url}/", "--allow-private", "on", *options)


@pytest.mark.parametrize("program", ["swarm", "swarm-worker", "swarm-root"])
@pytest.mark.parametrize("encoding", ["utf-8", "ascii"])
def test_every_program_escapes_its_errors(program: str, encoding: str) -> None:
    assert SHOWN in run_on_terminal(PROGRAMS / program, f"--{HOSTILE}", PYTHONIOENCODING=encoding)


@pytest.mark.slow
def test_styled_output_keeps_its_colours_and_escapes_its_text() -> None:
    script = """
import logging, sys
import click, structlog
from rich.console import Console
from rich.live import Live
from swarm.system.process import logs
from swarm.cli.output import show_live
from swarm.cli.tables import print_table
from swarm.system.process.fast_import import configure_process
from swarm.system.text.terminal import unwrap

configure_process()
text = sys.argv[1]
print_table(["status", "detail"], [["failed", text]], empty="")
with show_live(Live(console=Console(file=unwrap(sys.stderr)))):
    print(text, file=sys.stderr)
with click.progressbar([1], file=unwrap(sys.stderr)) as bar:
    list(bar)
for as_json in (False, True):
    logs.configure(json=as_json)
    structlog.get_logger().info("page_failed", detail=text, urls=[text])
logs.configure()
logging.getLogger("library").error(text, exc_info=ValueError(text))
raise ValueError(text)
"""
    output = run_on_terminal(sys.executable, "-c", script, HOSTILE)

    assert output.count(SHOWN) == 8
    assert "\x1b[31mfailed" in output
    assert re.search(r"\x1b\[[\d;]+mpage_failed", output)
    assert r"\u001b[" not in output


@pytest.mark.slow
def test_rows_are_escaped_on_a_terminal_but_not_in_a_pipe() -> None:
    script = """
import sys
from swarm.apps.crawler.outputs.formats import write_rows
from swarm.system.process.fast_import import configure_process

configure_process()
write_rows([{"a": sys.argv[1]}], "csv", None)
write_rows([{"a": sys.argv[1]}], "csv", "/dev/stdout")
"""
    command = (sys.executable, "-c", script, HOSTILE)

    assert run_on_terminal(*command).count(SHOWN) == 2
    assert subprocess.check_output(tied(command)).decode() == f"a\r\n{HOSTILE}\r\n" * 2


def test_controls_at_the_start_of_a_write_are_escaped() -> None:
    stream = io.StringIO()
    wrap(stream).writelines(["\x1b[?25la", "\rb"])
    assert stream.getvalue() == r"\u001b[?25la\rb"


def test_ordinary_text_is_unchanged() -> None:
    text = "thé\u00a0€5\tمی\u200cخواهم 👩\u200d🍳 C:\\tea\r\nnext\n"
    assert escape_text(text) == text
    assert escape_text("paid\rfree") == r"paid\rfree"
    assert escape_line("a\nb") == r"a\nb"


@given(st.text())
def test_escaped_json_has_the_same_value(text: str) -> None:
    assert json.loads(escape_text(json.dumps([text], ensure_ascii=False, indent=2))) == [text]


def test_notices_are_wrapped_on_a_terminal() -> None:
    program = "from swarm.cli.base import print_notice; print_notice('word ' * 20)"
    assert read_screen([sys.executable, "-c", program]) == [" ".join(["word"] * 16), "  word word word word"]


def test_a_command_after_a_tab_is_not_wrapped() -> None:
    command = "swarm-root resume --host " + "a" * 45
    text = f"\trun: {command}"
    controller, terminal = os.openpty()
    with open(controller), open(terminal, "w") as stream:
        assert fit(text, stream).split("\n") == [" " * 8 + "run:", " " * 10 + command]
    assert fit(text, io.StringIO()) == text


def test_prose_is_wrapped_on_a_terminal_and_commands_are_not() -> None:
    command = "swarm results " + "--option " * 9 + "JOB"
    text = f"  {'word ' * 20}end\n\nto write them anyway: {command}\n  {command}"
    controller, terminal = os.openpty()
    with open(controller), open(terminal, "w") as stream:
        lines = fit(text, stream).split("\n")
    assert lines[:3] == ["  " + " ".join(["word"] * 15), "    " + "word " * 5 + "end", ""]
    assert lines[3:] == ["to write them anyway:", f"  {command}", f"  {command}"]
    assert fit(text, io.StringIO()) == text


def test_an_error_that_starts_with_an_option_is_prose() -> None:
    controller, terminal = os.openpty()
    with open(controller), open(terminal, "w") as stream:
        assert fit("error: --rpc: " + "word " * 20, stream).startswith("error: --rpc: word")
