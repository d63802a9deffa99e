"""Tests for the worker's choice of the root's addresses, and for ``--roots-only``."""

from __future__ import annotations

import pytest

from swarm.errors import ConfigurationError
from swarm.wire import PeerSettings
from swarm.worker.p2p import check_peer_options, select_root_addresses
from swarm.worker.settings import WorkerSettings

ADDRESSES = ("/dns/root.example/tcp/1", "/ip4/192.88.99.1/tcp/1", "/ip4/192.168.1.10/tcp/1", "/ip4/127.0.0.1/tcp/1")


@pytest.mark.parametrize(
    ("url", "count"),
    [
        ("http://192.88.99.1:8765", 2),
        ("https://root.example", 2),
        ("http://192.168.1.10:8765", 4),
        ("http://localhost:8765", 4),
    ],
)
def test_private_addresses_of_a_public_root_are_not_dialled(url, count):
    root = PeerSettings(id="ROOT", addrs=ADDRESSES, ipfs=None, topic="")
    assert select_root_addresses(root, url) == tuple(f"{address}/p2p/ROOT" for address in ADDRESSES[:count])


def test_roots_only_conflicts_with_listen():
    with pytest.raises(ConfigurationError, match="--listen has no effect with --roots-only"):
        check_peer_options(WorkerSettings(roots_only=True, listen=("/ip4/127.0.0.1/tcp/0",)))
