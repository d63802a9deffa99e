"""SOCKS5 client handshake (RFC 1928), with username and password authentication (RFC 1929)."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Final

from anyio.abc import ByteStream

from swarm.model import Reason
from swarm.web.capture import OutOfReach

__all__ = ["connect_by"]

_VERSION: Final = 5
_NO_LOGIN, _LOGIN = 0, 2
_CONNECT: Final = 1
_IPV4, _NAME, _IPV6 = 1, 3, 4
_ADDRESS_BYTES: Final = {_IPV4: 4, _IPV6: 16}
_REFUSALS: Final = {
    2: "its rules don't allow it",
    3: "the network can't be reached",
    4: "the host can't be reached",
    5: "the connection was refused",
    6: "it took too long",
    8: "it doesn't know such addresses",
}


async def connect_by(stream: ByteStream, address: str, port: int, *, user: str, password: str) -> None:
    """Have the proxy connect to an address; what follows on the stream goes there.

    Args:
        stream: to the proxy, fresh.
        address: an IP address, or a host name for the proxy to resolve.
        port: of the site.
        user: whom the proxy knows; empty where it asks for nobody.
        password: of the user.

    Raises:
        OutOfReach: ``connect``: the proxy doesn't do it.
    """
    method = _LOGIN if user else _NO_LOGIN
    await stream.send(bytes((_VERSION, 1, method)))
    if await _read(stream, 2) != bytes((_VERSION, method)):
        raise OutOfReach(Reason.CONNECT, "the proxy speaks no SOCKS5, or wants another login")
    if user:
        known = [text.encode() for text in (user, password)]
        await stream.send(b"\1" + b"".join(bytes((len(text),)) + text for text in known))
        if (await _read(stream, 2))[1]:
            raise OutOfReach(Reason.CONNECT, "the proxy doesn't take the user and password")
    await stream.send(bytes((_VERSION, _CONNECT, 0)) + _encode_address(address) + port.to_bytes(2))
    _, refusal, _, kind = await _read(stream, 4)
    if refusal:
        raise OutOfReach(Reason.CONNECT, f"the proxy didn't connect: {_REFUSALS.get(refusal, 'it failed')}")
    # where the proxy connected from, which nobody asks
    await _read(stream, ((await _read(stream, 1))[0] if kind == _NAME else _ADDRESS_BYTES.get(kind, 0)) + 2)


def _encode_address(address: str) -> bytes:
    try:
        ip = ip_address(address)
    except ValueError:
        return bytes((_NAME, len(address))) + address.encode()
    return bytes((_IPV4 if ip.version == 4 else _IPV6,)) + ip.packed


async def _read(stream: ByteStream, size_bytes: int) -> bytes:
    """Exactly so many bytes: those behind them are the site's."""
    read = b""
    while len(read) < size_bytes:
        read += await stream.receive(size_bytes - len(read))
    return read
