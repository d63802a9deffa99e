"""The pools' logger. ``swarm python`` hides it from the program, so a module that loads later could not look it up."""

import logging
import os
from typing import Final

POOL_LOG: Final = logging.getLogger("swarm.pool")
_STDERR: Final = 2


def start_line() -> str:
    """Return the text that ends an unfinished line on the terminal, such as a progress bar.

    It is a row of spaces, which wraps to the next line only if the cursor is not at the start of one.
    """
    try:
        return " " * os.get_terminal_size(_STDERR).columns + "\r\x1b[K"
    except OSError:  # it is not a terminal
        return ""


class LineHandler(logging.StreamHandler):  # type: ignore[type-arg]
    """A handler whose messages never continue one of the program's lines on the terminal."""

    def format(self, record: logging.LogRecord) -> str:
        return start_line() + super().format(record)
