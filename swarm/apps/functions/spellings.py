"""The search for shared files that a Mac's disk would find, because it ignores case and Unicode normalization."""

from __future__ import annotations

import functools
import os
import posix  # the observer has wrapped the functions of os
from typing import Final

from swarm.content.layout import SNAPSHOT_LAYER, UPPER_LAYER
from swarm.system.text.file_names import fold

_MAX_DIRECTORIES: Final = 1000


def has_other_spelling(path: str) -> bool:
    """Return whether the first missing part of an absolute path exists under another spelling."""
    directory, name = os.path.split(path)
    while not posix.access(directory, os.F_OK):
        directory, name = os.path.split(directory)
    upper = UPPER_LAYER if posix.access(UPPER_LAYER, os.F_OK) else ""
    listings = (_list_unchanging(SNAPSHOT_LAYER + directory), _list_names(upper + directory))
    return any(listing.get(fold(name), name) != name for listing in listings)


def _list_names(directory: str) -> dict[str, str]:
    try:
        return {fold(name): name for name in posix.listdir(directory)}
    except OSError:
        return {}


_list_unchanging: Final = functools.lru_cache(_MAX_DIRECTORIES)(_list_names)
