"""A shell command with GNU parallel's placeholders.

A placeholder becomes a reference to a variable. The shell therefore never parses an input, even between quotes.
"""

from __future__ import annotations

import glob
import os
import re
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from typing import Final

import attrs

from swarm.apps.each.formats import SHELL, compute_digest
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
PLACEHOLDER: Final = re.compile("|".join(map(re.escape, VARIABLES)))
#: GNU parallel's other placeholders. The first may also be a part of a regular expression, such as ``[0-9]{4}``.
_COLUMN: Final = re.compile(r"\{-?[1-9]\d*\}")
_UNSUPPORTED: Final = re.compile(r"\{(%|-?\d+(\.|/|//|/\.)|\d*=.*?=)\}")
_PIECE: Final = re.compile(
    rf"""{PLACEHOLDER.pattern}|{_COLUMN.pattern}|{_UNSUPPORTED.pattern}|\$?\(\(|[$<>]\(|\$'|\$\{{[^{{}}'"`$]+\}}"""
    r"""|\$\w+|\$[?*#@!$-]|<<<|<<-?[ \t]*(?P<quote>['"\\]?)(?P<end>(?<=['"])[^'"\n]+|[\w.-]+)['"]?|.""",
    re.DOTALL,
)
_ARITHMETIC: Final = "(("
_DOCUMENT: Final = "<<"
_END: Final = "EACH_END_OF_DOCUMENT"
_LITERAL: Final = ("'", "$'")
_CLOSERS: Final = {"'": "'", "$'": "'", '"': '"', "`": "`", "(": ")", _ARITHMETIC: ")"}
#: The form of a variable's reference after each opener. Elsewhere, it needs double quotes.
_REFERENCES: Final = {"'": "'\"${%s}\"'", "$'": "'\"${%s}\"$'", '"': "${%s}", _DOCUMENT: "${%s}", _ARITHMETIC: "${%s}"}
#: A program's name follows these words.
_KEYWORDS: Final = frozenset({"!", "{", "do", "elif", "else", "exec", "if", "then", "time", "until", "while"})
#: After these, a pattern may be used in another directory, or may not be one of files.
_OBSCURING: Final = frozenset({".", "[[", "case", "cd", "eval", "pushd", "shopt", "source"})
#: Python's ``glob`` has no ``[^a]``, ``[[:digit:]]`` or ``{a,b}``.
_BASH_PATTERN: Final = re.compile(r"\[[:^]|\{[^}]*(,|\.\.)")
#: Here, bash may evaluate a value as a number or as a variable's name, and would run the command in ``a[$(...)]``.
_EVALUATING: Final = re.compile(
    r"\(\(|\[\[|\$\[|\$\{[^}]*[:!\[]|\]\+?=|\s-v\s|=\(|RANDOM=|\b(declare|export|let|local|read|typeset|unset|wait)\b"
)
_SUBSCRIPT: Final = re.compile(r"\[.*(\$[({]|`|[<>]\()", re.DOTALL)
_ASSIGNMENT: Final = re.compile(r"\w+=")
_INTEGER: Final = re.compile(r"[+-]?[0-9]+")
_EXTENSION: Final = re.compile(r"\.[^/.]*\Z")


@attrs.define
class Word:
    """A word of a command, without its quotes.

    Attributes:
        pattern: The same for ``glob``, in which only the word's unquoted wildcards are special.
        is_computed: It has a variable or a command's output, so only the shell knows its value.
    """

    text: str = ""
    pattern: str = ""
    is_computed: bool = False

    @property
    def has_wildcards(self) -> bool:
        return self.pattern != glob.escape(self.text) and self.text not in ("[", "[[")


class Template:
    """A command for ``bash``. Without a placeholder, the input is its last argument.

    Attributes:
        placeholders: Those that it has.
        programs: The words with which its simple commands start. Some may be built into the shell.
        arguments: Its other words that may name files, apart from the targets of redirections.
        targets: Those targets.
        patterns: The arguments that bash matches with files. It is empty unless all of them are known.

    Raises:
        ConfigurationError: The command is invalid.
    """

    def __init__(self, text: str) -> None:
        self.text: Final = text if PLACEHOLDER.search(text) else f"{text.rstrip()} {{}}"
        self.placeholders: Final = sorted(set(PLACEHOLDER.findall(self.text)))
        lexer = _Lexer(self.text)
        self._parts: Final = lexer.parts
        self.programs: Final = [word.text for word in lexer.programs if not word.is_computed]
        self.arguments: Final = _list_plain(lexer.arguments)
        self.targets: Final = [word.text for word in lexer.targets if not word.is_computed]
        self.patterns: Final = _list_patterns(lexer.arguments) if _OBSCURING.isdisjoint(self.programs) else []
        self._evaluates: Final = _EVALUATING.search(self.text) is not None
        script = self.build_script(dict.fromkeys(VARIABLES, "1"), is_path=False)
        checked = subprocess.run([find_shell(), "-nc", script], capture_output=True, check=False)
        if checked.returncode:
            message = os.fsdecode(checked.stderr).partition("\n")[0].split(": ", 3)[-1]
            raise ConfigurationError(f"bash cannot parse the command: {message}")

    def list_values(self, argument: str, number: int) -> dict[str, str]:
        """Return the value of each of its placeholders."""
        values = list_values(argument, number)
        return {placeholder: values[placeholder] for placeholder in self.placeholders}

    def name_slot(self, argument: str, number: int, *, is_repeated: bool) -> str:
        """Return a command's ``slot``. ``is_repeated`` says that an earlier command has the same input."""
        return compute_digest([self.text, argument, self.list_values(argument, number), is_repeated and number])

    def build_script(self, values: Mapping[str, str], *, is_path: bool) -> str:
        """Return the script that reads ``VARIABLES``. A path that would pass for an option gets ``./`` first."""
        script = ""
        for part, opener in self._parts:
            if opener is None:
                script += part
                continue
            if opener == _ARITHMETIC and not _INTEGER.fullmatch(values[part]):  # bash would evaluate any other text
                raise ConfigurationError(f"$((...)) needs an integer for {part}, not {shell.quote(values[part])}")
            if self._evaluates and _SUBSCRIPT.search(values[part]):
                message = f"bash could run a part of the input {shell.quote(values[part])} as code"
                raise ConfigurationError(message, hint="rename it, or use no arithmetic, arrays or [[ in the command")
            if is_path and values[part].startswith("-") and script.rstrip("'\"")[-1:].isspace():
                script += "./"
            script += _REFERENCES.get(opener, '"${%s}"') % VARIABLES[part]
        return script

    def show(self, values: Mapping[str, str]) -> str:
        """Return the command with quoted values, for a person to read."""
        return expand(self.text, {placeholder: shell.quote(value) for placeholder, value in values.items()})


def _list_plain(words: Sequence[Word]) -> list[str]:
    texts = [word.text for word in words if not (word.is_computed or word.has_wildcards)]
    values = [value for text in texts for value in re.findall(r"=(?=(.+))", text)]  # as in --output=NAME
    return list(dict.fromkeys((*texts, *values)))


def _list_patterns(words: Sequence[Word]) -> list[str]:
    patterns = [word for word in words if word.has_wildcards]
    is_assigned = any(re.match(r"\w+=.*[*?]", word.text) for word in words)  # as in p='*.csv'; cat $p
    if is_assigned or any(word.is_computed or _BASH_PATTERN.search(word.text) for word in patterns):
        return []
    return [word.pattern for word in patterns]


def list_values(argument: str, number: int) -> dict[str, str]:
    """Return the value of every placeholder."""
    name = argument.rpartition("/")[2]
    return {
        "{}": argument,
        "{.}": _EXTENSION.sub("", argument),
        "{/}": name,
        "{//}": os.path.dirname(argument.rstrip("/") or argument) or ".",
        "{/.}": _EXTENSION.sub("", name),
        "{#}": str(number),
    }


def find_shell() -> str:
    if (path := shutil.which(SHELL) or shutil.which(SHELL, path=os.defpath)) is None:
        raise ConfigurationError("swarm each needs bash", hint="install it, and put it on PATH")
    return path


def match_pattern(pattern: str, values: Mapping[str, str]) -> list[str]:
    return sorted(map(os.path.normpath, glob.glob(expand_pattern(pattern, values))))


def expand_pattern(pattern: str, values: Mapping[str, str]) -> str:
    """Replace a pattern's placeholders. Their values are only text."""
    return PLACEHOLDER.sub(lambda match: glob.escape(values[match[0]]), pattern)


def expand(word: str, values: Mapping[str, str]) -> str:
    return PLACEHOLDER.sub(lambda match: values[match[0]], word)


class _Lexer:
    """The division of a command into parts and words.

    Attributes:
        parts: The pieces of the script. A placeholder comes with the innermost quote or parenthesis that is open.
    """

    def __init__(self, text: str) -> None:
        self.parts: Final[list[tuple[str, str | None]]] = []
        self.programs: Final[list[Word]] = []
        self.arguments: Final[list[Word]] = []
        self.targets: Final[list[Word]] = []
        self._expected = self.programs
        self._word: Word | None = None
        self._openers: Final = [""]
        self._read(text)
        self._end_word()

    def _read(self, text: str) -> None:
        position = 0
        documents: list[tuple[int, re.Match[str]]] = []
        while match := _PIECE.match(text, position):
            if match[0] == ")" and self._word == Word("esac", "esac"):
                self._end_word()
            opener = self._openers[-1]
            piece = self._take_piece(match, opener)
            if match["end"] and piece == match[0]:
                documents.append((len(self.parts), match))
            position += len(piece)
            self.parts.append((piece, opener if piece in VARIABLES else None))
            self._add(piece)
            while piece == "\n" and opener not in _REFERENCES and documents:
                position = self._read_document(text, position, *documents.pop(0))

    def _take_piece(self, match: re.Match[str], opener: str) -> str:
        """Return the text that belongs together at a match. Between quotes, most characters stand alone."""
        piece = match[0]
        text = match.string
        is_code = opener not in _REFERENCES
        if piece in ("\\", "$") and opener != "'" and PLACEHOLDER.match(text, match.end()):
            self.parts.append(("\\", None))  # it must not join the reference
        elif piece == "\\" and opener != "'":
            return text[match.start() : match.end() + 1]
        elif piece == "#" and is_code and self._word is None:
            return text[match.start() :].partition("\n")[0]
        elif piece.startswith("{"):
            _refuse_unsupported(piece, text[: match.start()], is_quoted=not is_code)
        elif opener in _LITERAL or (match["end"] and not is_code):
            return piece[0]
        return piece

    def _read_document(self, text: str, start: int, index: int, operator: re.Match[str]) -> int:
        """Read a here-document, given the index of its operator's part, and return the position after it."""
        end = re.compile(rf"^\t*{re.escape(operator['end'])}$|\Z", re.MULTILINE).search(text, start)
        assert end is not None  # noqa: S101 -- the pattern matches the end of the text
        body = text[start : end.start()]
        if operator["quote"]:  # bash would expand no variable, so quote the document's characters instead
            self.parts[index] = (operator[0].partition(operator["quote"])[0] + _END, None)
            body = re.sub(r"[\\$`]", r"\\\g<0>", body)
        self._openers.append(_DOCUMENT)
        self._read(body)
        del self._openers[self._openers.index(_DOCUMENT) :]
        self._word = None
        self._expected = self.programs
        self.parts.append((_END if operator["quote"] else end[0], None))
        return end.end()

    def _add(self, piece: str) -> None:
        openers = self._openers
        opener = openers[-1]
        if piece == _CLOSERS.get(opener):
            openers.pop()
            if opener not in ("'", "$'", '"'):
                self._end_word(self.arguments)
                self._word = Word(is_computed=True)
        elif opener in _LITERAL or piece.startswith("\\"):
            self._extend(piece.removeprefix("\\") or piece, is_quoted=True)
        elif piece in ("$((", "$(", "`") or (piece in ("((", "(", "<(", ">(") and opener not in ('"', _DOCUMENT)):
            self._open(piece)
        elif opener in _REFERENCES:
            self._extend(piece, is_quoted=True)
        elif piece in ("'", "$'", '"'):
            self._extend("", is_quoted=True)
            openers.append(piece)
        elif piece[0] in " \t" or (piece[0] == "#" and self._word is None):
            self._end_word()
        elif piece[0] in "<>&|;)\n":
            self._add_operator(piece)
        else:
            self._extend(piece, is_quoted=False)

    def _open(self, piece: str) -> None:
        """Add an entry for each character that must be closed. Within arithmetic, all parentheses are arithmetic."""
        openers = self._openers
        if self._word is not None:
            self._word.is_computed = True
        self._end_word(self.programs)
        if piece.endswith(_ARITHMETIC):
            openers += [_ARITHMETIC, _ARITHMETIC]
            self._word = Word(is_computed=True)
        elif piece == "(" and openers[-1] == _ARITHMETIC:
            openers.append(_ARITHMETIC)
        else:
            openers.append(piece[-1])

    def _add_operator(self, piece: str) -> None:
        if piece[0] in "<>" and self._word is not None and self._word.text.isdigit():  # as in exec 3<
            self._word = None
        if piece[0] == "<":
            self._end_word(self.arguments)
        elif piece == ">":
            self._end_word(self.targets)
        elif self._word is not None or self.parts[-2:-1] not in ([(">", None)], [("<", None)]):  # as in 2>&1
            self._end_word(self.programs)

    def _extend(self, text: str, *, is_quoted: bool) -> None:
        word = self._word = self._word or Word()
        word.is_computed |= text.startswith("$") and len(text) > 1
        word.text += text
        word.pattern += glob.escape(text) if is_quoted or text.startswith("$") else text

    def _end_word(self, following: list[Word] | None = None) -> None:
        """Add the current word to its list. ``following`` is the list of the next one, after an operator."""
        word = self._word
        self._word = None
        if word is not None and word.text:
            is_prefix = self._expected is self.programs and (word.text in _KEYWORDS or _ASSIGNMENT.match(word.text))
            if self._expected is self.programs and word.text == "case":  # its parentheses close nothing
                self._openers.append("case")
            elif word.text == "esac" and self._openers[-1] == "case":
                self._openers.pop()
            (self.arguments if is_prefix else self._expected).append(word)
            if not is_prefix:
                self._expected = self.arguments
        if following is not None:
            self._expected = following


def _refuse_unsupported(piece: str, before: str, *, is_quoted: bool) -> None:
    """Refuse a placeholder that only GNU parallel has. In ``'a{2}'`` and ``[0-9]{4}``, the braces count repetitions."""
    follows_atom = re.search(r"[\w.\])}]\Z" if is_quoted else r"[\])]\Z", before)
    if before.endswith("$") or not (_UNSUPPORTED.fullmatch(piece) or (_COLUMN.fullmatch(piece) and not follows_atom)):
        return
    hint = f"its placeholders are: {' '.join(VARIABLES)}\nto use it literally, put the command in a script"
    raise ConfigurationError(f"swarm each has no placeholder {piece}", hint=hint)
