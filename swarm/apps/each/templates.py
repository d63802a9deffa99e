"""A shell command with GNU parallel's placeholders.

A placeholder becomes a reference to a variable. The shell therefore never parses an input, even between quotes.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from collections.abc import Iterator, Mapping
from typing import Final

from swarm.apps.each.running import SHELL
from swarm.errors import ConfigurationError
from swarm.system.text import shell

#: The variable that holds the value of each placeholder.
VARIABLES: Final = {
    "{}": "EACH_INPUT",
    "{.}": "EACH_ROOT",
    "{/}": "EACH_NAME",
    "{//}": "EACH_DIRECTORY",
    "{/.}": "EACH_STEM",
    "{#}": "EACH_NUMBER",
}
_PLACEHOLDER: Final = re.compile("|".join(map(re.escape, VARIABLES)))
_PART: Final = re.compile(rf"{_PLACEHOLDER.pattern}|\$\(\(|\$\(|.", re.DOTALL)
_CLOSERS: Final = {"'": "'", '"': '"', "`": "`", "(": ")", "$(": ")", "$((": ")"}
#: The form of a variable's reference after each opener. Elsewhere, it needs double quotes.
_REFERENCES: Final = {"'": "'\"${%s}\"'", '"': "${%s}", "$((": "${%s}"}
_OPERATORS: Final = "();<>|&\n"
#: A program's name follows these words.
_KEYWORDS: Final = frozenset({"!", "{", "do", "elif", "else", "exec", "if", "then", "until", "while"})
_ASSIGNMENT: Final = re.compile(r"\w+=")
#: Matches the rest of a word after each equals sign.
_VALUE: Final = re.compile(r"=(?=(.+))")
_INTEGER: Final = re.compile(r"[+-]?[0-9]+")
_EXTENSION: Final = re.compile(r"\.[^/.]*\Z")


class Template:
    """A command for ``sh``. Without a placeholder, the input is its last argument.

    Attributes:
        placeholders: Those that it has.
        programs: The words with which its simple commands start. Some may be built into the shell.
        arguments: Its other words, apart from the targets of redirections.
        targets: Those targets.

    Raises:
        ConfigurationError: The command is invalid.
    """

    def __init__(self, text: str) -> None:
        self.text: Final = text if _PLACEHOLDER.search(text) else f"{text.rstrip()} {{}}"
        self.placeholders: Final = sorted(set(_PLACEHOLDER.findall(self.text)))
        self._parts: Final = list(_split_parts(self.text))
        self.programs: Final[list[str]] = []
        self.arguments: Final[list[str]] = []
        self.targets: Final[list[str]] = []
        self._classify_words()
        script = self.build_script(dict.fromkeys(VARIABLES, "1"), is_path=False)
        if error := subprocess.run([SHELL, "-nc", script], capture_output=True, check=False).stderr:
            message = os.fsdecode(error).strip().split(": ", 2)[-1]
            raise ConfigurationError(f"sh cannot parse the command: {message}", hint="put bash's syntax in a script")

    def list_values(self, argument: str, number: int) -> dict[str, str]:
        """Return the value of each of its placeholders."""
        name = argument.rpartition("/")[2]
        values = {
            "{}": argument,
            "{.}": _EXTENSION.sub("", argument),
            "{/}": name,
            "{//}": os.path.dirname(argument.rstrip("/") or argument) or ".",
            "{/.}": _EXTENSION.sub("", name),
            "{#}": str(number),
        }
        return {placeholder: values[placeholder] for placeholder in self.placeholders}

    def list_possible_paths(self) -> list[str]:
        """Return the words that may name files, including the values of options such as ``--output=NAME``."""
        values = [value for word in self.arguments for value in _VALUE.findall(word)]
        return [*self.arguments, *values, *self.targets]

    def build_script(self, values: Mapping[str, str], *, is_path: bool) -> str:
        """Return the script that reads ``VARIABLES``. A path that would pass for an option gets ``./`` first."""
        script = ""
        for part, opener in self._parts:
            if opener is None:
                script += part
                continue
            if opener == "$((" and not _INTEGER.fullmatch(values[part]):  # bash would evaluate any other text
                raise ConfigurationError(f"$((...)) needs an integer for {part}, not {shell.quote(values[part])}")
            if is_path and values[part].startswith("-") and script.rstrip("'\"")[-1:].isspace():
                script += "./"
            script += _REFERENCES.get(opener, '"${%s}"') % VARIABLES[part]
        return script

    def show(self, values: Mapping[str, str]) -> str:
        """Return the command with quoted values, for a person to read."""
        return expand(self.text, {placeholder: shell.quote(value) for placeholder, value in values.items()})

    def _classify_words(self) -> None:
        lexer = shlex.shlex(self.text, posix=True, punctuation_chars=_OPERATORS)
        lexer.whitespace = " \t"
        lexer.whitespace_split = True
        lexer.commenters = ""
        try:
            words = list(lexer)
        except ValueError:  # the shell decides whether it is valid
            words = self.text.split()
        expected = self.programs
        for word in filter(None, words):
            if not word.strip(_OPERATORS):
                expected = self._choose_list(word)
            elif expected is not self.programs or not (word in _KEYWORDS or _ASSIGNMENT.match(word)):
                expected.append(word)
                expected = self.arguments

    def _choose_list(self, operator: str) -> list[str]:
        """Return the list for the word that follows an operator."""
        if operator.endswith((">", ">&", ">|")):
            return self.targets
        return self.arguments if operator.endswith(("<", "<&", ")", "((")) else self.programs


def expand(word: str, values: Mapping[str, str]) -> str:
    return _PLACEHOLDER.sub(lambda match: values[match[0]], word)


def _split_parts(text: str) -> Iterator[tuple[str, str | None]]:
    """Yield each part. A placeholder comes with the innermost quote or parenthesis that is open, or an empty text."""
    openers = [""]
    is_escaped = False
    for part in _PART.findall(text):
        opener = openers[-1]
        yield part, opener if part in VARIABLES else None
        if is_escaped:
            is_escaped = False
        elif part == _CLOSERS.get(opener):
            openers.pop()
        elif opener != "'" and part == "\\":
            is_escaped = True
        elif opener != "'" and part in _CLOSERS and not (opener == '"' and part in "'("):
            openers += _list_opened(part, opener)


def _list_opened(part: str, opener: str) -> list[str]:
    """Return an entry for each character that must be closed. Within arithmetic, all parentheses are arithmetic."""
    if part == "$((":
        return [part, part]
    return [opener if (opener, part) == ("$((", "(") else part]
