"""The guard against absolute paths to shared files, in a process that has those files below a prefix."""

from __future__ import annotations

import os
import posix  # the observer has wrapped the functions of os
import sys
from collections.abc import Sequence
from typing import Any, Final

from swarm.apps.functions.file_events import COMMAND_EVENTS, FILE_EVENTS
from swarm.content.layout import find_root
from swarm.errors import ConfigurationError

_EVENTS: Final = FILE_EVENTS | COMMAND_EVENTS
STRAY_HINT: Final = (
    "If the program cannot use relative paths, the host's administrator must allow user namespaces; "
    "see docs/reference/hosts.md."
)
#: The attribute by which a caller recognises the refusal.
STRAY_ATTRIBUTE: Final = "is_stray_path"


class StrayPaths:
    """The refusal of such paths, which lead to the host's own disk. What a call wrote there would never come back.

    Attributes:
        error: The first refusal since this was reset. A call may have caught it.
    """

    def __init__(self, shared: Sequence[str], prefix: str) -> None:
        self._shared: Final = shared if prefix else ()
        self._own: Final = (prefix, sys.prefix, sys.base_prefix, os.environ["TMPDIR"])
        self.error: ConfigurationError | None = None

    def may_hide_output(self) -> bool:
        """Return whether the host has one of the paths itself. A C library could write there without an audit event."""
        return any(posix.access(path, os.F_OK) for path in self._shared)

    def check(self, event: str, args: tuple[Any, ...]) -> None:
        if not self._shared or event not in _EVENTS:
            return
        if event == "open" and str(args[0]).endswith(".py") and not args[2] & os.O_ACCMODE:
            return  # tracebacks and warnings look for the source at the caller's paths
        for path in _list_paths(event, args):
            if find_root(path, self._shared) and not find_root(path, self._own):
                self.refuse(path)

    def refuse(self, path: str) -> None:
        error = ConfigurationError(f"without a sandbox, a call cannot use the absolute path {path}", hint=STRAY_HINT)
        vars(error)[STRAY_ATTRIBUTE] = True
        self.error = self.error or error
        raise error


def _list_paths(event: str, args: tuple[Any, ...]) -> list[str]:
    values = [one for arg in args for one in (arg if type(arg) in (list, tuple) else [arg])]
    texts = [os.fsdecode(one) for one in values if isinstance(one, str | bytes | os.PathLike)]
    if event in COMMAND_EVENTS:
        texts += [word.rpartition("=")[2].strip("\"'<>") for text in texts for word in text.split()]
    return [os.path.normpath(text) for text in texts]
