"""Tests for the detection of a Kubo node that could share its blocks. Every node here stays on loopback."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from harness.services.kubo import Kubo, running_kubo
from rendezvous.ledger.policy.privacy import StoreAccess
from rendezvous.store.kubo import open_kubo_store

pytestmark = pytest.mark.kubo

PEER = "12D3KooWB5UvRuFzdMFLkboY7uF3J7ThjH8FF4g2UgPHEsy9uonB"
NO_SHARING = {"Bitswap.Libp2pEnabled": False, "Provide.Enabled": False, "HTTPRetrieval.Enabled": True}
#: Only enough for the root to start.
RESTRICTED = {"root": {"AuthSecret": "bearer:hunter2", "AllowedPaths": ["/api/v0/id", "/api/v0/version"]}}


@pytest.mark.parametrize(
    ("settings", "is_public"),
    [
        ({}, False),
        ({"Routing.Type": "dhtserver"}, True),
        ({"Routing.Type": "dhtserver", **NO_SHARING}, False),
        ({"Routing.Type": "dhtserver", **NO_SHARING, "Provide.Enabled": None}, True),
        ({"Peering.Peers": [{"ID": PEER, "Addrs": []}]}, True),
        ({"API.Authorizations": RESTRICTED}, True),
    ],
)
async def test_node_is_closed_only_if_it_shows_that_it_seeks_no_peers(
    tmp_path: Path, settings: dict[str, object], is_public: bool
) -> None:
    configuration = {name: json.dumps(value) for name, value in settings.items()}
    access = StoreAccess(is_public=not is_public)
    with running_kubo(tmp_path / "kubo", configuration=configuration, secret="hunter2") as kubo:
        async with open_kubo_store(kubo.multiaddr, authorization="Bearer hunter2") as store:
            await store.check_access(access)

    assert access.is_public is is_public


async def is_open(kubo: Kubo) -> bool:
    access = StoreAccess()
    async with open_kubo_store(kubo.multiaddr) as store:
        await store.check_access(access)
    return access.is_public


async def test_node_is_closed_only_if_both_its_configuration_and_its_daemon_are(tmp_path: Path) -> None:
    with running_kubo(tmp_path / "kubo", routing="dhtserver") as kubo:
        for name, value in NO_SHARING.items():
            kubo.command("config", "--json", name, json.dumps(value))
        assert await is_open(kubo)

        kubo.stop()
        kubo.start("--offline")
        assert not await is_open(kubo)

        kubo.command("config", "--json", "Bitswap.Libp2pEnabled", "true")
        assert await is_open(kubo)

        kubo.command("config", "Routing.Type", "none")
        assert not await is_open(kubo)
        kubo.command("config", "--json", "Addresses.Swarm", '["/ip4/0.0.0.0/tcp/0"]')  # offline, it does not listen
        assert await is_open(kubo)


@pytest.mark.parametrize(
    ("gateway", "is_public"),
    [
        ("/ip4/0.0.0.0/tcp/8080", True),
        (["/ip4/127.0.0.1/tcp/8080", "/ip6/::/tcp/8080"], True),
        ("/ip4/127.0.0.1/tcp/8080", False),
        (["/ip6/::1/tcp/8080", "/unix/run/gateway.sock", "/dns4/localhost/tcp/8080"], False),
        (None, False),
    ],
)
async def test_gateway_beyond_loopback_opens_a_node(tmp_path: Path, gateway: object, is_public: bool) -> None:
    with running_kubo(tmp_path / "kubo") as kubo:
        kubo.command("config", "--json", "Addresses.Gateway", json.dumps(gateway))  # it would listen after a restart
        assert await is_open(kubo) is is_public
