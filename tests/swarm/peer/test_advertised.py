"""What others say on the local network of swarms to join is read with care."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from zeroconf import ServiceInfo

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
def test_a_door_that_is_advertised_is_heard_as_a_link_with_its_key(url: str | None, ip: str, link: str) -> None:
    heard = parse_service(service_of(Advertised(name="pages", key_id=KEY, port=8765, url=url), KEY, [ip]))

    assert heard is not None
    assert (heard.name, format_join_link(heard.link), heard.by_invite) == ("pages", link, False)


def test_the_longest_name_that_a_swarm_may_have_can_be_advertised() -> None:
    heard = parse_service(service_of(Advertised(name="\N{SPIDER WEB}" * 64, key_id=KEY, port=8765), KEY, ["10.0.0.1"]))

    assert heard is not None
    assert heard.name.startswith("\N{SPIDER WEB}" * 62)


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
def test_what_leads_to_no_door_isnt_listed(advertised: ServiceInfo) -> None:
    assert parse_service(advertised) is None


@given(st.dictionaries(st.sampled_from(["key", "url", "name", "admission"]), st.binary(max_size=200)))
def test_any_bytes_are_a_door_or_none_and_harm_no_terminal(properties: dict[str, bytes]) -> None:
    heard = parse_service(record("10.0.0.1", **({"key": KEY} | properties)))

    assert heard is None or (heard.name + format_join_link(heard.link)).isprintable()
