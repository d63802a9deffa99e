"""Import what a program needs at its start in less time: a fifth of it goes into what nobody uses."""

from __future__ import annotations

import gc
import importlib
import sys
from typing import Any, Final

__all__ = ["import_lean"]

#: httpx imports them for a command of its own, structlog for coloured tracebacks. Our programs have neither.
UNUSED: Final = ("rich", "pygments")


def import_lean(*modules: str) -> None:
    """Import modules as if ``UNUSED`` weren't installed; whoever wants these gets them afterwards.

    Nothing is searched for garbage meanwhile: what is imported stays.
    """
    known: dict[str, Any] = sys.modules
    hidden = [name for name in UNUSED if name not in known]
    collects = gc.isenabled()
    known.update(dict.fromkeys(hidden))
    gc.disable()
    try:
        for module in modules:
            importlib.import_module(module)
    finally:
        if collects:
            gc.enable()
        for name in hidden:
            del known[name]
