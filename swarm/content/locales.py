"""The caller's locale on a host.

The system's own directories are never gaps. So a host that lacks the locale adds another directory to ``LOCPATH``.
Each program that loads the locale then misses a path there, which the caller recognises in the call's report.
"""

from __future__ import annotations

import functools
import os
from typing import Final

_CATEGORIES: Final = (
    *("LC_ADDRESS", "LC_COLLATE", "LC_CTYPE", "LC_IDENTIFICATION", "LC_MEASUREMENT", "LC_MESSAGES"),
    *("LC_MONETARY", "LC_NAME", "LC_NUMERIC", "LC_PAPER", "LC_TELEPHONE", "LC_TIME"),
)
LOCALE_VARIABLES: Final = frozenset({"LANG", "LANGUAGE", "LC_ALL", *_CATEGORIES})
#: The locale of calls that inherit none, and the names that it has on various systems. See PEP 538.
DEFAULT_LOCALE: Final = "C.UTF-8"
DEFAULT_LOCALE_NAMES: Final = (DEFAULT_LOCALE, "C.utf8", "UTF-8")
#: The directory of a bundle's code that has the caller's compiled locales.
LOCALES_DIRECTORY: Final = "locales"
#: It does not exist.
_MARKER_DIRECTORY: Final = "/usr/share/swarm-missing-locales"
#: The C libraries number their categories differently, but a locale has them all.
_ANY_CATEGORY_MASK: Final = 1


def mark_missing_locales() -> None:
    """Make it observable when a call loads a locale that this process has inherited, but that its machine lacks."""
    if not all(map(_is_installed, _list_locales())):
        os.environ["LOCPATH"] = os.pathsep.join(filter(None, (os.environ.get("LOCPATH"), _MARKER_DIRECTORY)))


def find_missed_locale(path: str) -> str | None:
    """Return the locale that a host has looked for at a path, if this program uses it and this machine has it."""
    if not path.startswith(f"{_MARKER_DIRECTORY}/"):
        return None
    name = path.removeprefix(f"{_MARKER_DIRECTORY}/").partition("/")[0]
    return name if name in list_installed_locales() else None


def list_installed_locales() -> list[str]:
    """Return the locales that this program uses and this machine has, apart from those that every machine has."""
    return sorted(filter(_is_installed, _list_locales()))


def _list_locales() -> set[str]:
    names = {os.environ.get("LC_ALL") or os.environ.get(one) or os.environ.get("LANG", "") for one in _CATEGORIES}
    return names - {"", "C", "POSIX", *DEFAULT_LOCALE_NAMES}


@functools.cache
def _is_installed(name: str) -> bool:
    """Try to load a locale. ``locale.setlocale`` would affect the program's other threads."""
    import ctypes

    library = ctypes.CDLL(None)
    library.newlocale.restype = ctypes.c_void_p
    if handle := library.newlocale(_ANY_CATEGORY_MASK, os.fsencode(name), None):
        library.freelocale(ctypes.c_void_p(handle))
    return bool(handle)
