"""A worker's HTTP connections to the root: on loopback, direct, or through the proxy that the environment names."""

from __future__ import annotations

from typing import Any, Final

import h11
import httpcore
import httpx
import trio
from httpcore._backends.trio import TrioStream

from swarm.protocol.versions import API_AGENT
from swarm.system.net.plain_http import is_plain_loopback
from swarm.system.net.proxy import Proxy, find_proxy
from swarm.worker.api.trust import RootTrust

#: With httpcore's 64 KiB, the overhead of each read is most of the cost of downloading an input.
READ_BYTES: Final = 512 * 1024


class _LoopbackBackend(httpcore.AsyncNetworkBackend):
    """A source of connections whose server has proved that it is the root at ``url``."""

    def __init__(self, trust: RootTrust, url: str) -> None:
        self._trust = trust
        self._url = url

    async def connect_tcp(self, *_: Any, **__: Any) -> httpcore.AsyncNetworkStream:
        try:
            return TrioStream(await self._trust.connect_on_loopback(self._url))
        except (OSError, trio.BrokenResourceError) as exc:
            raise httpcore.ConnectError(exc) from exc


class ProxyTransport(httpx.AsyncBaseTransport):
    """A transport that selects the proxy per request, because a swarm may have several roots."""

    def __init__(self, trust: RootTrust) -> None:
        self._trust = trust
        #: Connection pools by proxy and swarm key, so that a connection that a CA vouched for is not reused.
        self._transports: dict[tuple[str | None, str | None], httpx.AsyncHTTPTransport] = {}
        #: Pools of proven connections, by the root's URL and the swarm key.
        self._proven: dict[tuple[str, str | None], httpx.AsyncHTTPTransport] = {}

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request directly or through its proxy."""
        url = str(request.url)
        is_public = request.method == "GET" and "Authorization" not in request.headers  # an enrolment has an invite
        if is_plain_loopback(url) and not is_public:
            return await self._find_proven_pool(request.url).handle_async_request(request)
        proxy = find_proxy(url)
        pool = (proxy, self._trust.key_id)
        if pool not in self._transports:
            self._transports[pool] = httpx.AsyncHTTPTransport(verify=self._trust.context, proxy=proxy)
        return await self._transports[pool].handle_async_request(request)

    def _find_proven_pool(self, url: httpx.URL) -> httpx.AsyncHTTPTransport:
        prefix = url.raw_path.decode().partition("?")[0].rpartition("/v1/")[0]  # a reverse proxy may serve under one
        root_url = f"http://{url.netloc.decode()}{prefix}"
        pool = (root_url, self._trust.proof_key_id)
        if pool not in self._proven:
            transport = httpx.AsyncHTTPTransport(verify=self._trust.context)
            transport._pool._network_backend = _LoopbackBackend(self._trust, root_url)  # httpx has no option for it
            self._proven[pool] = transport
        return self._proven[pool]

    async def aclose(self) -> None:
        """Close all connections."""
        for transport in (*self._transports.values(), *self._proven.values()):
            await transport.aclose()


def create_http_client(trust: RootTrust) -> httpx.AsyncClient:
    """Create a client for ``swarm.worker.api.calls.call``, which applies its own timeout."""
    httpcore.AsyncHTTP11Connection.READ_NUM_BYTES = READ_BYTES  # it has no setting per client
    return httpx.AsyncClient(transport=ProxyTransport(trust), headers={"User-Agent": API_AGENT}, timeout=None)  # noqa: S113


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
