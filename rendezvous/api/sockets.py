"""Listening sockets and addresses of the API server and the peer.

IPv4 and IPv6 have separate sockets, so an IPv4 client never appears with an IPv4-mapped IPv6 address.
"""

from __future__ import annotations

import contextlib
import ipaddress
import socket
from typing import Final
from urllib.parse import urlsplit

import attrs
import idna
from aiohttp import web

from rendezvous.api.http.tls_site import TlsContexts, TlsSite
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.system.net.bind import ALL_IPV4, ALL_IPV6, Bind, is_loopback_only
from swarm.system.net.interfaces import get_host_scope, is_assigned, list_unique_local_addresses
from swarm.system.net.urls import is_this_machine

#: Connections that wait to be accepted. A whole fleet reconnects at once after a restart.
BACKLOG: Final = 1_024
_IPV6_LOOPBACK: Final = ipaddress.IPv6Address("::1")


def claim_bind(settings: RootSettings) -> tuple[RootSettings, socket.socket | None]:
    """Check that the API address can be bound before the peer starts.

    For port 0, a free port is reserved here so that every advertised URL has the real port.

    Returns:
        The settings with the real port and the extra hosts, and the socket that reserves the port, which the caller
        must close. For a fixed port, the socket is None.

    Raises:
        ConfigurationError: The address cannot be bound.
    """
    bind = settings.bind
    with contextlib.ExitStack() as stack:
        probe = stack.enter_context(_bind_socket(bind))
        settings = attrs.evolve(settings, bind=attrs.evolve(bind, port=probe.getsockname()[1]))
        settings = attrs.evolve(settings, extra_hosts=_claim_extra_hosts(settings))
        if bind.port != 0:
            return settings, None
        stack.pop_all()
        return settings, probe


def _claim_extra_hosts(settings: RootSettings) -> tuple[str, ...]:
    """Return the hosts that complete ``settings.bind`` with the other IP version, if this machine has it."""
    bind = settings.bind
    if bind.host == ALL_IPV6:
        host = ALL_IPV4
    elif settings.listens_on_global_ipv6:
        host = ALL_IPV6
    elif (bind.host == "127.0.0.1" or settings.is_shared) and not _trusts_only_ipv4_loopback(settings):
        host = str(_IPV6_LOOPBACK)
    elif others := _resolve(bind)[1:]:  # a name, such as localhost
        host = others[0]
    else:
        return ()
    extra = attrs.evolve(bind, host=host)
    try:
        _bind_socket(extra).close()
    except ConfigurationError:
        if extra.is_wildcard and is_assigned(_IPV6_LOOPBACK):  # another server would receive some of the clients
            raise
        return ()
    return (host,)


def _resolve(bind: Bind) -> list[str]:
    addresses = socket.getaddrinfo(bind.host, bind.port, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(str(address[0]) for *_, address in addresses))


def _trusts_only_ipv4_loopback(settings: RootSettings) -> bool:
    """Return whether a proxy that connects to ``localhost`` would lose its trust if it could use IPv6."""
    networks = settings.trusted_proxy
    return bool(networks) and not any(_IPV6_LOOPBACK in network for network in networks)


def _bind_socket(bind: Bind) -> socket.socket:
    with contextlib.ExitStack() as stack:
        try:
            family, _, _, _, address = socket.getaddrinfo(bind.host, bind.port, type=socket.SOCK_STREAM)[0]
            probe = stack.enter_context(socket.socket(family, socket.SOCK_STREAM))
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            probe.bind(address)
        except OSError as exc:
            raise _cannot_listen(bind, exc) from exc
        stack.pop_all()
        return probe


async def listen(
    settings: RootSettings, runner: web.AppRunner, reserved_socket: socket.socket | None, tls: TlsContexts
) -> None:
    """Start listening, on the socket from ``claim_bind`` if there is one.

    Raises:
        ConfigurationError: The address cannot be bound.
    """
    for host in (settings.bind.host, *settings.extra_hosts):
        bind = attrs.evolve(settings.bind, host=host)
        await start_site(runner, bind, tls, reserved_socket if bind == settings.bind else None)


async def start_site(
    runner: web.AppRunner, bind: Bind, tls: TlsContexts, reserved_socket: socket.socket | None = None
) -> web.BaseSite:
    """Listen on one address.

    Raises:
        ConfigurationError: The address cannot be bound.
    """
    site = TlsSite(runner, reserved_socket or _bind_socket(bind), tls, backlog=BACKLOG)
    try:
        await site.start()
    except OSError as exc:
        raise _cannot_listen(bind, exc) from exc
    return site


def _cannot_listen(bind: Bind, exc: OSError) -> ConfigurationError:
    return ConfigurationError(
        f"cannot listen on {bind}: {exc.strerror or exc}",
        hint="stop the process that is using this address, or change --bind",
    )


def rpc_multiaddr(settings: RootSettings) -> str | None:
    """Return the multiaddr of the root's IPFS RPC, or None if its URL is unknown, may change or has a path prefix."""
    parts = urlsplit(settings.url)
    if parts.path or settings.follows_address or (settings.public_url is None and settings.bind.is_wildcard):
        return None
    port = parts.port or (443 if parts.scheme == "https" else 80)
    return f"{format_multiaddr(parts.hostname or '', port)}/{parts.scheme}"


def format_multiaddr(host: str, port: int) -> str:
    """Return the TCP multiaddr of an IP address or host name."""
    try:
        protocol = f"ip{ipaddress.ip_address(host).version}"
    except ValueError:
        protocol = "dns"
    return f"/{protocol}/{host}/tcp/{port}"


def _host(bind: Bind) -> str:
    return "127.0.0.1" if bind.host == "localhost" else bind.host


def peer_address(bind: Bind, port: int) -> str:
    """Return the peer's multiaddr. It uses the API's interface, so it is exposed only if the API is."""
    return format_multiaddr(_host(bind), port)


def list_peer_addresses(settings: RootSettings, port: int) -> tuple[str, ...]:
    """Return the peer's listen addresses, in each IP version in which other machines can reach the API."""
    if settings.listens_on_global_ipv6:
        return format_multiaddr(ALL_IPV4, port), format_multiaddr(ALL_IPV6, port)
    unique_local = list_unique_local_addresses() if settings.shares_unique_local_ipv6 else []
    return peer_address(settings.bind, port), *(format_multiaddr(str(address), port) for address in unique_local)


def add_public_address(addrs: tuple[str, ...], public_url: str | None) -> tuple[str, ...]:
    """Put the host of the public URL, with the peer's port, before the multiaddrs of a peer that is not on loopback."""
    host = urlsplit(public_url or "").hostname
    external = next((addr for addr in addrs if not is_loopback_only([addr])), None)
    if host is None or is_this_machine(host) or external is None or not _fits_multiaddr(host):
        return addrs
    port, separator, peer_id = external.partition("/tcp/")[2].partition("/")
    return tuple(dict.fromkeys((format_multiaddr(host, int(port)) + separator + peer_id, *addrs)))


def _fits_multiaddr(host: str) -> bool:
    """Return whether libp2p accepts a host. It rejects a name such as ``swarm_root``."""
    try:
        return get_host_scope(host) is not None or bool(idna.encode(host, uts46=True))
    except idna.IDNAError:
        return False


def peer_port(bind: Bind, previous: int | None) -> int:
    """Choose the peer's port, reusing the previous one if it is free so that workers can reconnect.

    Raises:
        ConfigurationError: The address does not belong to this machine.
    """
    host = _host(bind)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    for port in (previous, 0) if previous else (0,):
        with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((host, port))
            bound_port: int = probe.getsockname()[1]
            return bound_port
    raise ConfigurationError(f"the peer cannot listen on {host}", hint="set an address with --p2p-listen")
