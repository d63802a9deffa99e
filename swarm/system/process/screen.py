"""The terminal of a long-running program: sentences that scroll, and one live status line below them."""

from __future__ import annotations

import contextlib
import os
import sys
import threading
from collections.abc import Iterator
from typing import Final, TextIO, cast

from swarm.system.process.portable import can_redraw
from swarm.system.text.terminal import EscapedStream, escape_line, escape_text, fit, measure_width, unwrap

_ERASE_LINE: Final = "\r\x1b[K"
#: Room for the ``^C`` that a terminal echoes. A status line that wraps could not be erased.
_MARGIN: Final = 3


class Screen:
    """A terminal that escapes all text. It may be used from any thread, and ignores write errors."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = unwrap(stream)
        self._lock = threading.RLock()
        self._status = ""

    @property
    def status_width(self) -> int:
        """The number of columns that the status line may use."""
        return max(1, (measure_width(self._stream) or 0) - _MARGIN)

    @property
    def has_status(self) -> bool:
        return bool(self._status)

    def say(self, text: str, *, wrap: bool = True) -> None:
        """Print text above the status line."""
        text = escape_text(text)
        with self._lock, contextlib.suppress(OSError, ValueError):
            self._draw(f"{fit(text, self._stream) if wrap else text}\n", self._status)

    def show_status(self, line: str) -> None:
        """Replace the status line. An empty one removes it."""
        with self._lock, contextlib.suppress(OSError, ValueError):
            self._draw("", escape_line(line))

    def _draw(self, text: str, status: str) -> None:
        status = status[: self.status_width] if self._can_redraw() else ""
        if text or status != self._status:
            erase, self._status = _ERASE_LINE if self._status else "", status
            encoding = self._stream.encoding or "utf-8"
            self._stream.write((erase + text + status).encode(encoding, "replace").decode(encoding))
            self._stream.flush()

    def _can_redraw(self) -> bool:
        if os.environ.get("TERM") == "dumb":
            return False
        try:
            return can_redraw(self._stream.fileno())
        except OSError:  # it is not the controlling terminal, or has no descriptor
            return True


class _ScreenStream(EscapedStream):
    """A standard stream that prints whole lines above the status line, if there is one."""

    def __init__(self, stream: TextIO, screen: Screen) -> None:
        super().__init__(unwrap(stream))
        self._screen = screen
        self._lock = threading.RLock()
        self._unfinished = ""

    def write(self, text: str) -> int:
        with self._lock:
            output, self._unfinished = self._unfinished + text, ""
            if self._screen.has_status:
                lines, newline, self._unfinished = output.rpartition("\n")
                if newline:
                    self._screen.say(lines, wrap=False)
            elif output:
                super().write(output)
        return len(text)


@contextlib.contextmanager
def open_screen(stream: TextIO | None) -> Iterator[Screen | None]:
    """Yield a screen if the stream is a terminal, and remove its status line afterwards.

    Meanwhile, whatever other code prints to a terminal, such as a plugin's warnings, appears above the status line.
    """
    if stream is None or not stream.isatty():
        yield None
        return
    screen = Screen(stream)
    with contextlib.ExitStack() as stack:
        for standard, redirect in ((sys.stdout, contextlib.redirect_stdout), (sys.stderr, contextlib.redirect_stderr)):
            if standard is not None and standard.isatty():
                redirected = stack.enter_context(redirect(cast("TextIO", _ScreenStream(standard, screen))))
                stack.callback(redirected.write, "")  # prints an unfinished line
        stack.callback(screen.show_status, "")
        yield screen
