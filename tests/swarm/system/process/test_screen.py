"""Sentences, log events and the status line on a terminal."""

import sys

import pytest

from harness.terminal import Terminal, read_screen
from swarm.system.process.log_sentences import describe_event

PROGRAM = r"""
import logging, sys, structlog
from swarm.system.process.log_sentences import describe_event
from swarm.system.process.logs import configure_screen
from swarm.system.process.screen import open_screen

log = structlog.get_logger()
with open_screen(sys.stdout) as screen:
    configure_screen(screen, lambda event: describe_event(event, {"met": "Met {name}."}), level=sys.argv[1])
    screen.show_status("x" * 200)
    log.info("task_completed", fence=1)
    log.info("met", name="a\x1b[2J\nb…")
    log.warning("login_failed", reason="rejected", password="hunter2")
    logging.getLogger("library").info("routine")
    logging.getLogger("library").error("broken")
    try:
        raise KeyError("\x1b]0;title")
    except KeyError:
        log.exception("cleanup_failed")
"""


def show(level="info", **env):
    with Terminal([sys.executable, "-c", PROGRAM, level], env) as terminal:
        assert terminal.wait() == 0
        return terminal


@pytest.mark.slow
def test_events_are_sentences_above_the_status_line():
    terminal = show()
    assert terminal.lines[:5] == [
        r"Met a\u001b[2J\nb….",
        "warning: Login failed: rejected (password: …)",
        "error: library: broken",
        "error: Cleanup failed",
        "Traceback (most recent call last):",
    ]
    assert terminal.lines[-1].startswith("KeyError")
    assert "x" * 77 in terminal.output
    assert "x" * 78 not in terminal.output
    assert "\x1b" not in terminal.output.replace("\x1b[K", "")


def test_output_of_other_code_appears_above_the_status_line():
    program = """
import sys, warnings
from swarm.system.process.screen import open_screen

with open_screen(sys.stdout) as screen:
    screen.show_status("3 pages")
    warnings.warn("old API")
    print("one", end=" ")
    screen.show_status("4 pages")
    print("two\\x1b[2J\\nthree", end="")
"""
    lines = read_screen([sys.executable, "-c", program])
    assert lines == ["<string>:7: UserWarning: old API", r"one two\u001b[2J", "three"]


@pytest.mark.slow
def test_the_debug_level_shows_every_event():
    assert any("task_completed" in line and "fence=1" in line for line in show("debug").lines)


@pytest.mark.slow
def test_a_limited_terminal_gets_only_the_sentences():
    terminal = show(TERM="dumb", PYTHONIOENCODING="latin-1")
    assert terminal.lines[0] == r"Met a\u001b[2J\nb?."
    assert "\x1b" not in terminal.output
    assert "xxx" not in terminal.output


@pytest.mark.parametrize(
    ("event", "expected"),
    [
        ({"event": "lost", "level": "warning", "url": "{x}", "todo": "try again"}, "warning: Lost {x}.\n  Try again"),
        ({"event": "lost", "level": "warning", "hint": "swarm ls shows it"}, "warning: Lost\n  swarm ls shows it"),
        ({"event": "omitted", "level": "error"}, None),
    ],
)
def test_remedies_and_missing_fields(event, expected):
    assert describe_event(event, {"lost": "Lost {url}.", "omitted": ""}) == expected
