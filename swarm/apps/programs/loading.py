"""The import of this package's modules into a program's processes, whose environment need not have this project.

``launcher/startup/swarm_imports.py`` keeps the packages that these modules need apart from the program's.
"""

from __future__ import annotations

# These two register handlers for forks, which must come before ours. Otherwise a fork would hold the lock of logging
# while it waits for an import that needs it, or would run only the second half of a handler that the import has added.
import concurrent.futures.thread  # noqa: F401
import importlib
import logging  # noqa: F401
import os
import pkgutil
import sys
import threading
from types import ModuleType
from typing import Any, Final

#: A pickle can name only the standard library until this package is loaded.
_RESOLVE: Final = (
    "('swarm' not in __import__('sys').modules and exec(install, {})) "
    "or getattr(__import__(module, fromlist=[name]), name)"
)

_loaded: Final[dict[str, ModuleType]] = {}
_lock: Final = threading.RLock()
os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release)


def load(name: str) -> ModuleType:
    """Import one of this project's modules, at any time and from any thread. A fork waits until it is complete.

    Call it only in functions, and add the name to ``LATE_MODULES`` in ``launcher/startup/swarm_imports.py``.
    """
    if name not in _loaded:
        with _lock:
            _loaded[name] = importlib.import_module(name)
    return _loaded[name]


class Reference:
    """A function of this project. Its pickle can be loaded by any new interpreter of the program's environment."""

    def __init__(self, module: str, name: str) -> None:
        self._module: Final = module
        self._name: Final = name

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Call the function. A fork inherits the reference itself."""
        return getattr(load(self._module), self._name)(*args, **kwargs)

    def __reduce__(self) -> tuple[object, ...]:
        private = sys.modules.get("swarm._private")
        if private is None:
            return pkgutil.resolve_name, (f"{self._module}:{self._name}",)
        return eval, (_RESOLVE, {"install": private.installer, "module": self._module, "name": self._name})
