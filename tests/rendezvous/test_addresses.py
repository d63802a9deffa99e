"""The addresses on which a root listens, and those that it announces. Each machine is a network namespace."""

import asyncio
import contextlib
import re
import socket
from collections.abc import AsyncIterator, Iterator
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from harness.network.internet import UPLINK, Host, new_internet
from harness.patience import TEST_TIMEOUT_S
from rendezvous.api.sockets import add_public_address, claim_bind, list_peer_addresses
from rendezvous.apps.table import APPLICATIONS
from rendezvous.cli import run
from rendezvous.directory import find_directory
from rendezvous.root import Ready, serve
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.protocol.signing import verify_settings
from swarm.system.net.bind import parse_bind
from swarm.system.net.interfaces import OwnAddresses

PORT = 8765


@pytest.fixture
def host(needs_netns: None) -> Iterator[Host]:
    """Run the test on a machine with public IPv4 and IPv6 addresses."""
    with new_internet() as internet:
        machine = internet.add_host("server", ipv6=True)
        with machine.entered():
            yield machine


def add_address(host: Host, address: str) -> None:
    host.run("ip", "address", "add", f"{address}/64", "dev", UPLINK, "nodad")


@contextlib.asynccontextmanager
async def running(settings: RootSettings) -> AsyncIterator[Ready]:
    ready: asyncio.Future[Ready] = asyncio.Future()
    stop = asyncio.Event()
    async with asyncio.timeout(TEST_TIMEOUT_S), asyncio.TaskGroup() as group:
        group.create_task(serve(settings, APPLICATIONS, ready=ready.set_result, stop=stop))
        yield await ready
        stop.set()


async def fetch_urls(url: str) -> tuple[str, ...]:
    async with aiohttp.ClientSession() as http, http.get(f"{url}/settings", ssl=False) as response:
        return verify_settings(await response.read(), key_id=None)[0].swarm.doors


async def test_shared_root_announces_its_new_addresses(host: Host, tmp_path: Path) -> None:
    async with running(RootSettings(data=tmp_path, p2p=False).with_sharing()) as ready:
        assert (ready.door, ready.local_url) == (f"https://{host.ipv4}:{PORT}", f"http://127.0.0.1:{PORT}")
        host.change_address()
        add_address(host, "fd00::7")
        urls = (f"https://{host.ipv4}:{PORT}", f"https://[fd00::7]:{PORT}")
        while await fetch_urls(f"http://[::1]:{PORT}") != urls:  # noqa: ASYNC110 -- polled as a worker would
            await asyncio.sleep(0.1)
        assert await fetch_urls(urls[1]) == urls
        with pytest.raises(aiohttp.ClientConnectorError):
            await fetch_urls(f"http://[{host.ipv6}]:{PORT}")
        saved = find_directory(tmp_path).swarm
        assert (saved.url, saved.local_url) == (urls[0], ready.local_url)


async def test_ipv6_wildcard_accepts_both_families(host: Host, tmp_path: Path) -> None:
    async with running(RootSettings(data=tmp_path, p2p=False, bind=parse_bind(f"[::]:{PORT}"))):
        for address in (host.ipv4, f"[{host.ipv6}]", "127.0.0.1", "[::1]"):
            assert await fetch_urls(f"http://{address}:{PORT}")
        assert f"0.0.0.0:{PORT}" in host.run("ss", "-4ltn")  # a socket of its own, so no address is IPv4-mapped


@pytest.mark.parametrize(
    ("options", "extra_hosts"),
    [
        ({}, ("::1",)),
        ({"trusted_proxy": (ip_network("127.0.0.1"),)}, ()),
        ({"trusted_proxy": (ip_network("127.0.0.1"), ip_network("::1"))}, ("::1",)),
        ({"bind": parse_bind(f"0.0.0.0:{PORT}")}, ()),
    ],
)
@pytest.mark.usefixtures("host")
def test_loopback_bind_adds_ipv6_where_that_is_safe(options: dict[str, Any], extra_hosts: tuple[str, ...]) -> None:
    settings, _ = claim_bind(RootSettings(**options))
    assert settings.extra_hosts == extra_hosts
    assert (f"http://[::1]:{PORT}" in settings.local_urls) == bool(extra_hosts)


@pytest.mark.usefixtures("host")
def test_another_servers_socket_is_never_taken_for_the_roots() -> None:
    with socket.create_server(("::1", PORT), family=socket.AF_INET6):
        assert f"http://[::1]:{PORT}" not in claim_bind(RootSettings())[0].local_urls
    with socket.create_server(("127.0.0.1", PORT)), pytest.raises(ConfigurationError, match=r"listen on 0\.0\.0\.0"):
        claim_bind(RootSettings(bind=parse_bind(f"[::]:{PORT}")))


def test_sharing_uses_global_ipv6_only_with_tls(host: Host) -> None:
    add_address(host, "fd00::7")
    default, _ = claim_bind(RootSettings().with_sharing())
    assert default.extra_hosts == ("::1",)
    assert list_peer_addresses(default, 4001) == ("/ip4/0.0.0.0/tcp/4001", "/ip6/fd00::7/tcp/4001")
    explicit, _ = claim_bind(RootSettings(tls=True).with_sharing())
    assert explicit.extra_hosts == ("::",)
    assert list_peer_addresses(explicit, 4001) == ("/ip4/0.0.0.0/tcp/4001", "/ip6/::/tcp/4001")


def test_ipv6_only_machine_can_share(host: Host) -> None:
    host.run("ip", "-4", "address", "flush", "dev", UPLINK)
    assert RootSettings(tls=True).with_sharing().url == f"https://[{host.ipv6}]:{PORT}"
    with pytest.raises(ConfigurationError, match="only a global IPv6 address"):
        RootSettings().with_sharing()
    add_address(host, "fd00::7")
    assert RootSettings().with_sharing().url == f"https://[fd00::7]:{PORT}"


def test_address_is_kept_when_a_vpn_takes_the_default_route(host: Host) -> None:
    addresses = OwnAddresses(global_ipv6=False)
    assert list(map(str, addresses.find())) == [host.ipv4]
    host.run("ip", "address", "add", "10.8.0.2/24", "dev", UPLINK)
    host.run("ip", "route", "replace", "default", "via", "10.8.0.1")
    assert list(map(str, addresses.find())) == [host.ipv4]
    host.run("ip", "address", "del", f"{host.ipv4}/24", "dev", UPLINK)
    assert list(map(str, addresses.find())) == ["10.8.0.2"]


def test_repeated_bind_is_rejected(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["run", "--data", str(tmp_path), "--bind", "127.0.0.1:0", "--bind", "[::1]:0"]) == 2
    assert "--bind can be given only once" in capsys.readouterr().err


@pytest.mark.usefixtures("host")
@pytest.mark.parametrize(
    ("options", "variable", "ignored"),
    [
        (["--bind", f"127.0.0.1:{PORT}"], "", ["127.0.0.1 in --bind"]),
        (["--bind", "[::1]:9000"], "0.0.0.0:9000", ["::1 in --bind"]),
        ([], "localhost:9000", ["localhost in SWARM_ROOT_BIND"]),
        (["--bind", "0.0.0.0:9000"], "localhost:9000", []),
        ([], "", []),
    ],
)
def test_sharing_warns_if_it_ignores_an_address(options, variable, ignored, *, tmp_path, capsys, monkeypatch) -> None:
    monkeypatch.setenv("SWARM_ROOT_BIND", variable)
    (tmp_path / "file").touch()  # the root exits when it cannot create its directory
    assert run(["run", "--data", str(tmp_path / "file" / "data"), "--share", *options]) != 0
    warning = "warning: --share ignores the address (.*), and listens on all interfaces"
    assert re.findall(warning, capsys.readouterr().err) == ignored


LOOPBACK = "/ip4/127.0.0.1/tcp/4000/p2p/ID"
PRIVATE = "/ip4/192.168.1.10/tcp/4001/p2p/ID"


@pytest.mark.parametrize(
    ("addrs", "url", "expected"),
    [
        ((LOOPBACK, PRIVATE), "https://root.example/swarm", ("/dns/root.example/tcp/4001/p2p/ID", LOOPBACK, PRIVATE)),
        ((PRIVATE,), "http://[3ffe::1]:8765", ("/ip6/3ffe::1/tcp/4001/p2p/ID", PRIVATE)),
        ((LOOPBACK, PRIVATE), "http://192.168.1.10:8765", (PRIVATE, LOOPBACK)),
        ((LOOPBACK,), "https://root.example", (LOOPBACK,)),
        ((PRIVATE,), "http://localhost:8765", (PRIVATE,)),
        ((PRIVATE,), None, (PRIVATE,)),
        ((PRIVATE,), "http://swarm_root:8765", (PRIVATE,)),
        ((PRIVATE,), "http://ab--c.example", (PRIVATE,)),
    ],
)
def test_public_host_comes_first_among_the_peers_addresses(
    addrs: tuple[str, ...], url: str | None, expected: tuple[str, ...]
) -> None:
    assert add_public_address(addrs, url) == expected
