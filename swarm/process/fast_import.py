"""Faster start-up imports. Unused optional dependencies account for a fifth of the import time."""

from __future__ import annotations

import gc
import importlib
import sys
from typing import Any, Final

__all__ = ["import_lean"]

#: httpx imports these for its CLI and structlog for coloured tracebacks. We use neither feature.
UNUSED: Final = ("rich", "pygments")


def import_lean(*modules: str) -> None:
    """Import modules while hiding the ``UNUSED`` packages, which can still be imported later.

    Garbage collection is suspended during the import, because imported objects are long-lived.
    """
    loaded: dict[str, Any] = sys.modules
    hidden = [name for name in UNUSED if name not in loaded]
    gc_was_enabled = gc.isenabled()
    loaded.update(dict.fromkeys(hidden))
    gc.disable()
    try:
        for module in modules:
            importlib.import_module(module)
    finally:
        if gc_was_enabled:
            gc.enable()
        for name in hidden:
            del loaded[name]
