from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address, IPv6Address, IPv6Network

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from harness.patience import TEST_TIMEOUT_S
from harness.sites import open_site, reply
from swarm.apps.crawler.web.connection import dial
from swarm.apps.crawler.web.guard import Guard, why_refused
from swarm.content.capture import TaskFailed
from swarm.errors import ConfigurationError

PUBLIC = ["93.184.216.34", "8.8.8.8", "2606:4700::1111", "2001:4860:4860::8888", "::ffff:8.8.8.8", "64:ff9b::8.8.8.8"]
REFUSED = {
    "127.0.0.1": "loopback",
    "127.255.255.254": "loopback",
    "::1": "loopback",
    "0.0.0.0": "unspecified",  # noqa: S104 -- refused, not bound
    "0.1.2.3": "unspecified",
    "::": "unspecified",
    "10.0.0.1": "private",
    "172.16.0.1": "private",
    "172.31.255.255": "private",
    "192.168.1.1": "private",
    "100.64.0.1": "carrier-grade NAT",
    "100.100.100.200": "carrier-grade NAT",
    "169.254.169.254": "metadata",
    "168.63.129.16": "metadata",
    "fd00:ec2::254": "metadata",
    "169.254.1.1": "link-local",
    "fe80::1": "link-local",
    "fe80::1%eth0": "link-local",
    "fc00::1": "unique-local",
    "fd12:3456::1": "unique-local",
    "fec0::1": "site-local",
    "224.0.0.1": "multicast",
    "ff02::1": "multicast",
    "255.255.255.255": "reserved",
    "240.0.0.1": "reserved",
    "192.0.2.1": "documentation",
    "2001:db8::1": "documentation",
    "198.18.0.1": "benchmarking",
    "::ffff:127.0.0.1": "loopback in an IPv4-mapped address",
    "::ffff:169.254.169.254": "metadata in an IPv4-mapped address",
    "64:ff9b::10.0.0.1": "private in NAT64",
    "64:ff9b:1::1": "reserved",
    "2002:7f00:1::": "loopback in 6to4",
    "2002:c0a8:101::1": "private in 6to4",
    "2001:0:4136:e378:8000:63bf:3fff:fdd2": "reserved",
    "2606:4700::5efe:10.0.0.1": "private in ISATAP",
    "::127.0.0.1": "reserved",
    "4000::1": "reserved",
}


def resolving(*addresses: str):
    async def resolve(host: str, port: int) -> Sequence[str]:
        return addresses

    return resolve


@pytest.mark.parametrize("address", PUBLIC)
def test_public_address_is_allowed(address: str) -> None:
    assert why_refused(address) is None


@pytest.mark.parametrize(("address", "why"), REFUSED.items())
def test_special_address_is_classified(address: str, why: str) -> None:
    assert why_refused(address) == why


@given(st.ip_addresses())
def test_addresses_that_ipaddress_deems_special_are_rejected(ip: IPv4Address | IPv6Address) -> None:
    if isinstance(ip, IPv6Address) and (ip.ipv4_mapped or ip.sixtofour or ip in IPv6Network("64:ff9b::/96")):
        return  # covered by the next test
    if ip.is_private or ip.is_loopback or ip.is_link_local or ip.is_multicast or ip.is_reserved or ip.is_unspecified:
        assert why_refused(str(ip)) is not None


@given(st.ip_addresses(v=4))
def test_embedded_ipv4_address_gets_the_same_verdict(ip: IPv4Address) -> None:
    is_refused = why_refused(str(ip)) is not None
    for form in (f"::ffff:{ip}", f"64:ff9b::{ip}", str(IPv6Address((0x2002 << 112) | (int(ip) << 80)))):
        assert (why_refused(form) is not None) == is_refused


async def test_host_with_any_private_address_is_rejected() -> None:
    guard = Guard(resolve=resolving("93.184.216.34", "10.0.0.7"))

    with pytest.raises(TaskFailed) as refused:
        await guard.vet("half.example", 80)

    assert refused.value.reason == "address_refused"
    assert refused.value.detail == "half.example is 10.0.0.7, a private address"


async def test_allow_private_permits_private_addresses() -> None:
    guard = Guard(allow_private=True, resolve=resolving("10.0.0.7", "::1"))

    assert await guard.vet("inside.example", 80) == ("10.0.0.7", "::1")


@pytest.mark.parametrize("address", ["169.254.169.254", "168.63.129.16", "fd00:ec2::254", "64:ff9b::a9fe:a9fe"])
async def test_metadata_address_must_be_allowed_explicitly(address: str) -> None:
    with pytest.raises(TaskFailed, match="metadata"):
        await Guard(allow_private=True, resolve=resolving("10.0.0.7", address)).vet("inside.example", 80)

    named = Guard(allow_private=True, allow_networks=(address,), resolve=resolving(address))
    assert await named.vet("inside.example", 80) == (address,)


async def test_allow_networks_permits_only_those_networks() -> None:
    guard = Guard(allow_networks=("10.1.0.0/16", "fd00::/8"), resolve=resolving("10.1.2.3", "fd00::7", "8.8.8.8"))
    assert len(await guard.vet("inside.example", 80)) == 3

    guard = Guard(allow_networks=("10.1.0.0/16",), resolve=resolving("10.2.0.1"))
    with pytest.raises(TaskFailed, match="private"):
        await guard.vet("beside.example", 80)


def test_invalid_network_is_a_configuration_error() -> None:
    with pytest.raises(ConfigurationError, match=r"'10\.1\.0\.0/99' is not a network"):
        Guard(allow_networks=("10.1.0.0/99",))


async def test_a_name_without_an_address_fails_with_dns() -> None:
    with pytest.raises(TaskFailed) as failed:
        await Guard(resolve=resolving()).vet("empty.example", 80)

    assert failed.value.reason == "dns"


async def test_unknown_name_fails_with_dns(monkeypatch: pytest.MonkeyPatch) -> None:
    def getaddrinfo(*args, **kwargs):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    with pytest.raises(TaskFailed) as failed, trio.fail_after(TEST_TIMEOUT_S):
        await Guard().vet("no-such-name.invalid", 80)

    assert failed.value.reason == "dns"


@pytest.mark.parametrize(
    "spelling", ["localhost", "127.1", "0x7f.1", "2130706433", "017700000001", "[::1]".strip("[]")]
)
async def test_alternative_loopback_spellings_are_rejected(spelling: str) -> None:
    with pytest.raises(TaskFailed) as refused, trio.fail_after(TEST_TIMEOUT_S):
        await Guard().vet(spelling, 80)

    assert refused.value.reason == "address_refused"


async def test_next_address_is_tried_after_connection_refused() -> None:
    with open_site({"/": reply(b"hello")}) as site, trio.fail_after(TEST_TIMEOUT_S):
        stream = await dial(["127.0.0.2", "127.0.0.1"], site.port, timeout_s=TEST_TIMEOUT_S)

        await stream.send(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (await stream.receive()).startswith(b"HTTP/1.1 200")
        await stream.aclose()


async def test_closed_port_fails_with_connect() -> None:
    with open_site({}) as site:
        port = site.port

    with pytest.raises(TaskFailed) as failed, trio.fail_after(TEST_TIMEOUT_S):
        await dial(["127.0.0.1"], port, timeout_s=TEST_TIMEOUT_S)

    assert failed.value.reason == "connect"
    assert "Connection refused" in failed.value.detail


@contextlib.contextmanager
def open_silent_port(address: str, port: int = 0) -> Iterator[int]:
    """Listen with a full accept queue, so that further connection attempts hang."""
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(socket.create_server((address, port), backlog=0))
        for _ in range(4):
            filler = stack.enter_context(socket.socket())
            filler.setblocking(False)
            filler.connect_ex(server.getsockname())
        yield server.getsockname()[1]


@pytest.mark.parametrize("count", [1, 3])
async def test_silent_addresses_fail_with_timeout(count: int, autojump_clock: trio.testing.MockClock) -> None:
    with open_silent_port("127.0.0.1") as port, pytest.raises(TaskFailed) as failed:
        await dial(["127.0.0.1"] * count, port, timeout_s=10)

    assert failed.value.reason == "timeout"


async def test_ipv4_is_tried_after_one_silent_ipv6_address(autojump_clock: trio.testing.MockClock) -> None:
    autojump_clock.autojump_threshold = 0.05
    with open_site({}) as site, open_silent_port("127.0.0.2", site.port):
        connection = await dial([*["::ffff:127.0.0.2"] * 3, "127.0.0.1"], site.port, timeout_s=10)
        connection.close()

    assert trio.current_time() <= 0.25
