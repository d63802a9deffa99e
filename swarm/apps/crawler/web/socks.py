"""SOCKS5 client handshake (RFC 1928), with username and password authentication (RFC 1929).

It runs on a stream that the guard has already checked and connected, whereas ``python-socks`` opens its own.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import Final

from anyio.abc import ByteStream

from swarm.content.capture import HostUnreachable
from swarm.model import Reason

_VERSION: Final = 5
_NO_LOGIN, _LOGIN = 0, 2
_CONNECT: Final = 1
_IPV4, _NAME, _IPV6 = 1, 3, 4
_ADDRESS_BYTES: Final = {_IPV4: 4, _IPV6: 16}
_REPLY_ERRORS: Final = {
    2: "not allowed by its rules",
    3: "network unreachable",
    4: "host unreachable",
    5: "connection refused",
    6: "timed out",
    8: "address type not supported",
}


async def connect_by(stream: ByteStream, address: str, port: int, *, user: str, password: str) -> None:
    """Open a tunnel through a SOCKS5 proxy.

    Args:
        stream: A new connection to the proxy. Afterwards it leads to the target.
        address: An IP address, or a host name for the proxy to resolve.
        port: The target port.
        user: The user name, or "" for no authentication.
        password: The password.

    Raises:
        HostUnreachable: With reason ``connect``, if the proxy rejects the request.
    """
    method = _LOGIN if user else _NO_LOGIN
    await stream.send(bytes((_VERSION, 1, method)))
    if await _read_exactly(stream, 2) != bytes((_VERSION, method)):
        raise HostUnreachable(Reason.CONNECT, "the proxy does not support SOCKS5 or requires different authentication")
    if user:
        credentials = [text.encode() for text in (user, password)]
        await stream.send(b"\1" + b"".join(bytes((len(text),)) + text for text in credentials))
        if (await _read_exactly(stream, 2))[1]:
            raise HostUnreachable(Reason.CONNECT, "the proxy rejected the user name and password")
    await stream.send(bytes((_VERSION, _CONNECT, 0)) + _encode_address(address) + port.to_bytes(2))
    _, reply, _, kind = await _read_exactly(stream, 4)
    if reply:
        raise HostUnreachable(
            Reason.CONNECT, f"the proxy could not connect: {_REPLY_ERRORS.get(reply, 'general failure')}"
        )
    # Discard the bound address and port.
    await _read_exactly(
        stream, ((await _read_exactly(stream, 1))[0] if kind == _NAME else _ADDRESS_BYTES.get(kind, 0)) + 2
    )


def _encode_address(address: str) -> bytes:
    try:
        ip = ip_address(address)
    except ValueError:
        return bytes((_NAME, len(address))) + address.encode()
    return bytes((_IPV4 if ip.version == 4 else _IPV6,)) + ip.packed


async def _read_exactly(stream: ByteStream, size_bytes: int) -> bytes:
    """Read without buffering, because any further bytes belong to the tunnel."""
    data = b""
    while len(data) < size_bytes:
        data += await stream.receive(size_bytes - len(data))
    return data
