"""The loading of replies from the own lane's processes.

Pickle calls an exception's class with the exception's ``args``, which fails if the constructor takes other arguments.
Workers deliver such exceptions, so the own lane must too.
"""

from __future__ import annotations

import io
import pickle
from concurrent.futures.process import BrokenProcessPool
from typing import Any

from swarm.apps.programs.loading import load


class _LenientUnpickler(pickle._Unpickler):
    """A slow unpickler that skips an exception's constructor if that fails."""

    stack: list[Any]

    def _load_reduce(self) -> None:
        function, args = self.stack[-2:]
        try:
            value = _LenientUnpickler(io.BytesIO(*args)).load() if function is pickle.loads else function(*args)
        except Exception:
            if not (isinstance(function, type) and issubclass(function, BaseException)):
                raise
            value = load("swarm.apps.functions.exceptions").create_exception(function, args)
        self.stack[-2:] = [value]

    dispatch: Any = pickle._Unpickler.dispatch | {pickle.REDUCE[0]: _load_reduce}  # type: ignore[misc]


def load_reply(data: bytes | memoryview) -> Any:
    """Return a task's reply, or the exception with which it fails."""
    try:
        try:
            return pickle.loads(data)  # noqa: S301 -- it is from the program's own process
        except Exception:  # noqa: BLE001 -- a constructor may raise anything
            return _LenientUnpickler(io.BytesIO(data)).load()
    except BaseException as exc:  # noqa: BLE001 -- so may the program's other classes
        error = BrokenProcessPool(f"the result cannot be unpickled: {exc!r}")
        error.__cause__ = exc
        return error
