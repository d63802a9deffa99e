"""The proxy variables apply to connections to the root, and not to requests to sites."""

from __future__ import annotations

import ssl

import httpx
import pytest

from swarm.api.proxy import ProxyTransport
from swarm.api.session import NoWebSocket, run_session
from swarm.web.environment import find_proxy
from tests.sites import open_site, reply
from tests.swarm.web.test_request_options import tried, tunnel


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


async def test_api_calls_use_the_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    with open_site({"http://root.example/": reply(b"proxied")}) as proxy:
        monkeypatch.setenv("HTTP_PROXY", proxy.url)
        async with httpx.AsyncClient(transport=ProxyTransport(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))) as http:
            assert (await http.get("http://root.example/")).text == "proxied"


@pytest.mark.parametrize(("status", "paths"), [(200, ["/v1/session"]), (403, [])])
async def test_session_is_tunnelled_if_the_proxy_allows_it(
    monkeypatch: pytest.MonkeyPatch, status: int, paths: list[str]
) -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with open_site({}) as root, tunnel(root.port, status) as (proxy, requests):
        monkeypatch.setenv("HTTP_PROXY", proxy)
        with pytest.raises(NoWebSocket):
            await run_session("http://root.example", "key", tls=tls, push=lambda _: None, opened=lambda _: None)

    assert requests[0].startswith(b"CONNECT root.example:80 ")
    assert root.paths == paths


def test_command_reports_that_the_proxy_is_not_used_for_sites(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with open_site({"/": reply(b"<h1>Tea</h1>")}) as site, open_site({}) as proxy:
        monkeypatch.setenv("HTTP_PROXY", proxy.url)
        code, _, err = tried(capsys, site.url)

    assert (code, proxy.requests) == (0, [])
    assert err == 'HTTP_PROXY is not used for requests to sites; to use it, add --proxy "$HTTP_PROXY"\n'
