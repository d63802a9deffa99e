"""The proxy variables apply to connections to the root and to requests to sites."""

from __future__ import annotations

import ssl

import pytest
import trio
from trio.testing import MockClock

from harness.sites import open_site, reply
from swarm.apps.crawler.web.guard import Guard
from swarm.apps.crawler.worker.network_check import probe_host
from swarm.content.capture import HostUnreachable
from swarm.system.net.proxy import describe_ignored_proxy, find_proxy
from swarm.worker.api.proxy import create_http_client
from swarm.worker.api.session import run_session
from swarm.worker.api.trust import RootTrust
from swarm.worker.api.websocket import NoWebSocket
from tests.swarm.apps.crawler.web.test_fetcher import expect_failure, get
from tests.swarm.apps.crawler.web.test_request_options import tunnel


@pytest.mark.parametrize(
    ("variables", "url", "proxy"),
    [
        ({"HTTP_PROXY": "proxy.example:3128"}, "http://root.example", "http://proxy.example:3128"),
        ({"HTTP_PROXY": "http://proxy.example"}, "https://root.example", None),
        ({"all_proxy": "http://proxy.example"}, "https://root.example", "http://proxy.example"),
        ({"all_proxy": "http://proxy.example"}, "http://localhost:8765", None),
        ({"all_proxy": "http://proxy.example", "NO_PROXY": "10.0.0.0/8"}, "http://10.1.2.3", None),
        ({"all_proxy": "socks5h://proxy.example"}, "http://root.example", None),
    ],
)
def test_proxy_is_selected_by_url(
    monkeypatch: pytest.MonkeyPatch, variables: dict[str, str], url: str, proxy: str | None
) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert find_proxy(url) == proxy


@pytest.mark.parametrize(
    ("variables", "name"),
    [
        ({"ALL_PROXY": "socks5h://ada:hunter2@proxy.example"}, "ALL_PROXY"),
        ({"https_proxy": "proxy.example:3128", "HTTP_PROXY": "https://proxy.example"}, "HTTP_PROXY"),
        ({"https_proxy": "proxy.example", "http_proxy": "proxy.example", "all_proxy": "socks5://proxy.example"}, ""),
        ({}, ""),
    ],
)
def test_unsupported_proxy_is_reported(variables: dict[str, str], name: str) -> None:
    warning = describe_ignored_proxy(variables) or ""
    assert warning.partition(" ")[0] == name
    assert "hunter2" not in warning


async def test_api_calls_use_the_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    with open_site({"http://root.example/": reply(b"proxied")}) as proxy:
        monkeypatch.setenv("HTTP_PROXY", proxy.url)
        async with create_http_client(RootTrust(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))) as http:
            assert (await http.get("http://root.example/")).text == "proxied"


@pytest.mark.parametrize(("status", "paths"), [(200, ["/v1/session"]), (403, [])])
async def test_session_is_tunnelled_if_the_proxy_allows_it(
    monkeypatch: pytest.MonkeyPatch, status: int, paths: list[str]
) -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with open_site({}) as root, tunnel(root.port, status) as (proxy, requests):
        monkeypatch.setenv("HTTP_PROXY", proxy)
        with pytest.raises(NoWebSocket):
            await run_session(
                "http://root.example",
                "key",
                trust=RootTrust(tls),
                push=lambda _: None,
                opened=lambda _: None,
                uploading_bytes=int,
            )

    assert requests[0].startswith(b"CONNECT root.example:80 ")
    assert root.paths == paths


async def resolve_few(host: str, _port: int) -> list[str]:
    return {"127.0.0.1": [host], "printer.example": ["10.0.0.7"]}.get(host, [])


async def test_sites_are_fetched_through_the_proxy_unless_they_are_private(monkeypatch: pytest.MonkeyPatch) -> None:
    with open_site({"http://shop.example/": reply(b"tea")}) as proxy:
        monkeypatch.setenv("HTTP_PROXY", proxy.url)
        options = {"allow_private": False, "allow_unresolved": True, "resolve": resolve_few}
        assert (await get("http://shop.example/", **options)).body == b"tea"
        for url in ("http://printer.example/", "http://wiki/", "http://db.internal./", proxy.url):
            failure = await expect_failure(url, **options)
            assert failure.reason == "address_refused"
        assert proxy.paths == ["http://shop.example/"]
        assert await probe_host(Guard(allow_unresolved=True, resolve=resolve_few), "shop.example", 80)


async def test_by_default_a_proxied_name_must_resolve_however_slowly(autojump_clock: MockClock) -> None:
    async def resolve(host: str, _port: int) -> list[str]:
        await trio.sleep(5)
        return ["93.184.216.34"] if host == "shop.example" else []

    guard = Guard(resolve=resolve)
    assert await guard.vet_proxied("shop.example", 80) == ("93.184.216.34",)
    with pytest.raises(HostUnreachable, match="does not resolve locally, and --allow-unresolved is off"):
        await guard.vet_proxied("wiki.company.example", 80)
