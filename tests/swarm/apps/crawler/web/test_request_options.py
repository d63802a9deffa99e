"""Custom headers, cookies, bodies and proxies, and the protection of credentials."""

from __future__ import annotations

import contextlib
import json
import socket
import socketserver
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from harness.sites import ReceivedRequest, Site, certificate, open_site, redirect, reply
from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.fetcher import FetchSettings, open_fetcher
from swarm.apps.crawler.web.own_request import RequestBuilder
from swarm.cli.base import run
from swarm.cli.commands import cli
from swarm.content.capture import TaskFailed
from swarm.content.request_options import read_options
from swarm.errors import MalformedInput
from swarm.wire import RobotsAnswer

ROBOTS = {"/robots.txt": reply(b"")}
CREDENTIALS = ("-H", "Accept-Language: de", "-H", "Authorization: Bearer s3cret", "--cookie", "session=4f2a; lang=de")


@pytest.fixture
def other() -> Iterator[Site]:
    with open_site({**ROBOTS, "/": reply(b"<h1>other</h1>")}) as site:
        yield site


@pytest.fixture
def site(other: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.chdir(tmp_path)
    pages = {
        "/": reply(b"<h1>here</h1>"),
        "/again": reply(status=302, headers={"Location": "/", "Set-Cookie": "session=new"}),
        "/away": redirect(f"{other.url}/"),
        "/307": redirect("/", 307),
        "/307-away": redirect(f"{other.url}/", 307),
    }
    with open_site({**ROBOTS, **pages}) as served:
        yield served


def tried(capsys: pytest.CaptureFixture[str], *arguments: str) -> tuple[int, str, str]:
    code = run(cli, ("try", "--allow-private", "on", *arguments, "-e", "h=h1::text"), program="swarm")
    output = capsys.readouterr()
    return code, output.out, output.err


def pages(site: Site) -> list[ReceivedRequest]:
    return [request for request in site.requests if request.target != "/robots.txt"]


def test_custom_headers_and_cookies_are_sent(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    code, out, _ = tried(capsys, f"{site.url}/again", *CREDENTIALS, "-H", "accept: text/html", "-H", "X-City: Zürich")
    first, second = pages(site)

    assert (code, json.loads(out)["h"]) == (0, "here")
    assert first.headers["accept-language"] == "de"
    assert first.headers["authorization"] == "Bearer s3cret"
    assert first.headers["accept"] == "text/html"
    assert first.headers["x-city"] == "Zürich"
    assert first.headers["cookie"] == "session=4f2a; lang=de"
    assert second.headers["cookie"] == "session=new; lang=de"  # the site's cookie overrides the job's
    assert first.headers["user-agent"].startswith("task-swarm/")
    assert "authorization" not in site.requests[0].headers  # robots.txt is fetched without credentials


@pytest.mark.parametrize(
    "own", [("-H", "cookie: a=1; b=x=y"), ("--cookie", "Cookie: a=1; b=x=y"), ("--cookie", "@one.txt")]
)
def test_cookie_option_formats(site: Site, capsys: pytest.CaptureFixture[str], own: tuple[str, str]) -> None:
    Path("one.txt").write_text("a=1\nb=x=y\n")
    assert tried(capsys, f"{site.url}/", *own)[0] == 0

    assert pages(site)[0].headers["cookie"] == "a=1; b=x=y"


def test_options_are_dropped_on_cross_site_redirect(
    site: Site, other: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    _, out, _ = tried(capsys, f"{site.url}/away", *CREDENTIALS)

    assert json.loads(out)["h"] == "other"
    (request,) = pages(other)
    assert not {"accept-language", "authorization", "cookie"} & request.headers.keys()


@pytest.mark.parametrize(
    ("url", "gets_it"),
    [
        ("https://shop.example/b", True),
        ("https://www.shop.example/", True),
        ("http://shop.example/", False),
        ("https://shop.example:8443/", False),
        ("https://blog.shop.example/", False),
        ("https://shop.example.evil.example/", False),
    ],
)
def test_options_require_same_host_and_port_without_downgrade(url: str, gets_it: bool) -> None:
    options = read_options({"headers": {"X-Key": "1"}, "cookies": {"session": "4f2a"}})
    sent = RequestBuilder(options, "https://shop.example/", Cookies()).build(url, {})

    assert ("X-Key" in sent.headers, sent.cookies == ("session=4f2a",)) == (gets_it, gets_it)


def test_a_post_has_its_body_and_is_a_get_after_a_redirect(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    Path("search.json").write_text('{"q": "tea"}')
    tried(capsys, f"{site.url}/again", "--body", "q=tea&page=1")
    tried(capsys, f"{site.url}/307", "--body", "@search.json")
    form, after, data, again = pages(site)

    assert (form.method, form.body) == ("POST", b"q=tea&page=1")
    assert form.headers["content-type"] == "application/x-www-form-urlencoded"
    assert (after.method, after.body) == ("GET", b"")
    assert not {"content-type", "content-length"} & after.headers.keys()
    assert data.headers["content-type"] == "application/json"
    assert (again.method, again.body) == ("POST", b'{"q": "tea"}')


def test_post_is_not_redirected_to_another_site(site: Site, other: Site, capsys: pytest.CaptureFixture[str]) -> None:
    code, _, output = tried(capsys, f"{site.url}/307-away", "--body", "password=s3cret")

    assert code == 1
    assert "bad_redirect: a POST is redirected to another site" in output
    assert not pages(other)


def test_http_proxy_is_used(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    with open_site({f"{site.url}/": reply(b"<h1>by proxy</h1>")}) as proxy:
        address = proxy.url.replace("//", "//ann:s3cret@")
        _, out, _ = tried(capsys, f"{site.url}/", "--proxy", address)

    assert json.loads(out)["h"] == "by proxy"
    assert proxy.requests[0].headers["proxy-authorization"] == "Basic YW5uOnMzY3JldA=="
    assert proxy.paths == [f"{site.url}/robots.txt", f"{site.url}/"]
    assert not site.requests


def test_407_from_a_proxy_is_a_failure(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    with open_site({f"{site.url}/": reply(b"<h1>Log in</h1>", 407)}) as proxy:
        code, out, err = tried(capsys, f"{site.url}/", "--proxy", proxy.url)

    assert (code, out) == (1, "")
    assert "connect: the proxy returned HTTP 407; check the user and password" in err


async def test_proxy_resolves_names_that_are_unknown_locally(site: Site) -> None:
    async def resolve(host: str, port: int) -> list[str]:
        return [host] if host == "127.0.0.1" else []

    async def robots(origin: str) -> RobotsAnswer:
        pytest.fail("robots.txt bypassed the proxy")

    url = f"http://intranet.example:{site.port}/"
    with open_site({url: reply(b"<h1>here</h1>")}) as http, serving(Socks) as socks:
        async with open_fetcher(
            FetchSettings(allow_private=True), robots=robots, worker="0x0", resolve=resolve
        ) as fetcher:
            for proxy in (http.url, f"socks5://ann:s3cret@{socks}"):
                assert (await fetcher.get(url, options=read_options({"proxy": proxy}))).body == b"<h1>here</h1>"


@contextlib.contextmanager
def tunnel(port: int, status: int) -> Iterator[tuple[str, list[bytes]]]:
    """Run a CONNECT proxy to a loopback port. Yield its URL and its request log."""
    received: list[bytes] = []

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            received.append(self.request.recv(4096))
            self.request.sendall(f"HTTP/1.1 {status} Said So\r\n\r\n".encode())
            if status == 200:
                join(self.request, ("127.0.0.1", port))

    with serving(Handler) as address:
        yield f"http://ann:s3cret@{address}", received


def join(client: socket.socket, address: tuple[str, int]) -> None:
    """Relay data in both directions until both sides close."""

    def forward(source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(4096):
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_WR)

    with socket.create_connection(address) as site:
        back = threading.Thread(target=forward, args=(site, client))
        back.start()
        forward(client, site)
        back.join()


@contextlib.contextmanager
def serving(handler: type[socketserver.BaseRequestHandler]) -> Iterator[str]:
    """Run a loopback server and yield its address."""
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler) as server:
        server.daemon_threads = True  # a tunnel stays open while it is pooled
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"127.0.0.1:{server.server_address[1]}"
        server.shutdown()
        thread.join()


class Socks(socketserver.StreamRequestHandler):
    """A SOCKS5 proxy that allows only the user ann."""

    def handle(self) -> None:
        if self.rfile.read(3) != b"\5\1\2":
            self.wfile.write(b"\5\xff")
            return
        self.wfile.write(b"\5\2")
        user = self.rfile.read(self.rfile.read(2)[1])
        password = self.rfile.read(self.rfile.read(1)[0])
        if password != b"s3cret":
            self.wfile.write(b"\1\1")
            return
        self.wfile.write(b"\1\0")
        if self.rfile.read(4) == b"\5\1\0\1":
            address = socket.inet_ntoa(self.rfile.read(4))
        else:
            address = {b"intranet.example": "127.0.0.1"}[self.rfile.read(self.rfile.read(1)[0])]
        port = int.from_bytes(self.rfile.read(2))
        if user != b"ann":
            self.wfile.write(b"\5\2\0\1" + bytes(6))
            return
        self.wfile.write(b"\5\0\0\3\4here" + bytes(2))
        join(self.request, (address, port))


def test_socks_proxy_is_used(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    with serving(Socks) as address:
        _, out, _ = tried(capsys, f"{site.url}/", "--proxy", f"socks5://ann:s3cret@{address}")
        _, _, refused = tried(capsys, f"{site.url}/", "--proxy", f"socks5://bob:s3cret@{address}")
        _, _, unknown = tried(capsys, f"{site.url}/", "--proxy", f"socks5://ann:guess@{address}")
        _, _, nobody = tried(capsys, f"{site.url}/", "--proxy", f"socks5://{address}")

    assert json.loads(out)["h"] == "here"
    assert "not allowed by its rules" in refused
    assert "rejected the user name and password" in unknown
    assert "requires different authentication" in nobody
    assert len(pages(site)) == 1


async def test_https_is_tunnelled_through_the_proxy(tmp_path: Path) -> None:
    async def here(host: str, port: int) -> list[str]:
        return ["127.0.0.1"]

    async def no_rules(origin: str) -> RobotsAnswer:
        return RobotsAnswer(origin=origin, rules="", fresh_s=3600)

    server_tls, client_tls = certificate(tmp_path, "shop.example")
    limits = FetchSettings(allow_private=True)
    with open_site({"/": reply(b"safe")}, tls=server_tls) as site:
        url = f"https://shop.example:{site.port}/"
        async with open_fetcher(
            limits, robots=no_rules, worker="0x" + "0" * 40, resolve=here, tls=client_tls
        ) as fetcher:
            with tunnel(site.port, 200) as (proxy, received):
                options = read_options({"proxy": proxy, "cookies": {"session": "4f2a"}})
                assert (await fetcher.get(url, options=options)).body == b"safe"
            with tunnel(site.port, 407) as (proxy, _), pytest.raises(TaskFailed, match="the proxy returned HTTP 407"):
                await fetcher.get(url, options=read_options({"proxy": proxy}))

    assert pages(site)[0].headers["cookie"] == "session=4f2a"
    assert "proxy-authorization" not in site.requests[0].headers
    _robots, request = received
    assert request.startswith(b"CONNECT shop.example:")
    assert b"4f2a" not in request


async def test_connect_target_brackets_ipv6_address() -> None:
    async def no_rules(origin: str) -> RobotsAnswer:
        return RobotsAnswer(origin=origin, rules="", fresh_s=3600)

    async with open_fetcher(FetchSettings(allow_private=True), robots=no_rules, worker="0x" + "0" * 40) as fetcher:
        with tunnel(0, 407) as (proxy, received), pytest.raises(TaskFailed, match="the proxy returned HTTP 407"):
            await fetcher.get("https://[::1]/", options=read_options({"proxy": proxy}))

    assert received[0].startswith(b"CONNECT [::1]:443 ")


def test_credentials_are_limited_to_one_site(site: Site, other: Site, capsys: pytest.CaptureFixture[str]) -> None:
    code, _, output = tried(capsys, f"{site.url}/", f"{other.url}/", *CREDENTIALS)

    assert code == 2
    assert "to only one site" in output
    assert not site.requests
    assert not other.requests
    assert tried(capsys, f"{site.url}/", f"{other.url}/", "-H", "Accept-Language: de")[0] == 0


@pytest.mark.parametrize(
    ("option", "value", "hint"),
    [
        ("-H", "User-Agent: Mozilla/5.0 s3cret", "--contact"),
        ("-H", "Sec-CH-UA: s3cret", "Sec-CH-UA"),
        ("-H", "X-Forwarded-For: s3cret", "X-Forwarded-For"),
        ("-H", "Host: s3cret", "Host"),
        ("-H", "X-A: s3cret\r\nHost: b", "X-A"),
        ("-H", "s3cret", "Accept-Language: de"),
        ("--cookie", "s3cret", "session="),
        ("--cookie", "a=s3\x01cret", "cookie"),
        ("--cookie", ".a.example\tTRUE\t/\tTRUE\t0\tsession\ts3cret", "1 for other sites"),
        ("--proxy", "socks5h://s3cret@127.0.0.1:1", "socks5://HOST:PORT"),
        ("--proxy", f"socks5://s3cret:{'x' * 256}@127.0.0.1:1", "255 bytes"),
        ("--proxy", "s3cret", "http://HOST:PORT"),
        ("--header", "@no-such-file", "no-such-file"),
    ],
)
def test_invalid_option_is_rejected_without_echoing_secrets(
    site: Site, capsys: pytest.CaptureFixture[str], option: str, value: str, hint: str
) -> None:
    code, out, output = tried(capsys, f"{site.url}/", option, value)

    assert (code, out) == (2, "")
    assert hint in output
    assert "s3cret" not in output
    assert not site.requests


@pytest.mark.parametrize(
    "values",
    [
        {"method": "GET", "body": b"x"},
        {"method": "DELETE"},
        {"header": {}},
        {"method": "POST", "sites": ["https://shop.example/"]},
        {"headers": {"Ünicode": "x"}},
    ],
)
def test_read_options_rejects_invalid_options(values: dict[str, Any]) -> None:
    with pytest.raises(MalformedInput):
        read_options(values)
    assert "s3cret" not in repr(read_options({"headers": {"Authorization": "s3cret"}}))
