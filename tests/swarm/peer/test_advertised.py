"""Tests for encoding and parsing DNS-SD swarm advertisements."""

from __future__ import annotations

import unicodedata

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from zeroconf import ServiceInfo

from harness.network.internet import UPLINK, new_internet
from swarm.peer.advertised import SERVICE, parse_service, service_of
from swarm.peer.config import Advertised
from swarm.protocol.signing import format_join_link

KEY = "12D3KooWQYhTNQdmr3ArTeUHRYzFg94BKyTkoWBDWez9kSCVe2Xo"


def record(*ips: str, **properties: str | bytes) -> ServiceInfo:
    return ServiceInfo(SERVICE, f"root.{SERVICE}", parsed_addresses=list(ips), port=8765, properties=properties)


@pytest.mark.parametrize(
    ("url", "ip", "link"),
    [
        ("https://root.example", "10.0.0.1", f"https://root.example/join#.{KEY}"),
        (None, "10.0.0.1", f"http://10.0.0.1:8765/join#.{KEY}"),
        (None, "fd00::1", f"http://[fd00::1]:8765/join#.{KEY}"),
        ("http://127.0.0.1:8765", "127.0.0.1", f"http://127.0.0.1:8765/join#.{KEY}"),
    ],
)
def test_advertisement_parses_to_join_link_with_key(url: str | None, ip: str, link: str) -> None:
    swarm = parse_service(service_of(Advertised(name="pages", key_id=KEY, port=8765, url=url), KEY, [ip]))

    assert swarm is not None
    assert (swarm.name, format_join_link(swarm.link), swarm.by_invite) == ("pages", link, False)


def test_root_with_its_own_certificate_is_joined_over_https() -> None:
    swarm = parse_service(service_of(Advertised(name="pages", key_id=KEY, port=8765, tls=True), KEY, ["10.0.0.1"]))

    assert swarm is not None
    assert format_join_link(swarm.link) == f"https://10.0.0.1:8765/join#.{KEY}"


def test_longest_swarm_name_can_be_advertised() -> None:
    swarm = parse_service(service_of(Advertised(name="\N{SPIDER WEB}" * 64, key_id=KEY, port=8765), KEY, ["10.0.0.1"]))

    assert swarm is not None
    assert swarm.name.startswith("\N{SPIDER WEB}" * 62)


@pytest.mark.parametrize(
    "advertised",
    [
        record("10.0.0.1"),
        record(key=KEY),
        record("10.0.0.1", key="nobody"),
        record("10.0.0.1", key=KEY, url="file:///etc/passwd"),
        record("10.0.0.1", key=KEY, url="https://root.example/#SECRET"),
        record("10.0.0.1", key=KEY, url="http://127.0.0.1:8765"),  # another machine's loopback
    ],
)
def test_unusable_advertisement_is_ignored(advertised: ServiceInfo) -> None:
    assert parse_service(advertised) is None


@given(st.dictionaries(st.sampled_from(["key", "url", "name", "admission"]), st.binary(max_size=200)))
@example({"name": "a\x1b[2J\n\u2028\ue000".encode()})
def test_arbitrary_bytes_parse_to_text_without_controls_or_none(properties: dict[str, bytes]) -> None:
    swarm = parse_service(record("10.0.0.1", **({"key": KEY} | properties)))

    text = swarm.name + format_join_link(swarm.link) if swarm else ""
    assert not {unicodedata.category(character) for character in text} & {"Cc", "Cs", "Zl", "Zp"}


@pytest.mark.netns
def test_advertisement_leads_to_an_address_that_the_worker_can_use() -> None:
    with new_internet() as internet:
        root = internet.add_host("root")
        root.run("ip", "address", "add", "fd00::5/64", "dev", UPLINK, "nodad")
        root.run("ip", "address", "add", "172.17.0.1/16", "dev", "lo")  # like a container bridge
        with root.entered():
            service = service_of(Advertised(name="a", key_id=KEY, port=8765), KEY, ["172.17.0.1", root.ipv4, "fd00::5"])
        assert set(service.parsed_addresses()) == {root.ipv4, "fd00::5"}
        for has_ipv4, url in ((True, f"http://{root.ipv4}:8765"), (False, "http://[fd00::5]:8765")):
            with internet.add_host("worker", ipv4=has_ipv4, ipv6=True).entered():
                swarm = parse_service(service)
            assert swarm is not None
            assert swarm.link.url == url
