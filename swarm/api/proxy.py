"""A worker's connections to the root through the HTTP proxy that the environment names."""

from __future__ import annotations

import ssl

import h11
import httpx
import trio

from swarm.net.proxy import Proxy, find_proxy

__all__: list[str] = []


class ProxyTransport(httpx.AsyncBaseTransport):
    """A transport that selects the proxy per request, because a swarm may have several roots."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._tls = tls
        self._transports: dict[str | None, httpx.AsyncHTTPTransport] = {}

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request directly or through its proxy."""
        proxy = find_proxy(str(request.url))
        if proxy not in self._transports:
            self._transports[proxy] = httpx.AsyncHTTPTransport(verify=self._tls, proxy=proxy)
        return await self._transports[proxy].handle_async_request(request)

    async def aclose(self) -> None:
        """Close all connections."""
        for transport in self._transports.values():
            await transport.aclose()


async def request_tunnel(stream: trio.SocketStream, proxy: Proxy, host: str, port: int) -> bool:
    """Send ``CONNECT`` to a proxy and return whether it opened the tunnel."""
    target = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    http = h11.Connection(h11.CLIENT)
    request = h11.Request(method="CONNECT", target=target, headers=[("Host", target), *proxy.headers])
    await stream.send_all(http.send(request) + http.send(h11.EndOfMessage()))
    try:
        while (event := http.next_event()) is h11.NEED_DATA:
            http.receive_data(await stream.receive_some())
    except h11.RemoteProtocolError:
        return False
    return isinstance(event, h11.Response) and 200 <= event.status_code < 300
