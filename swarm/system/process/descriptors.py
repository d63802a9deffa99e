"""The process's limit on file descriptors."""

from __future__ import annotations

import contextlib
import sys

if sys.platform != "win32":
    import resource


def read_descriptor_limit() -> int | None:
    """Return the soft limit, if there is one."""
    if sys.platform == "win32":
        return None
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return None if soft == resource.RLIM_INFINITY else soft


def raise_descriptor_limit(wanted: int) -> int:
    """Raise the soft limit towards ``wanted``, and return how many of those descriptors are available."""
    if sys.platform == "win32":  # sockets are not descriptors there
        return wanted
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    soft, target = (wanted if limit == resource.RLIM_INFINITY else min(limit, wanted) for limit in limits)
    while soft < target:
        with contextlib.suppress(OSError, ValueError):  # a sandbox may forbid it, and macOS has a lower, hidden limit
            resource.setrlimit(resource.RLIMIT_NOFILE, (target, limits[1]))
            return target
        target //= 2
    return soft
