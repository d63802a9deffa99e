"""The wrapping of notices."""

import pytest

from swarm.apps.functions.pool.notices import Notices
from swarm.apps.programs.notices import LOCAL_HINT
from swarm.apps.programs.reasons import describe_difference, describe_error
from swarm.content.environment import Kind
from swarm.errors import ConfigurationError

WORDS = "seven words " * 10
PATH = "my data/" * 15


@pytest.fixture
def show(caplog):
    def show(message):
        Notices().add(message)
        return caplog.messages[-1].split("\n")

    return show


@pytest.mark.parametrize("line", ["", "a  " * 26 + "bc", f"  {PATH}", f"  swarm python --read '{PATH}'", "a-b/" * 30])
def test_short_lines_indented_lines_and_long_words_stay_whole(show, line):
    assert show(f"Heading:\n{line}\nAdvice.") == ["Heading:", line, "Advice."]


def test_a_path_in_a_reason_stays_whole(show):
    lines = show(describe_difference(Kind.PATH, PATH).explain("A call of analysis.fit()"))
    assert lines[:3] == [
        "A call of analysis.fit() runs on this machine, because it looked for files that",
        "only this machine has, such as:",
        f"  {PATH}",
    ]


def test_an_error_and_its_hint_are_wrapped_and_indented(show):
    heading, *details = show(describe_error(ConfigurationError(WORDS, hint=f"{WORDS}\n{LOCAL_HINT}")).explain("f()"))
    assert heading == "f() runs on this machine, because workers cannot help:"
    assert all(line.startswith("  ") and len(line) <= 80 for line in details)
    assert " ".join(details).split() == WORDS.split() * 2
