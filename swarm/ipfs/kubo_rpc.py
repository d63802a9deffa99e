"""Kubo RPC requests and errors, shared by the worker's blocking client and the root's async store. No I/O."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Iterator
from typing import Final

from swarm.errors import ConfigurationError
from swarm.model import Cid

#: Kubo has no specific error codes, so errors are recognised by their messages.
NOT_FOUND: Final = "could not find"
_DISK_FULL: Final = ("no space left on device", "disk quota exceeded", "file too large")
#: Block bytes per ``dag/import`` request. Larger batches only mean more to resend after a failure.
MAX_IMPORT_BYTES: Final = 4 * 1024 * 1024
IMPORT_OPTIONS: Final = {"pin-roots": "false", "stats": "true"}


def import_batches(
    blocks: Iterable[tuple[Cid, bytes]], *, max_blocks: int | None = None
) -> Iterator[list[tuple[Cid, bytes]]]:
    """Split blocks into batches of at most ``MAX_IMPORT_BYTES`` and ``max_blocks``."""
    batch: list[tuple[Cid, bytes]] = []
    size_bytes = 0
    for cid, data in blocks:
        if batch and (size_bytes + len(data) > MAX_IMPORT_BYTES or len(batch) == max_blocks):
            yield batch
            batch, size_bytes = [], 0
        batch.append((cid, data))
        size_bytes += len(data)
    if batch:
        yield batch


def imported_count(response: object) -> int | None:
    """Return the block count in a ``dag/import`` response, or None if it has none."""
    match response:
        case {"Stats": {"BlockCount": int(count)}}:
            return count
    return None


def is_not_found(error: Exception) -> bool:
    return NOT_FOUND in str(error)


def is_disk_full(error: Exception) -> bool:
    return any(message in str(error).lower() for message in _DISK_FULL)


def parse_rpc_address(multiaddr: str) -> tuple[str, str | None]:
    """Return the URL of a Kubo RPC API, and the path of its Unix socket if it has the form ``/unix/PATH``.

    Use this only for an address that the user has given. Another machine must not be able to name a local socket.

    Raises:
        ConfigurationError: See ``rpc_url``.
    """
    if multiaddr.startswith("/unix/") and (path := multiaddr.removeprefix("/unix/").strip("/")):
        return "http://localhost", f"/{path}"
    return rpc_url(multiaddr), None


def shorten_tls(multiaddr: str) -> str:
    """Replace ``/tls/http`` with its older spelling, which is the only one that ipfshttpclient knows."""
    return re.sub(r"/tls/http\Z", "/https", multiaddr)


def rpc_url(multiaddr: str) -> str:
    """Convert a Kubo RPC multiaddr to a URL.

    Raises:
        ConfigurationError: The multiaddr does not match ``/ip4|ip6|dns|dns4|dns6/HOST/tcp/PORT``, optionally followed
            by ``/http``, ``/https`` or ``/tls/http``.
    """
    if "@" in multiaddr or "?" in multiaddr:  # do not repeat a password or a token
        raise ConfigurationError(
            "the IPFS RPC address must be a multiaddr without credentials",
            hint="example: /ip4/127.0.0.1/tcp/5001\n"
            "to log in, pass --ipfs-auth-file to swarm-root, or set SWARM_IPFS_TOKEN for swarm",
        )
    parts = shorten_tls(multiaddr).split("/")
    try:
        _, kind, host, transport, port, *scheme = parts
        if parts[0] or transport != "tcp" or scheme not in ([], ["http"], ["https"]) or not 0 < int(port) < 65536:
            raise ValueError
        if kind == "ip4":
            host = str(ipaddress.IPv4Address(host))
        elif kind == "ip6":
            host = f"[{ipaddress.IPv6Address(host)}]"
        elif kind not in ("dns", "dns4", "dns6") or not host.replace("-", "").replace(".", "").isalnum():
            raise ValueError
    except ValueError as exc:
        raise ConfigurationError(
            f"{multiaddr!r} is not a valid IPFS RPC multiaddr",
            hint="examples: /ip4/127.0.0.1/tcp/5001, /dns4/HOST/tcp/443/https",
        ) from exc
    return f"{scheme[0] if scheme else 'http'}://{host}:{int(port)}"
