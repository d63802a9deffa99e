"""A test internet of network namespaces, with no route to the real one.

Public hosts and routers share one bridge. Their addresses come from retired ranges, which count as public for peers.

    with new_internet() as internet:
        server = internet.add_host("server", ipv6=True)
        router = internet.add_router("home")
        laptop = router.add_host("laptop")
        router.forward(8765, laptop)
        root = scene.root(netns=server, host=server.ipv4)
"""

from __future__ import annotations

import contextlib
import itertools
import json
from collections.abc import Iterator

from harness.network.netns import Namespace, new_namespace

#: The retired 6to4 relay range.
PUBLIC_IPV4 = "192.88.99."
#: The retired 6bone range.
PUBLIC_IPV6 = "3ffe:1::"
#: Every router uses the same private subnet, as most real ones do.
PRIVATE_IPV4 = "192.168.1."

#: Each host's interface towards the internet.
UPLINK = "eth0"
_BRIDGE = "lan"


class Host(Namespace):
    """A machine with one network interface.

    Attributes:
        ipv4: Its IPv4 address, or an empty string. The address is private if the host is behind a router.
        ipv6: Its global IPv6 address, or an empty string.
    """

    def __init__(self, name: str, network: Network) -> None:
        super().__init__(name)
        self.network = network
        self.ipv4 = ""
        self.ipv6 = ""

    @property
    def public_ipv4(self) -> str:
        """The source address of this host's packets on the internet."""
        gateway = self.network.gateway
        return gateway.ipv4 if isinstance(gateway, Host) else self.ipv4

    def is_listening(self, port: int) -> bool:
        return bool(self.run("ss", "-Hltn", f"sport = :{port}"))

    def is_connected_to(self, address: str) -> bool:
        """Return whether the host has an established TCP connection to an IPv4 address."""
        return bool(self.run("ss", "-Htn", "state", "established", "dst", address))

    def change_address(self) -> None:
        """Replace the host's addresses with unused ones. The old addresses stop answering."""
        self.run("ip", "address", "flush", "dev", UPLINK, "scope", "global")
        self.assign_addresses(ipv4=bool(self.ipv4), ipv6=bool(self.ipv6))

    def assign_addresses(self, *, ipv4: bool, ipv6: bool) -> None:
        """Give the host its network's next addresses, and a default route for each."""
        number = next(self.network.internet.numbers)
        if ipv4:
            self.ipv4 = f"{self.network.prefix}{number}"
            self.run("ip", "address", "add", f"{self.ipv4}/24", "dev", UPLINK)
            self.run("ip", "route", "replace", "default", "via", f"{self.network.prefix}1")
        if ipv6:
            self.ipv6 = f"{PUBLIC_IPV6}{number}"
            self.run("ip", "address", "add", f"{self.ipv6}/64", "dev", UPLINK, "nodad")
            self.run("ip", "-6", "route", "replace", "default", "via", f"{PUBLIC_IPV6}1")

    def add_counter(self, name: str, match: str) -> None:
        """Start counting the outgoing packets that match an nftables expression, such as ``tcp dport 80``."""
        self.run(
            "nft",
            f"add table inet count; add counter inet count {name};"
            "add chain inet count out { type filter hook output priority 0; };"
            f"add rule inet count out {match} counter name {name}",
        )

    def read_counter(self, name: str) -> int:
        """Return the number of packets counted since ``add_counter``."""
        listing = json.loads(self.run("nft", "--json", "list", "counter", "inet", "count", name))
        return int(listing["nftables"][-1]["counter"]["packets"])

    def count_dials(self, name: str, match: str) -> None:
        """Like ``add_counter``, but count attempts to open a TCP connection. A retransmitted SYN is not counted."""
        self.run("nft", f"add table inet count; add set inet count {name} {{ typeof tcp sequence; flags dynamic; }}")
        self.add_counter(name, f"{match} tcp flags == syn tcp sequence != @{name} add @{name} {{ tcp sequence }}")


class Network:
    """A bridge in a gateway's namespace, and the IPv4 subnet of the hosts on it."""

    def __init__(self, internet: Internet, gateway: Namespace, prefix: str) -> None:
        self.internet = internet
        self.gateway = gateway
        self.prefix = prefix
        self._ports = itertools.count(1)
        gateway.run("ip", "link", "add", _BRIDGE, "up", "type", "bridge", "mcast_snooping", "0")
        gateway.run("ip", "address", "add", f"{prefix}1/24", "dev", _BRIDGE)

    def connect_host(self, name: str, *, ipv4: bool, ipv6: bool) -> Host:
        """Create a host on this network."""
        host = Host(self.internet.closing.enter_context(new_namespace(name)).name, self)
        port = f"port{next(self._ports)}"
        self.gateway.run("ip", "link", "add", port, "type", "veth", "peer", UPLINK, "netns", host.name)
        self.gateway.run("ip", "link", "set", port, "master", _BRIDGE, "up")
        host.run("ip", "link", "set", UPLINK, "up")
        host.assign_addresses(ipv4=ipv4, ipv6=ipv6)
        return host


class Router:
    """An IPv4 NAT router that drops unsolicited packets, and does not forward its public address from inside.

    Attributes:
        wan: The router as a public host. ``wan.ipv4`` is the public address of the hosts behind it.
    """

    def __init__(self, internet: Internet, wan: Host, *, carrier: bool) -> None:
        self.wan = wan
        self._lan = Network(internet, wan, PRIVATE_IPV4)
        wan.run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
        wan.run(
            "nft",
            f"""table ip router {{
                chain ports {{ type nat hook prerouting priority dstnat; }}
                chain out {{
                    type nat hook postrouting priority srcnat
                    oifname {UPLINK} masquerade {"fully-random" if carrier else ""}
                }}
                chain local {{ type filter hook input priority 0; iifname {UPLINK} ct state new,invalid drop; }}
            }}""",
        )

    def add_host(self, name: str) -> Host:
        """Create a host with a private address behind this router."""
        return self._lan.connect_host(name, ipv4=True, ipv6=False)

    def forward(self, port: int, host: Host) -> None:
        """Forward a TCP port to the host's current address, in place of any earlier rule for that port."""
        self.wan.run("nft", f"insert rule ip router ports iifname {UPLINK} tcp dport {port} dnat to {host.ipv4}")


class Internet:
    """The public network. Create one with ``new_internet``.

    Attributes:
        backbone: The namespace whose bridge carries all traffic between public addresses.
    """

    def __init__(self, closing: contextlib.ExitStack) -> None:
        self.closing = closing
        #: The last part of each address. It is never reused, so an address identifies a host even in a private subnet.
        self.numbers = iter(range(2, 255))
        self.backbone = closing.enter_context(new_namespace("internet"))
        self._network = Network(self, self.backbone, PUBLIC_IPV4)
        self.backbone.run("ip", "address", "add", f"{PUBLIC_IPV6}1/64", "dev", _BRIDGE, "nodad")

    def add_host(self, name: str, *, ipv4: bool = True, ipv6: bool = False) -> Host:
        """Create a host with public addresses."""
        host = self._network.connect_host(name, ipv4=ipv4, ipv6=ipv6)
        # Public hosts share a bridge, but the internet does not carry mDNS.
        host.run("nft", "table inet mdns { chain local { type filter hook input priority 0; udp dport 5353 drop; }; }")
        return host

    def add_router(self, name: str, *, carrier: bool = False) -> Router:
        """Create a home router, or a carrier's NAT, whose random ports defeat hole punching."""
        return Router(self, self.add_host(name), carrier=carrier)


@contextlib.contextmanager
def new_internet() -> Iterator[Internet]:
    """Create an empty test internet, and delete its namespaces on exit."""
    with contextlib.ExitStack() as closing:
        yield Internet(closing)
