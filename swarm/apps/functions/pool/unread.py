"""The exit code of a program that never reads a ``GapError``, and would otherwise lose calls without failing.

Reading one error accounts for the earlier calls of its function too, because a handler abandons those.
"""

from __future__ import annotations

import atexit
import copy
import os
import sys
import time
import weakref
from typing import Final

from swarm.apps.functions.pool.log import POOL_LOG
from swarm.errors import GapError

_EXIT_CODE: Final = 4
_functions: Final[weakref.WeakKeyDictionary[BaseException, str]] = weakref.WeakKeyDictionary()
#: For each function, the last submission of a call that has had a gap, and the last reading of an error.
_submitted_ns: Final[dict[str, int]] = {}
_read_ns: Final[dict[str, int]] = {}
#: The copies that ``watch`` has returned, by their function and their original.
_watched: Final[dict[tuple[str, GapError], GapError]] = {}


def note_failure(error: GapError, function: str, submitted_ns: int) -> GapError:
    _functions[error] = function
    _submitted_ns[function] = max(submitted_ns, _submitted_ns.get(function, 0))
    return error


def note_read(error: BaseException | None) -> None:
    if isinstance(error, GapError) and error in _functions:
        _read_ns[_functions[error]] = time.monotonic_ns()


def watch(error: GapError, function: str, submitted_ns: int) -> GapError:
    """Return the copy of an error to deliver. It has no traceback until the program's pool raises it."""
    watched = _watched.setdefault((function, error), copy.copy(error))
    watched.__cause__ = error.__cause__
    return note_failure(watched, function, submitted_ns)


def note_raised() -> None:
    """Note the watched errors that have been raised. This must precede each submission."""
    for key, error in _watched.copy().items():
        if error.__traceback__ is not None:
            note_read(_watched.pop(key, None))


@atexit.register
def _fail_at_exit() -> None:
    note_raised()
    _watched.clear()
    unread = [function for function, at_ns in _submitted_ns.items() if at_ns > _read_ns.get(function, 0)]
    if not unread or hasattr(sys, "last_value"):  # an uncaught exception has its own exit code
        return
    import ctypes

    POOL_LOG.error("The exit code is %d, because a GapError of %s() was never read.", _EXIT_CODE, unread[0])
    # Python ignores SystemExit here, and os._exit() would lose what the program's open files have buffered.
    libc = ctypes.CDLL(None)
    libc["__cxa_atexit"](libc.exit, ctypes.c_void_p(_EXIT_CODE), None)


os.register_at_fork(after_in_child=_submitted_ns.clear)
