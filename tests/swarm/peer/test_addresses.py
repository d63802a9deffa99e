"""Tests for address parsing, listen addresses and the dial policy."""

from __future__ import annotations

import ipaddress

import pytest
from hypothesis import given
from hypothesis import strategies as st
from multiaddr import Multiaddr

from swarm.errors import ConfigurationError, MalformedInput
from swarm.peer import addresses
from swarm.peer.addresses import MAX_VOUCHED, AddressRule, expand_listen, networks_of, parse_address

PEER = "12D3KooWQYhTNQdmr3ArTeUHRYzFg94BKyTkoWBDWez9kSCVe2Xo"
LAN = AddressRule([ipaddress.ip_network("192.168.7.0/24")])
LOCAL = AddressRule([ipaddress.ip_network("127.0.0.0/8"), ipaddress.ip_network("::1/128")])


def test_parse_address() -> None:
    parsed = parse_address(f"/ip4/192.0.2.7/tcp/4001/p2p/{PEER}")

    assert parsed.transport == "/ip4/192.0.2.7/tcp/4001"
    assert (parsed.port, parsed.ip, parsed.peer_id) == (4001, ipaddress.ip_address("192.0.2.7"), PEER)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "/",
        "nonsense",
        "/ip4/1.2.3.4",
        "/ip4/1.2.3.4/udp/1/quic-v1",
        "/ip4/1.2.3.4/tcp/1/ws",
        "/ip4/1.2.3.4/tcp/99999",
        f"/ip4/1.2.3.4/tcp/1/p2p/{PEER}/p2p-circuit",
        f"/ip4/1.2.3.4/tcp/1/p2p/{PEER}/p2p-circuit/p2p/{PEER}",
        "/unix/tmp/x",
        "/dns4/" + "a" * 300 + "/tcp/1",
    ],
)
def test_only_plain_tcp_addresses_are_accepted(text: str) -> None:
    with pytest.raises(MalformedInput):
        parse_address(text)
    assert not LAN.may_dial(text)


@given(st.text(max_size=80))
def test_may_dial_never_raises(text: str) -> None:
    for candidate in (text, f"/ip4/1.2.3.4/{text}", f"/dns4/{text}/tcp/1"):
        LAN.may_dial(candidate)


@pytest.mark.parametrize("ip", ["8.8.8.8", "1.1.1.1"])
def test_a_public_address_may_be_dialled(ip: str) -> None:
    assert LAN.may_dial(f"/ip4/{ip}/tcp/4001")
    assert LAN.may_dial("/ip6/2606:4700:4700::1111/tcp/4001")


@pytest.mark.parametrize(
    "address",
    [
        "/ip4/127.0.0.1/tcp/4001",
        "/ip6/::1/tcp/4001",
        "/ip4/10.0.0.1/tcp/22",
        "/ip4/192.168.8.1/tcp/80",
        "/ip4/169.254.169.254/tcp/80",
        "/ip4/100.64.0.1/tcp/80",
        "/ip4/224.0.0.1/tcp/80",
        "/ip4/0.0.0.0/tcp/80",
        "/ip4/255.255.255.255/tcp/80",
        "/ip6/fe80::1/tcp/80",
        "/ip6/fd00::1/tcp/80",
        "/ip4/8.8.8.8/tcp/0",
        "/dns4/router.lan/tcp/80",
    ],
)
def test_unvouched_private_address_or_name_is_not_dialled(address: str) -> None:
    assert not LAN.may_dial(address)


def test_address_on_local_network_may_be_dialled() -> None:
    assert LAN.may_dial("/ip4/192.168.7.9/tcp/4001")
    assert LOCAL.may_dial("/ip4/127.0.0.2/tcp/4001")
    assert LOCAL.may_dial("/ip6/::1/tcp/4001")
    assert not LOCAL.may_dial("/ip4/192.168.7.9/tcp/4001")


def test_vouched_address_may_be_dialled() -> None:
    rule = AddressRule()
    rule.vouch(f"/ip4/10.0.0.7/tcp/4001/p2p/{PEER}")
    rule.vouch("/dns4/root.example/tcp/4001")

    assert rule.may_dial("/ip4/10.0.0.7/tcp/4001")
    assert rule.may_dial("/dns4/root.example/tcp/4001")
    assert not rule.may_dial("/ip4/10.0.0.7/tcp/4002")


def test_vouched_addresses_are_bounded() -> None:
    rule = AddressRule()
    for port in range(1, MAX_VOUCHED + 2):
        rule.vouch(f"/ip4/10.0.0.7/tcp/{port}")

    assert not rule.is_vouched("/ip4/10.0.0.7/tcp/1")
    assert rule.is_vouched(f"/ip4/10.0.0.7/tcp/{MAX_VOUCHED + 1}")


def test_wildcard_expands_to_interface_addresses() -> None:
    expanded = {str(address) for address in expand_listen(["/ip4/0.0.0.0/tcp/0"])}

    assert "/ip4/127.0.0.1/tcp/0" in expanded
    assert "/ip4/0.0.0.0/tcp/0" not in expanded


@pytest.mark.parametrize("text", ["/dns4/localhost/tcp/0", "/ip4/127.0.0.1/udp/0/quic-v1", "here", "/ip4/127.0.0.1"])
def test_invalid_listen_address_is_rejected(text: str) -> None:
    with pytest.raises(ConfigurationError, match="cannot listen on"):
        expand_listen([text])


def test_empty_listen_list_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match="no address to listen on"):
        expand_listen([])


def test_local_networks_come_from_interfaces(monkeypatch: pytest.MonkeyPatch) -> None:
    interface = ipaddress.ip_interface("192.168.7.4/24")
    monkeypatch.setattr(addresses, "list_interfaces", lambda: [interface])
    networks = networks_of([Multiaddr("/ip4/192.168.7.4/tcp/1"), Multiaddr("/ip4/127.0.0.1/tcp/1")])

    assert interface.network in networks
    assert ipaddress.ip_network("127.0.0.0/8") in networks
    assert ipaddress.ip_network("10.0.0.0/8") not in networks


HOME = "/ip4/192.168.1.20/tcp/4001"
OUR_ROUTER = "/ip4/192.88.99.1/tcp/0"
OTHER_ROUTER = "/ip4/192.88.99.2/tcp/0"
SERVER = "/ip4/192.88.99.3/tcp/4001"
IPV6 = "/ip6/3ffe:1::20/tcp/4001"


def home_rule(observed, root=()):
    rule = AddressRule([ipaddress.ip_network("192.168.1.0/24")])
    rule.observe(observed and ipaddress.ip_address(observed), root=list(map(Multiaddr, root)))
    return rule


@pytest.mark.parametrize(
    ("observed", "root", "listed", "dialled"),
    [
        ("192.88.99.1", [], [HOME, OUR_ROUTER], [HOME]),
        ("192.88.99.1", [], [HOME, OTHER_ROUTER], []),
        ("192.88.99.1", [], [HOME], []),  # an older worker, which could be in any home
        ("192.88.99.1", [], [HOME, SERVER], [SERVER]),
        ("192.88.99.1", [], [HOME, IPV6, OUR_ROUTER], [HOME, IPV6]),
        ("3ffe:1::10", [], [HOME, IPV6], [IPV6]),
        ("192.168.1.10", [], [HOME], [HOME]),  # a LAN
        ("192.168.1.10", [], [HOME, IPV6], [HOME, IPV6]),
        ("192.168.1.10", [], [HOME, OTHER_ROUTER], []),
        ("192.168.1.10", ["/ip4/192.88.99.1/tcp/4001"], [HOME, OUR_ROUTER], [HOME]),  # in the home of a public root
        (None, [], [HOME], []),  # behind an SSH tunnel
        ("172.17.0.1", [], [HOME], []),  # behind the root's proxy
    ],
)
def test_private_address_is_dialled_only_behind_the_same_router(observed, root, listed, dialled):
    assert home_rule(observed, root).select(list(map(Multiaddr, listed))) == dialled


@pytest.mark.parametrize(
    ("observed", "listed", "expected"),
    [
        ("192.88.99.1", [HOME, OTHER_ROUTER], True),
        ("192.88.99.1", [SERVER], True),  # its firewall is closed
        ("192.88.99.1", [HOME], False),
        ("192.168.1.10", [HOME], False),
        ("3ffe:1::10", [HOME, OTHER_ROUTER], False),
        ("3ffe:1::10", [IPV6], True),
    ],
)
def test_needs_hole_punch(observed, listed, expected):
    assert home_rule(observed).needs_hole_punch(list(map(Multiaddr, listed))) is expected


@pytest.mark.parametrize(
    ("listen", "expected"), [([SERVER, HOME], True), ([IPV6], True), ([HOME, IPV6], False), ([HOME], False)]
)
def test_is_reachable(listen, expected):
    assert addresses.is_reachable(list(map(Multiaddr, listen))) is expected


def test_damaged_binary_address_is_malformed_input():
    bad_peer = Multiaddr("/ip4/192.88.99.1/tcp/4001").to_bytes() + b"\xa5\x03\x02\xff\xff"
    bad_name = b"\x36\x02\xff\xfe" + Multiaddr("/tcp/4001").to_bytes()
    for damaged in map(Multiaddr, (bad_peer, bad_name)):
        with pytest.raises(MalformedInput):
            parse_address(damaged)
        assert AddressRule().select([damaged]) == []


@pytest.mark.parametrize(
    ("observed", "is_tunnel", "expected"),
    [
        ("10.128.0.2", False, True),
        ("10.128.0.2", True, True),
        ("10.9.0.1", False, True),  # behind a router inside the root's network
        ("10.9.0.1", True, False),  # it may be the root's proxy
        ("192.88.99.1", False, False),
        ("127.0.0.1", False, False),
        ("169.254.7.7", False, False),
    ],
)
def test_worker_knows_whether_it_shares_a_private_network_with_the_root(observed, is_tunnel, expected):
    rule = AddressRule([ipaddress.ip_network("10.128.0.2/32")], listen=[Multiaddr("/ip4/10.128.0.2/tcp/4001")])
    rule.observe(ipaddress.ip_address(observed), is_tunnel=is_tunnel)
    assert rule.is_seen_privately is expected


def test_only_private_addresses_that_can_be_routed_await_the_roots_word():
    routed = "/ip4/10.128.0.3/tcp/4001"
    listed = [HOME, SERVER, routed, "/ip4/127.0.0.1/tcp/4001", "/ip4/169.254.7.7/tcp/80", "/ip4/10.0.0.1/udp/1"]
    refused = home_rule("192.168.1.10").list_refused(list(map(Multiaddr, listed)))
    assert [address.transport for address in refused] == [HOME, routed]
