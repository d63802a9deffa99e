"""The search for the cause of a failed connection. It blocks, and contacts only the address that it is given.

It opens a connection of its own instead of reading the client's error. A client reports only one of the errors of a
name with several addresses, and a timeout does not say whether the connection was ever established.
"""

from __future__ import annotations

import enum
import socket
import sys
from collections.abc import Sequence
from ipaddress import IPv4Network, ip_address
from typing import Final
from urllib.parse import urlsplit

import attrs

from swarm.system.net.causes import Cause, Diagnosis
from swarm.system.net.error_text import is_network_error, is_timeout
from swarm.system.net.interfaces import ELSEWHERE, IpAddress, Scope, find_source_address, get_scope, is_public
from swarm.system.net.proxy import find_proxy

#: Enough for one retransmission of the first packet. Windows retries a refused connection for about 2 s.
CONNECT_TIMEOUT_S: Final = 4.0 if sys.platform == "win32" else 2.0
_CARRIER_NAT: Final = IPv4Network("100.64.0.0/10")


class PortState(enum.Enum):
    """The outcome of a TCP connection attempt."""

    OPEN = "open"
    REFUSED = "refused"
    SILENT = "no answer"


def resolve(host: str) -> list[IpAddress]:
    """Return a host's addresses, in the system's order of preference.

    Raises:
        socket.gaierror: The name does not resolve.
    """
    try:
        entries = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except ValueError as exc:  # for example, a label that is too long
        raise socket.gaierror(socket.EAI_NONAME, str(exc)) from exc
    return [ip_address(entry[4][0]) for entry in entries]


def find_scope(url: str) -> Scope:
    """Return the scope of a URL's host. A name that only a proxy can resolve counts as public."""
    try:
        return max(map(get_scope, resolve(urlsplit(url).hostname or "")))
    except socket.gaierror:
        return Scope.PUBLIC


def split_endpoint(url: str) -> tuple[str, int]:
    """Return the host and port of an HTTP URL."""
    parts = urlsplit(url)
    return parts.hostname or "", parts.port or (443 if parts.scheme == "https" else 80)


def probe_port(addresses: Sequence[IpAddress], port: int) -> PortState:
    """Connect to the first address of each IP version, and return the most informative outcome."""
    state = PortState.SILENT
    for version in dict.fromkeys(address.version for address in addresses):
        address = next(address for address in addresses if address.version == version)
        try:
            with socket.create_connection((str(address), port), timeout=CONNECT_TIMEOUT_S):
                return PortState.OPEN
        except ConnectionRefusedError:
            state = PortState.REFUSED
        except OSError:
            continue
    return state


def diagnose_error(url: str, error: BaseException) -> Diagnosis | None:
    """Explain a failed request. Return None if the server responded, or if the cause is unknown."""
    if not is_network_error(error):
        return None
    diagnosis = diagnose(url)
    if diagnosis is None and is_timeout(error):
        host, port = split_endpoint(url)
        return Cause.NO_RESPONSE.describe(host=host, port=port)
    return diagnosis


def diagnose(url: str) -> Diagnosis | None:
    """Explain why this machine cannot connect to a URL. Return None if it can."""
    host, port = split_endpoint(url)
    if find_proxy(url) is not None:
        return Cause.ENVIRONMENT_PROXY.describe(host=host, port=port)
    try:
        addresses = resolve(host)
    except socket.gaierror as exc:
        cause = Cause.NO_DNS if exc.errno in {socket.EAI_AGAIN, socket.EAI_FAIL} else Cause.UNKNOWN_NAME
        return cause.describe(host=host, port=port)
    routable = [address for address in addresses if find_source_address(address) is not None]
    if not routable:
        return _explain_missing_route(addresses).describe(host=host, port=port)
    state = probe_port(routable, port)
    if state is PortState.OPEN:
        return None
    address = max(routable, key=get_scope)
    diagnosis = _explain_closed_port(address, state).describe(host=_label(host, address), port=port)
    return _mention_nat_loopback(diagnosis) if any(map(_is_reached_through_nat, routable)) else diagnosis


def _is_reached_through_nat(address: IpAddress) -> bool:
    source = find_source_address(address)
    return address.version == 4 and is_public(address) and source is not None and not is_public(source)


def _explain_missing_route(addresses: Sequence[IpAddress]) -> Cause:
    versions = {version for version, address in ELSEWHERE.items() if find_source_address(address) is not None}
    if not versions or versions & {address.version for address in addresses}:
        return Cause.NO_NETWORK
    return Cause.NO_IPV6 if 4 in versions else Cause.NO_IPV4


def _explain_closed_port(address: IpAddress, state: PortState) -> Cause:
    is_refused = state is PortState.REFUSED
    scope = get_scope(address)
    if scope is Scope.LOOPBACK:
        return Cause.LOOPBACK if is_refused else Cause.NO_RESPONSE
    if scope is Scope.PUBLIC:
        return Cause.PUBLIC_REFUSED if is_refused else Cause.PUBLIC_SILENT
    if is_refused:
        return Cause.PRIVATE_REFUSED
    return Cause.CARRIER_NAT if address in _CARRIER_NAT else Cause.PRIVATE_SILENT


def _label(host: str, address: IpAddress) -> str:
    return host if host in {str(address), "localhost"} else f"{host} ({address})"


def _mention_nat_loopback(diagnosis: Diagnosis) -> Diagnosis:
    note = Cause.NO_NAT_LOOPBACK.describe()
    next_step = f"{diagnosis.next_step}; {note.next_step}, because {note.explanation}"
    return attrs.evolve(diagnosis, next_step=next_step, may_be_nat_loopback=True)
