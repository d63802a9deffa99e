"""Faster start-up and exit for this package's programs."""

from __future__ import annotations

import atexit
import gc
import importlib
import sys
from typing import Any, Final

from swarm.system.text.terminal import escape_standard_streams

WSL_ADVICE: Final = "run this command in WSL: https://aka.ms/wsl"
#: httpx imports the first two for its CLI and structlog for coloured tracebacks. We use neither feature. Without cffi,
#: pycryptodome uses ctypes and does not load a C parser. structlog imports Twisted if Scrapy is installed.
UNUSED: Final = ("rich", "pygments", "cffi", "twisted")
#: The root and the worker hash at every start, so they pass this module to ``import_lean``.
KECCAK_BACKEND: Final = "eth_hash.backends.pycryptodome"
#: Net allocations between collections. At the default of 700, a page's objects are scanned repeatedly while in flight.
_GC_THRESHOLD: Final = 20_000
_is_own_process = False


def configure_process(*, supports_windows: bool = False) -> None:
    """Check the operating system, escape control characters in the output, and tune memory management.

    Only console scripts call this: a library must leave its host's settings alone.
    """
    global _is_own_process  # noqa: PLW0603
    if sys.platform == "win32":
        if not supports_windows:
            sys.exit(f"error: this needs Linux; {WSL_ADVICE}")
        for stream in filter(None, (sys.stdout, sys.stderr)):  # a file would get a code page that lacks most characters
            stream.reconfigure(encoding="utf-8", errors="replace")  # type: ignore[union-attr]
    from swarm.system.platform.resources import keep_freed_memory  # a library may never need it

    _is_own_process = True
    escape_standard_streams()
    gc.set_threshold(_GC_THRESHOLD)
    keep_freed_memory()
    atexit.register(gc.freeze)  # skips the interpreter's final collections


def is_own_process() -> bool:
    """Return whether this process runs one of our console scripts."""
    return _is_own_process


def import_lean(*modules: str) -> None:
    """Import modules while hiding the ``UNUSED`` packages, which can still be imported later.

    Imported objects are long-lived, so they are exempt from garbage collection.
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
        if _is_own_process:
            gc.freeze()
        if gc_was_enabled:
            gc.enable()
        for name in hidden:
            del loaded[name]
