"""The inputs of ``swarm each``, from its command line or its standard input."""

from __future__ import annotations

import codecs
import glob
import os
import re
import sys
from collections.abc import Iterator, Sequence
from typing import Final

from swarm.errors import ConfigurationError
from swarm.system.text.shell import quote
from swarm.system.text.terminal import is_terminal

_READ_BYTES: Final = 65_536
#: Linux's limit on one argument or variable.
_MAX_INPUT_BYTES: Final = 131_000
#: The shell passes on a pattern such as ``*.gzz`` or ``logs/*`` if nothing matches it.
_FILE_PATTERN: Final = re.compile(r"[\w./-]*\*[\w.*/-]*\.\w+|[\w./-]+/\*")
_TEXT_HINT: Final = "to use it literally, pass the inputs on standard input"


def check_arguments(inputs: Sequence[str]) -> None:
    """Refuse a pattern that has matched nothing, and a missing file among existing ones with its extension."""
    missing = [one for one in inputs if not os.path.lexists(one)]
    extensions = {os.path.splitext(one)[1] for one in set(inputs).difference(missing)} - {""} if missing else set()
    for argument in missing:
        if _FILE_PATTERN.fullmatch(argument) and glob.glob(argument):
            raise ConfigurationError(
                f"the shell did not expand {quote(argument)}", hint=f"remove its quotes\n{_TEXT_HINT}"
            )
        if _FILE_PATTERN.fullmatch(argument):
            raise ConfigurationError(f"no file matches {quote(argument)}", hint=_TEXT_HINT)
        if os.path.splitext(argument)[1] in extensions and "://" not in argument:
            raise ConfigurationError(f"the input {quote(argument)} does not exist", hint=_TEXT_HINT)


def read_inputs(*, is_null: bool) -> Iterator[str]:
    """Yield the lines of standard input, or the texts between its null bytes."""
    if is_terminal(sys.stdin):
        raise ConfigurationError("there are no inputs", hint="list them after the command, or pipe them in")
    for index, line in enumerate(_split_input(b"\0" if is_null else b"\n")):
        if is_null:
            yield os.fsdecode(line)
            continue
        if b"\0" in line:
            hint = "if they separate the inputs, add -0; if the list is in UTF-16, save it as UTF-8"
            raise ConfigurationError("standard input has null bytes", hint=hint)
        text = line if index else line.removeprefix(codecs.BOM_UTF8)
        yield os.fsdecode(text.removesuffix(b"\r"))


def _split_input(separator: bytes) -> Iterator[bytes]:
    rest = b""
    while data := sys.stdin.buffer.read(_READ_BYTES):
        *lines, rest = (rest + data).split(separator)
        if any(len(line) > _MAX_INPUT_BYTES for line in (*lines[:1], rest)):
            hint = "if null bytes separate the inputs, add -0" if b"\0" in rest else None
            raise ConfigurationError(f"an input is longer than {_MAX_INPUT_BYTES:,} bytes", hint=hint)
        yield from lines
    if rest:
        yield rest
