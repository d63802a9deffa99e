"""The terminal of a long-running program: sentences that scroll, and one live status line below them."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator
from typing import Final, TextIO

from swarm.formatting.terminal import escape_line, escape_text, fit, measure_width, unwrap

__all__: list[str] = []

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
        """Return False on a dumb terminal, and in a background job, which would overwrite the shell's prompt."""
        if os.environ.get("TERM") == "dumb":
            return False
        try:
            return os.tcgetpgrp(self._stream.fileno()) == os.getpgrp()
        except OSError:  # not the controlling terminal
            return True


@contextlib.contextmanager
def open_screen(stream: TextIO | None) -> Iterator[Screen | None]:
    """Yield a screen if the stream is a terminal, and remove its status line afterwards."""
    if stream is None or not stream.isatty():
        yield None
        return
    screen = Screen(stream)
    try:
        yield screen
    finally:
        screen.show_status("")
