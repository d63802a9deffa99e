"""Connections to a site whose IP version the machine lacks."""

import pytest

from harness.network.internet import UPLINK, new_internet
from harness.patience import TEST_TIMEOUT_S
from swarm.apps.crawler.web.connection import dial
from swarm.content.capture import HostUnreachable, MissingAddressFamily


@pytest.mark.netns
@pytest.mark.parametrize("version", [4, 6])
async def test_missing_family_is_distinguished_from_a_dead_site_and_an_outage(version: int) -> None:
    async def fail(*addresses: str) -> HostUnreachable:
        with pytest.raises(HostUnreachable) as caught:
            await dial(addresses, 80, timeout_s=TEST_TIMEOUT_S)
        return caught.value

    with new_internet() as internet:
        site = internet.add_host("site", ipv6=True)
        worker = internet.add_host("worker", ipv4=version == 6, ipv6=version == 4)
        address = site.ipv4 if version == 4 else site.ipv6
        with worker.entered():
            error = await fail(address)
            assert isinstance(error, MissingAddressFamily)
            assert error.detail == f"{address} needs IPv{version}, which this machine's network lacks"
            assert type(await fail(site.ipv4, site.ipv6)) is HostUnreachable  # nothing listens there
            worker.run("ip", "-6", "route", "flush", "default")
            worker.run("ip", "address", "flush", "dev", UPLINK, "scope", "global")
            assert type(await fail(address)) is HostUnreachable
