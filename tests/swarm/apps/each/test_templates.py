"""Placeholders, and the words of a command."""

import os
import subprocess

import pytest

from swarm.apps.each.templates import VARIABLES, Template
from swarm.errors import ConfigurationError

ODD = "a  b'c\"d\n$(touch ran)`touch ran`;*\\ {} \udcff"


def run(text, argument, directory, *, is_path=False):
    template = Template(text)
    values = template.list_values(argument, 7)
    variables = {"PATH": os.defpath} | {VARIABLES[name]: value for name, value in values.items()}
    script = template.build_script(values, is_path=is_path)
    return os.fsdecode(subprocess.check_output(["/bin/sh", "-c", script], env=variables, cwd=directory))


@pytest.mark.parametrize(
    ("argument", "expected"),
    [
        ("a/b/c.tar.gz", "a/b/c.tar.gz|a/b/c.tar|c.tar.gz|a/b|c.tar|7|"),
        ("c", "c|c|c|.|c|7|"),
        ("a.d/c", "a.d/c|a.d/c|c|a.d|c|7|"),
        ("a/b/", "a/b/|a/b/||a||7|"),
        ("/c.x", "/c.x|/c|c.x|/|c|7|"),
    ],
)
def test_placeholders_have_the_values_of_gnu_parallel(argument, expected, tmp_path):
    assert run("printf '%s|' {} {.} {/} {//} {/.} {#}", argument, tmp_path) == expected


@pytest.mark.parametrize(
    "text",
    [
        "printf %s",
        "printf %s {}",
        "printf %s '{}'",
        'printf %s "{}"',
        'printf %s "$(printf %s {})"',
        'printf %s "`printf %s {}`"',
        'show() { printf %s {}; }; : \\" "\'" $((1 + (2))); show',
    ],
)
def test_an_input_stays_text_wherever_its_placeholder_is(text, tmp_path):
    assert run(text, ODD, tmp_path) == ODD
    assert not os.listdir(tmp_path)


def test_a_placeholder_works_in_arithmetic(tmp_path):
    assert run("echo $(( ({} + 1) * {#} ))", "2", tmp_path) == "21\n"


def test_arithmetic_takes_only_integers(tmp_path):
    with pytest.raises(ConfigurationError, match="needs an integer"):
        run("echo $(({} + 1))", "a[$(touch ran)]", tmp_path)


def test_only_a_path_at_the_start_of_a_word_is_kept_from_being_an_option(tmp_path):
    text = "printf '%s|' {} \"{.}\" out/{}"

    assert run(text, "-n.txt", tmp_path, is_path=True) == "./-n.txt|./-n|out/-n.txt|"
    assert run(text, "-5", tmp_path) == "-5|-5|out/-5|"


def test_programs_are_told_from_arguments_and_targets():
    template = Template("LANG=C sort -u {} 2>&1 | ./rank 'a b' < list.txt > out/{/}\nif test x; then gzip y; fi")

    assert template.programs == ["sort", "./rank", "test", "gzip", "fi"]
    assert {"a b", "list.txt"} < set(template.arguments)
    assert "out/{/}" in template.targets


def test_a_syntax_error_is_reported_before_anything_runs():
    with pytest.raises(ConfigurationError, match="sh cannot parse the command"):
        Template("echo '{}")
