"""Quoting for the commands that messages suggest, whose arguments may come from a site."""

from __future__ import annotations

import shlex
from collections.abc import Iterable

from swarm.system.text.terminal import escape_line


def quote(word: str) -> str:
    """Quote a word so that a POSIX shell passes it on unchanged, and so that it prints as one visible line."""
    if escape_line(word) != word:
        return "$'" + "".join(map(_escape_character, word)) + "'"
    quoted = shlex.quote(word)
    return f"'{word}'" if quoted.startswith("=") else quoted  # zsh expands =NAME to the path of a program


def join(words: Iterable[str]) -> str:
    """Return a command line with these words."""
    return " ".join(map(quote, words))


def _escape_character(character: str) -> str:
    """Escape a character for ``$'…'``. Octal escapes have a fixed length, and do not depend on the locale."""
    if character in "\\'!" or escape_line(character) != character:
        return "".join(f"\\{byte:03o}" for byte in character.encode(errors="surrogateescape"))
    return character
