"""mDNS tests. zeroconf binds port 5353 on all addresses, so it only runs in a network namespace."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from harness.tied import tied
from swarm.peer.mdns import MAX_ADDRESSES, encode_txt, parse_txt, scope_of

PEER = "12D3KooWQYhTNQdmr3ArTeUHRYzFg94BKyTkoWBDWez9kSCVe2Xo"
ADDRESSES = tuple(f"/ip4/10.0.0.{n}/tcp/4001/p2p/{PEER}" for n in range(1, 4))
TAG = "/swarm/ours"
SCOPE = scope_of(TAG)
NETWORK = """
ip link set lo up
ip link add here type veth peer name there
ip address add 10.78.0.1/24 dev here
ip address add 9.78.0.1/24 dev here
ip link set here up
ip link set there up
exec "$@"
"""


@pytest.mark.kubo
@pytest.mark.netns
def test_discovery_in_network_namespace(request: pytest.FixtureRequest) -> None:
    inside = Path(__file__).with_name("in_a_namespace.py")
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", str(inside)]
    done = subprocess.run(
        tied(["unshare", "--net", "sh", "-ec", NETWORK, "sh", *command]),
        cwd=request.config.rootpath,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_txt_record_has_one_string_per_address() -> None:
    record = encode_txt(ADDRESSES, scope=SCOPE)

    assert record.count(b"dnsaddr=") == 3
    first = record[1 + record[0] :]
    assert first[: 1 + first[0]] == bytes([first[0]]) + f"dnsaddr={ADDRESSES[0]}".encode()
    assert parse_txt(record, scope=SCOPE) == ADDRESSES


def test_record_with_other_or_missing_scope_is_ignored() -> None:
    unscoped = b"".join(bytes([len(text)]) + text for text in (f"dnsaddr={addr}".encode() for addr in ADDRESSES))

    assert parse_txt(encode_txt(ADDRESSES, scope=scope_of("/swarm/theirs")), scope=SCOPE) == ()
    assert parse_txt(unscoped, scope=SCOPE) == ()


def test_record_does_not_reveal_tag() -> None:
    assert TAG.encode() not in encode_txt(ADDRESSES, scope=SCOPE)
    assert scope_of(TAG + "2") != SCOPE


def test_overlong_address_is_omitted() -> None:
    long = "/dns4/" + "a" * 250 + f"/tcp/1/p2p/{PEER}"

    assert parse_txt(encode_txt([long, *ADDRESSES], scope=SCOPE), scope=SCOPE) == ADDRESSES


def test_addresses_need_peer_id_and_are_limited() -> None:
    assert parse_txt(encode_txt(["/ip4/10.0.0.1/tcp/4001"], scope=SCOPE), scope=SCOPE) == ()
    strings = f"dnsaddr={ADDRESSES[0]}".encode()
    many = encode_txt([], scope=SCOPE) + (bytes([len(strings)]) + strings) * 1000
    assert len(parse_txt(many, scope=SCOPE)) == MAX_ADDRESSES


@given(st.binary(max_size=600))
def test_parse_txt_never_raises(record: bytes) -> None:
    scope_record = encode_txt([], scope=SCOPE)
    for hostile in (record, scope_record + record, scope_record + b"\x10dnsaddr=" + record):
        assert isinstance(parse_txt(hostile, scope=SCOPE), tuple)
