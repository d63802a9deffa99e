"""The kernel's caches of network file systems, which can hide another machine's changes for a minute."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable


def refresh_paths(paths: Iterable[bytes]) -> None:
    """Make this machine see the present state of some absolute paths, and of their directories. Nothing is changed."""
    stale = set()
    for path in paths:
        ancestor = path
        while ancestor not in stale:
            stale.add(ancestor)
            ancestor = os.path.dirname(ancestor)
    for path in sorted(stale):  # a directory precedes its members
        # FUSE looks a name up again before creating it. This always fails, because "/" cannot have a hard link.
        with contextlib.suppress(OSError, ValueError):
            os.link(b"/", path)
        # NFS asks its server whenever a file or a directory is opened. Opening a pipe or a device could affect it.
        if os.path.isdir(path) or os.path.isfile(path):
            with contextlib.suppress(OSError):
                os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK))
