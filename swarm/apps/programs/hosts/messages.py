"""What a hub tells the user. It writes to the program's stderr itself, because the program may be busy."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Collection, Sequence
from typing import Final

from swarm.apps.functions.pool.log import start_line
from swarm.system.text.counts import format_list, list_names
from swarm.system.text.terminal import escape_text, wrap_notice

_STDERR: Final = 2
_RETRY_S: Final = 0.2
_MAX_LISTED_FILES: Final = 10


class Messages:
    """The writer of messages. They wait while ``is_prompting`` returns True, or they would hide the prompt."""

    def __init__(self, is_prompting: Callable[[], bool]) -> None:
        self._is_prompting: Final = is_prompting
        self._waiting: Final[list[str]] = []
        self._said: Final[set[str]] = set()
        self._lost_hosts: Final[set[str]] = set()
        self._left_files: Final[set[str]] = set()

    def say(self, message: str, hint: str | None = None) -> None:
        self._write("\n\t".join([*message.splitlines(), *(hint or "").splitlines()]))

    def say_once(self, message: str, *, key: str | None = None) -> None:
        if (key or message) not in self._said:
            self._said.add(key or message)
            self._write(message)

    def add_loss(self, host: str, files: Sequence[str]) -> None:
        """Say that a host was lost while calls ran there in place, and remember that for the summary."""
        self._lost_hosts.add(host)
        self._left_files.update(files)
        self._write(_describe_losses([host], files))

    def summarize_losses(self) -> str:
        return _describe_losses(self._lost_hosts, self._left_files) if self._lost_hosts else ""

    def _write(self, text: str) -> None:
        self._waiting.append(f"{wrap_notice(escape_text(text))}\n")
        if len(self._waiting) == 1:
            self._flush()

    def _flush(self) -> None:
        if self._is_prompting():
            asyncio.get_running_loop().call_later(_RETRY_S, self._flush)
            return
        with contextlib.suppress(OSError):
            os.write(_STDERR, "".join([start_line(), *self._waiting]).encode(errors="replace"))
        self._waiting.clear()


def _describe_losses(hosts: Collection[str], files: Collection[str]) -> str:
    text = f"Calls that had started on {list_names(sorted(hosts))} were interrupted, and run again."
    if not files:
        return text
    heading = "They may have left these files incomplete, or appended to them twice:"
    return f"{text}\n{format_list(heading, sorted(files), _MAX_LISTED_FILES)}"
