"""Listening sockets and addresses of the API server and the peer."""

from __future__ import annotations

import contextlib
import ipaddress
import socket
from typing import Final
from urllib.parse import urlsplit

import attrs
import structlog
from aiohttp import web

from rendezvous.api.tls import create_tls_context
from rendezvous.directory import RootDirectory
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.net.bind import Bind

log = structlog.get_logger()

#: Connections that wait to be accepted. A whole fleet reconnects at once after a restart.
BACKLOG: Final = 1_024


def claim_bind(settings: RootSettings) -> tuple[RootSettings, socket.socket | None]:
    """Check that the API address can be bound before the peer starts, and warn if it is exposed without TLS.

    For port 0, a free port is reserved here so that every advertised URL has the real port.

    Returns:
        The settings with the real port, and the socket that reserves it, which the caller must close. For a fixed port,
        the socket is None.

    Raises:
        ConfigurationError: The address cannot be bound.
    """
    bind = settings.bind
    if not bind.is_loopback and not settings.uses_tls:
        log.warning("door_without_tls", bind=str(bind), todo="set --tls-cert and --tls-key, or use a TLS proxy")
    with contextlib.ExitStack() as stack:
        try:
            family, _, _, _, address = socket.getaddrinfo(bind.host, bind.port, type=socket.SOCK_STREAM)[0]
            probe = stack.enter_context(socket.socket(family, socket.SOCK_STREAM))
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(address)
        except OSError as exc:
            raise _cannot_listen(bind, exc) from exc
        if bind.port != 0:
            return settings, None
        stack.pop_all()
        return attrs.evolve(settings, bind=attrs.evolve(bind, port=probe.getsockname()[1])), probe


async def listen(
    settings: RootSettings,
    runner: web.AppRunner,
    reserved_socket: socket.socket | None,
    *,
    directory: RootDirectory | None = None,
) -> web.BaseSite:
    """Start listening, on the socket from ``claim_bind`` if there is one.

    Raises:
        ConfigurationError: The address cannot be bound, or the certificate cannot be loaded.
    """
    bind = settings.bind
    tls = create_tls_context(settings, directory)
    site: web.BaseSite
    if reserved_socket is not None:
        site = web.SockSite(runner, reserved_socket, ssl_context=tls, backlog=BACKLOG)
    else:
        site = web.TCPSite(runner, bind.host, bind.port, ssl_context=tls, reuse_address=True, backlog=BACKLOG)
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
    """Return the multiaddr of the root's IPFS RPC, or None if its URL is unknown or has a path prefix."""
    parts = urlsplit(settings.url)
    if parts.path or (settings.public_url is None and settings.bind.is_wildcard):
        return None
    host = parts.hostname or ""
    try:
        protocol = f"ip{ipaddress.ip_address(host).version}"
    except ValueError:
        protocol = "dns"
    return f"/{protocol}/{host}/tcp/{parts.port or (443 if parts.scheme == 'https' else 80)}/{parts.scheme}"


def _host(bind: Bind) -> str:
    return "127.0.0.1" if bind.host == "localhost" else bind.host


def peer_address(bind: Bind, port: int) -> str:
    """Return the peer's multiaddr. It uses the API's interface, so it is exposed only if the API is."""
    host = _host(bind)
    return f"/{'ip6' if ':' in host else 'ip4'}/{host}/tcp/{port}"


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
