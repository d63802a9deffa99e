"""Peer-to-peer networking. This is the only package that imports libp2p. Start reading at ``node.py``.

The libp2p version is checked on import, before any of its private names are patched.
"""

from __future__ import annotations

import importlib.metadata
from typing import Final

from swarm.errors import ConfigurationError

#: The exact version that ``patches`` is written for.
LIBP2P_VERSION: Final = "0.8.1"


def check_version(found: str) -> None:
    """Raise ``ConfigurationError`` unless this is the supported libp2p version."""
    if found != LIBP2P_VERSION:
        raise ConfigurationError(
            f"libp2p {found} is installed, but swarm.peer requires {LIBP2P_VERSION}",
            hint=f"pip install libp2p=={LIBP2P_VERSION}, or run with --p2p off",
        )


check_version(importlib.metadata.version("libp2p"))
