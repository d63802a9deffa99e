"""The proxy that meters uv's downloads."""

import pytest
import trio

from swarm.apps.functions.worker.downloads import DownloadProxy
from swarm.system.net.proxy import proxy_of


@pytest.mark.parametrize(
    ("line", "has_password", "expected"),
    [
        ("GET http://{server}/a?b", True, b"GET /a?b HTTP/1.1"),
        ("CONNECT {server}", True, b"hello"),
        ("GET http://index.invalid/a", True, b"GET http://index.invalid/a HTTP/1.1"),
        ("CONNECT index.invalid:443", True, b"CONNECT index.invalid:443 HTTP/1.1"),
        ("GET http://{server}/a", False, b""),
    ],
)
async def test_requests_reach_the_index_or_the_owners_proxy(nursery, monkeypatch, line, has_password, expected):
    async def echo(stream):
        await stream.send_all(await stream.receive_some())

    async def count(size_bytes):
        sizes.append(size_bytes)

    sizes = []
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, echo, listeners)
    server = f"127.0.0.1:{listeners[0].socket.getsockname()[1]}"
    for name in ("http_proxy", "https_proxy"):
        monkeypatch.setenv(name, f"http://{server}")
    proxy = proxy_of((await DownloadProxy(count, is_limited=True).start(nursery))["HTTPS_PROXY"])
    login = f"Proxy-Authorization: {proxy.authorization}\r\n" if has_password else ""

    async with await trio.open_tcp_stream(proxy.host, proxy.port) as client:
        await client.send_all(f"{line.format(server=server)} HTTP/1.1\r\nHost: index\r\n{login}\r\n".encode())
        if (response := await client.receive_some()).startswith(b"HTTP/1.1 200"):
            await client.send_all(b"hello")
            response = await client.receive_some()

    assert response.partition(b"\r\n")[0] == expected
    assert proxy.authorization.encode() not in response
    assert sum(sizes) == len(response)
