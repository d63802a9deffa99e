"""Peer-to-peer networking: DHT discovery, mDNS, GossipSub and Bitswap. Start reading at ``node.py``.

This is the only package that imports libp2p. It may import ``protocol`` and the lower layers.

The libp2p version is checked on import, before any of its private names are patched.
"""

from __future__ import annotations

import contextlib
import importlib.metadata

from swarm.errors import ConfigurationError
from swarm.peer.resolver import patch_resolver_on_import
from swarm.system.process.extras import LIBP2P_VERSION, format_libp2p_install


def check_version(found: str) -> None:
    """Raise ``ConfigurationError`` unless this is the supported libp2p version."""
    if found != LIBP2P_VERSION:
        raise ConfigurationError(
            f"libp2p {found} is installed, but swarm.peer requires {LIBP2P_VERSION}",
            hint=format_libp2p_install() + ", or run with --p2p off",
        )


with contextlib.suppress(importlib.metadata.PackageNotFoundError):  # some modules work without libp2p
    check_version(importlib.metadata.version("libp2p"))
patch_resolver_on_import()
