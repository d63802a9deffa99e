"""Peer-to-peer networking: DHT discovery, mDNS, GossipSub and Bitswap. Start reading at ``node.py``.

This is the only package that imports libp2p, which it makes importable. It may import ``protocol`` and the lower
layers.
"""

from __future__ import annotations

import sys

from swarm.peer.bundled import BundleFinder
from swarm.peer.resolver import patch_resolver_on_import

sys.meta_path.insert(0, BundleFinder())
patch_resolver_on_import()
