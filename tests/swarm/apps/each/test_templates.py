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
    return os.fsdecode(subprocess.check_output(["bash", "-c", script], env=variables, cwd=directory))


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
        "printf %s $'{}'",
        "# don't sort\nprintf %s {}",
        "head -c -1 <<END\n{}\nEND",
        "head -c -1 <<-'END' | cat # it's\n\t{}\n\tEND\n",
        'head -c -1 <<"MY END"\n{}\nMY END',
        'printf %s "$(case x in x) printf %s {};; esac)"',
        "cat <(printf %s {})",
        "printf %s $((1 << 2)) > /dev/null; head -c -1 <<< {}",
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


@pytest.mark.parametrize("text", ["[[ {} -gt 1 ]]", "n={}; echo $((n))", "echo ${list[{}]}", "let n={}", "test -v {}"])
def test_an_input_that_bash_would_evaluate_is_refused(text, tmp_path):
    with pytest.raises(ConfigurationError, match="as code"):
        run(text, "a[$(touch ran)]", tmp_path)


def test_a_quoted_here_document_keeps_its_other_text(tmp_path):
    assert (
        run("cat <<'END'\n$HOME `id` \\n ${} '{.}'\nEND\necho \"${}\"", "a.b", tmp_path)
        == "$HOME `id` \\n $a.b 'a'\n$a.b\n"
    )


@pytest.mark.parametrize("text", ["echo {1}", "echo {} {%}", "cp {} a_{2}", "echo '{1/.}'", "echo {= s/a/z/ =}"])
def test_the_other_placeholders_of_gnu_parallel_are_refused(text):
    with pytest.raises(ConfigurationError, match="has no placeholder"):
        Template(text)


@pytest.mark.parametrize("text", ["grep -E 'a{2}'", "grep -E [0-9]{4} {}", "awk '{print $1}'", "echo {1..3} ${1} {}"])
def test_other_braces_are_text(text):
    assert Template(text).placeholders == ["{}"]


def test_programs_are_told_from_arguments_and_targets():
    template = Template(
        "LANG=C sort -u {} 2>&1 | ./rank 'a b' < list.txt &> out/{/}\nif test x; then gzip $(cat y); fi"
    )

    assert template.programs == ["sort", "./rank", "test", "gzip", "cat", "fi"]
    assert {"a b", "list.txt", "y"} < set(template.arguments)
    assert "out/{/}" in template.targets


def test_a_descriptor_is_not_a_program():
    assert Template("exec 3< {}; head -n 3 <&3").programs == ["head"]


@pytest.mark.parametrize(
    ("text", "patterns"),
    [
        ("cat {}_R?.fq 'a*'*.txt", ["{}_R?.fq", "a[*]*.txt"]),
        ("grep '.*' {}; expr 2 \\* 3; echo $((2 * 3)) $? ${x%.*}; [ -e x ]", []),
        ("cat *.a $name*", []),
        ("p='*.csv'; cat *.txt $p", []),
        ("cd in; cat *.a", []),
        ("cat {a,b}*", []),
        ("case {} in *) echo;; esac", []),
    ],
)
def test_only_the_patterns_that_python_matches_as_bash_does_are_known(text, patterns):
    assert Template(text).patterns == patterns


def test_a_syntax_error_is_reported_before_anything_runs():
    with pytest.raises(ConfigurationError, match="bash cannot parse the command"):
        Template("echo '{}")
