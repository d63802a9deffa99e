"""Blocking probes of the two ways to reach a root's libp2p peer: its own port, and a WebSocket on the API's port."""

from __future__ import annotations

import base64
import secrets
import socket
from collections.abc import Iterator
from http import HTTPStatus
from itertools import islice
from typing import Final

import attrs

from swarm.client.http import NOT_A_ROOT, ApiHttp
from swarm.errors import ApiError, ApiUnreachable
from swarm.system.net.causes import Cause, Diagnosis
from swarm.system.net.diagnosis import PortState, find_scope, probe_port, resolve, split_endpoint
from swarm.system.net.interfaces import IpAddress, get_scope
from swarm.system.net.proxy import find_proxy
from swarm.wire import PeerSettings
from swarm.wire.network import UPGRADE_DETAIL

MAX_PROBED_PORTS: Final = 4
_HOST_PROTOCOLS: Final = frozenset({"ip4", "ip6", "dns", "dns4", "dns6"})


@attrs.frozen(kw_only=True)
class PeerAccess:
    """The ways in which this machine can reach a root's peer.

    Attributes:
        ports: The state of each ``HOST:PORT`` that was tried.
        websockets_pass: None if that could not be tested.
    """

    url: str
    peer: PeerSettings
    ports: dict[str, PortState]
    websockets_pass: bool | None

    @property
    def open_port(self) -> str | None:
        return next((endpoint for endpoint, state in self.ports.items() if state is PortState.OPEN), None)

    def find_obstacle(self) -> Diagnosis | None:
        """Explain why neither way works. Return None unless that is certain."""
        if self.open_port is not None:
            return None
        return Cause.PEER_BLOCKED.describe() if self.websockets_pass is False else None

    def explain_failure(self) -> Diagnosis:
        """Return the most likely reason why a worker's peer fails to connect."""
        if (obstacle := self.find_obstacle()) is not None:
            return obstacle
        if self.open_port is None and not self.websockets_pass and find_proxy(self.url) is not None:
            host, port = split_endpoint(self.url)
            return Cause.ENVIRONMENT_PROXY.describe(host=host, port=port)
        return (Cause.PEER_KEY if self.peer.closed else Cause.PEER_HANDSHAKE).describe()


def probe_peer(url: str, peer: PeerSettings, *, websockets_pass: bool | None) -> PeerAccess:
    """Try the ports of the peer of the root at ``url``, until one is open."""
    ports = {}
    for endpoint, addresses, port in islice(_list_endpoints(url, peer), MAX_PROBED_PORTS):
        ports[endpoint] = probe_port(addresses, port)
        if ports[endpoint] is PortState.OPEN:
            break
    return PeerAccess(url=url, peer=peer, ports=ports, websockets_pass=websockets_pass)


def _list_endpoints(url: str, peer: PeerSettings) -> Iterator[tuple[str, list[IpAddress], int]]:
    """Yield the peer's TCP endpoints. Those more private than the root's URL belong to other machines here."""
    scope = find_scope(url)
    for multiaddr in peer.addrs:
        match multiaddr.partition("/p2p/")[0].split("/"):
            case ["", protocol, host, "tcp", port] if protocol in _HOST_PROTOCOLS and _is_port(port):
                try:
                    addresses = [address for address in resolve(host) if get_scope(address) >= scope]
                except socket.gaierror:
                    continue
                if addresses:
                    yield f"[{host}]:{port}" if ":" in host else f"{host}:{port}", addresses, int(port)


def _is_port(text: str) -> bool:
    return text.isdecimal() and len(text) <= 5 and int(text) <= 65_535


def probe_websockets(api: ApiHttp, peer: PeerSettings | None) -> bool | None:
    """Return whether a WebSocket handshake reaches the root, or None if that cannot be tested.

    ``api`` must have no key. The root then rejects the handshake, and says whether the ``Upgrade`` header arrived.
    """
    if api.url.startswith("http:") and find_proxy(api.url) is not None:
        return None  # the proxy would see a plain request, whereas a worker asks it for a tunnel
    headers = {
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": base64.b64encode(secrets.token_bytes(16)).decode(),
    }
    try:
        api.send("GET", "/v1/peer" if peer is not None else "/v1/session", headers=headers)
    except ApiError as exc:
        if exc.code == NOT_A_ROOT and HTTPStatus.BAD_REQUEST <= exc.status < HTTPStatus.TOO_MANY_REQUESTS:
            return False
        has_arrived = (exc.details or {}).get(UPGRADE_DETAIL)
        return None if has_arrived is None else bool(has_arrived)
    except ApiUnreachable:
        return None
    return None
