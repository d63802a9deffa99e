"""The removal of secrets from this process's command line, which every user of the machine can read."""

from __future__ import annotations

import contextlib
import re
import sys
from pathlib import Path
from typing import Final

#: The position of ``arg_start`` and ``arg_end`` among the fields after the name. See proc_pid_stat(5).
_ARGUMENT_FIELDS: Final = slice(45, 47)


def hide_arguments(pattern: re.Pattern[bytes]) -> None:
    """Overwrite each match in the original command line with asterisks. ``sys.argv`` is a copy, and stays intact.

    Windows needs nothing, because it shows a command line only to its user and to administrators.
    """
    if not any(pattern.search(argument.encode(errors="replace")) for argument in sys.orig_argv):
        return
    with contextlib.suppress(ImportError, OSError):  # this Python has no ctypes, or /proc is not mounted
        import ctypes

        for address, size in _locate_arguments():
            for match in pattern.finditer(ctypes.string_at(address, size)):
                ctypes.memset(address + match.start(), ord("*"), len(match[0]))


def _locate_arguments() -> list[tuple[int, int]]:
    """Return the address and size of each part of the memory that ``ps`` reads."""
    import ctypes

    parts: list[tuple[int, int]] = []
    if sys.platform == "linux":
        fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
        bounds = [int(field) for field in fields[_ARGUMENT_FIELDS]]
        if len(bounds) == 2 and all(bounds):  # emulators report zeros
            parts.append((bounds[0], bounds[1] - bounds[0]))
    elif sys.platform == "darwin":
        get_arguments = ctypes.CDLL(None)._NSGetArgv
        get_arguments.restype = ctypes.POINTER(ctypes.POINTER(ctypes.c_void_p))
        addresses = get_arguments()[0][: len(sys.orig_argv)]
        parts += [(address, len(ctypes.string_at(address))) for address in addresses]
    return parts
