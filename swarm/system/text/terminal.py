"""Text for terminals: escaping of control characters, and wrapping.

A site's text could otherwise clear the screen, set the clipboard or reorder a command that the user is about to copy.
The programs replace their standard streams with ``EscapedStream``, so code that prints needs no precautions. Code that
prints colours or moves the cursor writes to ``unwrap(stream)``, and must escape its text itself.

Escapes have JSON's form, so an escaped JSON document still has the same value.
"""

from __future__ import annotations

import os
import re
import sys
import textwrap
from collections.abc import Iterable
from typing import Any, Final, TextIO, cast

from swarm.system.text.patterns import compile_lazily

#: C0 and C1 controls other than tab, CR and LF; bidirectional controls; Unicode's line separators; and surrogates,
#: which stand for undecoded bytes.
_CONTROLS: Final = r"\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff"
_IN_LINE: Final = compile_lazily(rf"[\t\r\n{_CONTROLS}]")
_IN_TEXT: Final = compile_lazily(rf"[{_CONTROLS}]|\r(?!\n)")
#: Colours, and erasing within the current line, are harmless.
_IN_OUTPUT: Final = compile_lazily(rf"(?!\x1b\[[0-9;]{{0,64}}[mK])[{_CONTROLS}]")
_DEFAULT_COLUMNS: Final = 80
#: The start of a suggested command or its options, as in ``run: swarm ls``.
_COMMAND: Final = compile_lazily(
    r"(?:^[ →]*|(?<!^error): |\brun )((?:swarm[\w-]*|sudo|chmod|ipfs|pip|mkdir|export) |\./|--?\w|(?<=, run: )\S)"
)


def escape_text(text: str) -> str:
    """Escape control characters, except tabs and line breaks."""
    return _IN_TEXT.sub(_escape_match, text)


def escape_line(text: str) -> str:
    """Escape all control characters, so that the text stays on one line."""
    return _IN_LINE.sub(_escape_match, text)


def escape_output(text: str) -> str:
    """Escape control characters in a program's output, except tabs, line breaks, carriage returns and colours."""
    return _IN_OUTPUT.sub(_escape_match, text)


def is_terminal(stream: Any) -> bool:
    """Return whether a stream is a terminal. It may be closed, None, or a program's own object."""
    try:
        return bool(stream.isatty())
    except (AttributeError, OSError, ValueError):
        return False


def _escape_match(match: re.Match[str]) -> str:
    return {"\t": r"\t", "\r": r"\r", "\n": r"\n"}.get(match[0]) or rf"\u{ord(match[0]):04x}"


def measure_width(stream: TextIO) -> int | None:
    """Return the number of columns of the terminal that a stream writes to, or None if it is not a terminal."""
    if not stream.isatty():
        return None
    try:
        return os.get_terminal_size(stream.fileno()).columns or _DEFAULT_COLUMNS
    except OSError:
        return _DEFAULT_COLUMNS


def fit(text: str, stream: TextIO, *, indent: int | None = None) -> str:
    """Wrap text at spaces if the stream is a terminal. A suggested command stays on one line, so that it can be copied.

    A line continues at column ``indent``, which defaults to slightly more than its own indentation.
    """
    if (width := measure_width(stream)) is None:
        return text
    lines = []
    for line in text.expandtabs().split("\n"):
        margin = " " * (len(line) - len(line.lstrip()) + 2 if indent is None else indent)
        start = command.start(1) if len(line) > width and (command := _COMMAND.search(line)) else len(line)
        wrapper = textwrap.TextWrapper(width, subsequent_indent=margin, break_long_words=False, break_on_hyphens=False)
        if not line[:start].strip(" →"):
            lines.append(line)
        else:
            prose = wrapper.wrap(line[:start])
            lines += [*prose, margin + line[start:]] if line[start:] else prose
    return "\n".join(lines)


def wrap_notice(text: str) -> str:
    """Break the lines that exceed 80 columns at spaces, whether or not they go to a terminal.

    A line that starts with a space is a command or an item of a list, and stays whole so that it can be copied.
    One that starts with a tab is prose, such as an error message, and is indented by two spaces.
    """
    lines = []
    for line in text.split("\n"):
        margin = "  " if line.startswith("\t") else ""
        indented = margin + line.removeprefix("\t")
        if line.startswith(" ") or len(indented) <= _DEFAULT_COLUMNS:
            lines.append(indented)
        else:
            width = _DEFAULT_COLUMNS - 1
            lines += textwrap.wrap(
                indented, width, subsequent_indent=margin, break_long_words=False, break_on_hyphens=False
            )
    return "\n".join(lines)


class EscapedStream:
    """A text stream that escapes what is written to it. Its ``buffer`` does not."""

    def __init__(self, stream: TextIO) -> None:
        self.unescaped = stream

    def write(self, text: str) -> int:
        self.unescaped.write(escape_text(text))
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.write(line)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.unescaped, name)


def wrap(stream: TextIO) -> TextIO:
    """Return a stream that escapes control characters and writes to ``stream``."""
    return cast("TextIO", EscapedStream(unwrap(stream)))


def unwrap(stream: TextIO) -> TextIO:
    """Return the stream that an ``EscapedStream`` writes to. Other streams are returned unchanged."""
    return stream.unescaped if isinstance(stream, EscapedStream) else stream


def escape_standard_streams() -> None:
    """Escape everything that this process prints from now on."""
    for name in ("stdout", "stderr"):
        if (stream := getattr(sys, name)) is None:  # closed
            continue
        if stream.encoding == "ascii":  # click would write UTF-8 to its buffer instead
            stream.reconfigure(encoding="utf-8", errors="replace")
        setattr(sys, name, wrap(stream))
    sys.excepthook = _print_uncaught


def _print_uncaught(_kind: object, error: BaseException, _traceback: object) -> None:
    """Print a traceback without the colours of Python's own hook, which would be escaped too."""
    import traceback

    traceback.print_exception(error)
