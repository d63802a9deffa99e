"""The causes of a failure to connect to a root, each with its next step. Workers and ``swarm doctor`` share them."""

from __future__ import annotations

import enum
from typing import Final

import attrs

_SHARE_PUBLICLY: Final = "forward port {port} on the root's router, and restart the root with --public-url"
_OPEN_PORT: Final = (
    "check that the root is running, that its firewall allows port {port} and that its router forwards it"
)
_FORWARD_UPGRADE: Final = "make the proxy in front of the root forward the Upgrade and Connection headers"


class Cause(enum.Enum):
    """An explanation and a next step. Both are templates for a ``host`` and a ``port``."""

    UNKNOWN_NAME = (
        "the name {host} does not exist in this machine's DNS",
        "check its spelling and its DNS record; a local name works only in the root's own network",
    )
    NO_DNS = (
        "the DNS server did not answer for {host}",
        "check this machine's network connection and DNS settings; if it must use a proxy, set HTTPS_PROXY",
    )
    NO_NETWORK = (
        "this machine has no route to {host}",
        "check its network connection; if it must use a proxy, set HTTPS_PROXY",
    )
    NO_IPV6 = (
        "{host} is reachable only over IPv6, and this machine has only IPv4",
        "ask the operator for an IPv4 address, or enable IPv6 on this machine",
    )
    NO_IPV4 = (
        "{host} is reachable only over IPv4, and this machine has only IPv6",
        "ask the operator for an IPv6 address, or connect this machine to an IPv4 network",
    )
    LOOPBACK = (
        "{host} means this machine, where nothing listens on port {port}",
        "if the root is on another machine, restart it with --share and use the new link; "
        "otherwise start it: swarm-root run",
    )
    NO_RESPONSE = (
        "a program listens on port {port} of {host}, but does not respond",
        "check the root's log, then restart it",
    )
    PRIVATE_REFUSED = (
        "{host} is a private address, and the machine that has it in this network refuses port {port}",
        f"if that is the root's machine, start the root with --share; if the root is in another network, "
        f"{_SHARE_PUBLICLY}",
    )
    PRIVATE_SILENT = (
        "{host} is a private address, which works only inside the root's own network",
        f"to join from another network, {_SHARE_PUBLICLY}; "
        "in the same network, check the root's current address and its firewall",
    )
    CARRIER_NAT = (
        "{host} belongs to a carrier's NAT or to a VPN, and is not reachable from the internet",
        "join the same VPN, or publish the root on a public server with ssh -R and --public-url; "
        "port forwarding does not work behind a carrier's NAT",
    )
    PUBLIC_REFUSED = ("{host} is reachable, but refuses connections to port {port}", _OPEN_PORT)
    PUBLIC_SILENT = (
        "{host} does not answer on port {port}: it is offline, or a firewall drops the packets",
        _OPEN_PORT,
    )
    #: Not a cause by itself, because a machine behind NAT cannot tell whether a public address is its own router's.
    NO_NAT_LOOPBACK = (
        "many routers do not forward their public address from inside (NAT loopback)",
        "if the root is in this machine's network, use its local address here",
    )
    ENVIRONMENT_PROXY = (
        "this machine connects to {host} through the proxy in its environment",
        "check that the root is running and that the proxy allows CONNECT to port {port}, or add {host} to NO_PROXY",
    )
    WEBSOCKETS_DROPPED = (
        "a proxy drops WebSockets, so workers poll over HTTP and notice tasks later",
        _FORWARD_UPGRADE,
    )
    PEER_BLOCKED = (
        "the root's libp2p port is unreachable, and a proxy drops WebSockets",
        f"{_FORWARD_UPGRADE}, or open the root's --p2p-listen port",
    )
    PEER_KEY = (
        "the root's peer is reachable, but accepts only peers with its pre-shared key",
        "check that the file of --psk is the same as the root's",
    )
    PEER_HANDSHAKE = (
        "the root's peer seems reachable, but the libp2p connection fails",
        "check the root's log, and that its libp2p port is not forwarded to another machine",
    )

    def describe(self, *, host: str = "", port: int = 0) -> Diagnosis:
        explanation, next_step = (template.format(host=host, port=port) for template in self.value)
        return Diagnosis(cause=self, explanation=explanation, next_step=next_step)


@attrs.frozen(kw_only=True)
class Diagnosis:
    """A cause, described for one address.

    Attributes:
        may_be_nat_loopback: The address may work from other networks, although it fails from this one.
    """

    cause: Cause
    explanation: str
    next_step: str
    may_be_nat_loopback: bool = False

    @property
    def hint(self) -> str:
        """The two lines that follow an error."""
        return f"{self.explanation}\n{self.next_step}"
