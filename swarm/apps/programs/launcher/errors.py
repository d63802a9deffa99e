"""The report of a set-up error that the program does not catch.

The cause is not in the program's code, so a traceback would only hide the message and its remedy.
"""

from __future__ import annotations

import os
import sys
import textwrap
import traceback
from concurrent.futures.process import BrokenProcessPool
from types import TracebackType
from typing import Final

from swarm.apps.programs.counts import was_raised_by_call
from swarm.apps.programs.loading import load
from swarm.apps.programs.notices import LOCAL_HINT
from swarm.errors import ApiError, ApiUnreachable, ConfigurationError, SwarmError, TaskError
from swarm.system.text.terminal import escape_text, fit

_WITH_LOCAL_HINT: Final = "To use workers only when the root answers, use: swarm python --with-local"
_LOGOUT_HINT: Final = "To stop using this root, run: swarm logout"
_VARIABLES_HINT: Final = "To stop using this root, unset SWARM_URL and SWARM_KEY."


class SetupErrorHook:
    """A ``sys.excepthook`` that passes all other exceptions to the previous hook.

    Args:
        is_local: The program's pools use the local swarm.
        has_saved_login: The root comes from the profile, and not from environment variables.
    """

    def __init__(self, *, is_local: bool, has_saved_login: bool) -> None:
        self._previous: Final = sys.excepthook
        self._is_local: Final = is_local
        self._has_saved_login: Final = has_saved_login

    def __call__(self, kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
        cause = _find_setup_error(error)
        if cause is None or sys.stderr is None or sys.stderr.closed:
            self._previous(kind, error, trace)
            return
        message = f"the root cannot be reached at {cause}" if isinstance(cause, ApiUnreachable) else str(cause)
        details = textwrap.indent("\n".join([*_locate(trace), *self._list_remedies(cause)]), "  ")
        print(fit(escape_text(f"error: {message}\n{details}".rstrip()), sys.stderr), file=sys.stderr)

    def _list_remedies(self, error: SwarmError) -> list[str]:
        remedies = (error.hint or "").splitlines()
        if self._is_local:
            return remedies
        if isinstance(error, ApiError):
            remedies = ["Ask the operator for an API key, then run: swarm login URL"]
        if LOCAL_HINT not in remedies:
            remedies.append(LOCAL_HINT)
        if isinstance(error, ApiUnreachable):
            remedies.append(_WITH_LOCAL_HINT)
        if not isinstance(error, ConfigurationError):
            remedies.append(_LOGOUT_HINT if self._has_saved_login else _VARIABLES_HINT)
        return remedies


def _find_setup_error(error: BaseException) -> SwarmError | None:
    """Return the set-up error behind an exception, unless a short report would hide an error of the program's own."""
    context = None if error.__suppress_context__ else error.__context__
    if context is not None and _find_setup_error(context) is None:
        return None
    if isinstance(error, BrokenProcessPool) and error.__cause__ is not None:
        error = error.__cause__
    if isinstance(error, TaskError) or was_raised_by_call(error):
        return None
    if isinstance(error, ConfigurationError | ApiUnreachable):
        return error
    if isinstance(error, ApiError) and error.code in load("swarm.model").INVALID_KEY_CODES:
        return error
    return None


def _locate(trace: TracebackType | None) -> list[str]:
    """Return the line of the main module at which the program has stopped, if there is one."""
    places = [
        f"The program stopped at {os.path.basename(frame.f_code.co_filename)}, line {number}."
        for frame, number in traceback.walk_tb(trace)
        if frame.f_globals.get("__name__") == "__main__"
    ]
    return places[-1:]
