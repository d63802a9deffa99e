"""Signing and verification of enrolments and settings, and join links."""

from __future__ import annotations

import subprocess
import sys

import msgspec
import pytest
from eth_account import Account
from eth_account.messages import encode_typed_data
from eth_utils.address import is_checksum_address, to_checksum_address
from hypothesis import given
from hypothesis import strategies as st

from swarm.errors import MalformedInput, UntrustedSettings
from swarm.eth.abi import checksummed
from swarm.protocol import signing
from swarm.wire import Enrolment, Settings, SwarmSettings, encode

SEED = bytes(range(32))
ETH_KEY = b"\x11" * 32
ADDRESS = Account.from_key(ETH_KEY).address
INSTANCE = "instance-one"
CHALLENGE = "challenge"
NETWORK = "network"


def digest_of(**changes: str) -> bytes:
    fields = {
        "challenge": CHALLENGE,
        "network_id": NETWORK,
        "root_peer": signing.peer_id_from_seed(SEED),
        "address": ADDRESS,
        "payout": ADDRESS,
        "instance": INSTANCE,
        **changes,
    }
    return signing.enrolment_digest(**fields)


def enrolment(**changes: object) -> Enrolment:
    signature, peer_signature = signing.sign_enrolment(ETH_KEY, SEED, digest_of())
    fields = {
        "challenge": CHALLENGE,
        "address": ADDRESS,
        "payout": ADDRESS,
        "instance": INSTANCE,
        "peer_id": signing.peer_id_from_seed(SEED),
        "signature": signature,
        "peer_signature": peer_signature,
        **changes,
    }
    return Enrolment(**fields)  # type: ignore[arg-type]


def enrolment_error(request: Enrolment) -> str | None:
    return signing.check_enrolment(request, network_id=NETWORK, root_peer=signing.peer_id_from_seed(SEED))


def settings() -> Settings:
    swarm = SwarmSettings(
        name="test", network_id=NETWORK, rendezvous_tag="tag", admission="open", roots=(), doors=("http://127.0.0.1",)
    )
    return Settings(peer=None, ethereum=None, swarm=swarm, challenge=CHALLENGE)


def test_peer_id_matches_libp2p() -> None:
    from libp2p.crypto.ed25519 import create_new_key_pair
    from libp2p.peer.id import ID

    pair = create_new_key_pair(SEED)

    assert signing.peer_id_from_seed(SEED) == str(ID.from_pubkey(pair.public_key))
    assert signing.public_key_of(signing.peer_id_from_seed(SEED)) == pair.public_key.to_bytes()


def test_enrolment_digest_matches_eth_account() -> None:
    typed = {
        "types": {
            "EIP712Domain": [{"name": "name", "type": "string"}, {"name": "version", "type": "string"}],
            "Enrolment": [
                {"name": "challenge", "type": "string"},
                {"name": "network", "type": "string"},
                {"name": "rootPeer", "type": "string"},
                {"name": "worker", "type": "address"},
                {"name": "payout", "type": "address"},
                {"name": "instance", "type": "string"},
            ],
        },
        "primaryType": "Enrolment",
        "domain": {"name": "task-swarm", "version": "1"},
        "message": {
            "challenge": CHALLENGE,
            "network": NETWORK,
            "rootPeer": signing.peer_id_from_seed(SEED),
            "worker": ADDRESS,
            "payout": ADDRESS,
            "instance": INSTANCE,
        },
    }
    by_wallet = Account.sign_message(encode_typed_data(full_message=typed), ETH_KEY)

    assert signing.recover(digest_of(), "0x" + bytes(by_wallet.signature).hex()) == ADDRESS


def test_valid_enrolment_is_accepted() -> None:
    assert enrolment_error(enrolment()) is None


@pytest.mark.parametrize(
    "changes",
    [
        {"challenge": "another"},
        {"instance": "another-one"},
        {"payout": Account.from_key(b"\x22" * 32).address},
        {"address": Account.from_key(b"\x22" * 32).address},
        {"address": ADDRESS.lower()},
        {"peer_id": signing.peer_id_from_seed(b"\x05" * 32)},
        {"peer_signature": b"\0" * 64},
        {"peer_signature": b""},
        {"signature": "0x" + "00" * 65},
        {"signature": "0x" + "ff" * 65},
    ],
)
def test_an_enrolment_changed_after_signing_is_refused(changes: dict[str, object]) -> None:
    assert enrolment_error(enrolment(**changes)) is not None


@given(st.text(alphabet="0123456789abcdef", min_size=130, max_size=130))
def test_recovery_handles_arbitrary_signatures(text: str) -> None:
    result = signing.recover(digest_of(), "0x" + text)
    assert result is None or signing.is_address(result)


def test_signed_settings_round_trip() -> None:
    body = encode(signing.sign_settings(SEED, encode(settings())))

    result, key = signing.verify_settings(body, key_id=signing.peer_id_from_seed(SEED))

    assert result == settings()
    assert key == signing.peer_id_from_seed(SEED)


def test_settings_signed_by_unexpected_key_are_rejected() -> None:
    body = encode(signing.sign_settings(SEED, encode(settings())))

    with pytest.raises(UntrustedSettings):
        signing.verify_settings(body, key_id=signing.peer_id_from_seed(b"\x05" * 32))


def test_settings_changed_after_signing_are_refused_even_on_first_use() -> None:
    signed = signing.sign_settings(SEED, encode(settings()))
    changed = msgspec.structs.replace(signed, data=msgspec.Raw(bytes(signed.data).replace(b'"open"', b'"nope"')))

    with pytest.raises(UntrustedSettings):
        signing.verify_settings(encode(changed), key_id=None)


@given(st.binary(max_size=200))
def test_arbitrary_bytes_are_never_settings(body: bytes) -> None:
    with pytest.raises((MalformedInput, UntrustedSettings)):
        signing.verify_settings(body, key_id=None)


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("https://root.example/join", "https://root.example"),
        ("https://root.example/", "https://root.example"),
        ("http://127.0.0.1:8765/join#", "http://127.0.0.1:8765"),
        ("https://root.example/swarm/join", "https://root.example/swarm"),
    ],
)
def test_a_link_without_a_fragment_trusts_on_first_use(text: str, url: str) -> None:
    assert signing.parse_join_link(text) == signing.JoinLink(url=url)


def test_join_link_round_trips() -> None:
    link = signing.JoinLink(url="https://root.example", invite="abc-_9", key_id=signing.peer_id_from_seed(SEED))

    assert signing.parse_join_link(signing.format_join_link(link)) == link
    assert "abc-_9" not in repr(link)


@pytest.mark.parametrize(
    "text",
    ["", "root.example", "ftp://root.example/join", "https://u:p@root.example/join", "https://root.example/join#a b.c",
     "https://root.example/join#abc.12D3KooWshort", "https://root.example:99999/join", "https://[::1/join"],
)  # fmt: skip
def test_invalid_join_link_is_rejected(text: str) -> None:
    with pytest.raises(MalformedInput, match=r"\w+ \w+"):
        signing.parse_join_link(text)


@given(address=st.binary(min_size=20, max_size=20), index=st.integers(0, 41), digit=st.sampled_from("0aAfFgxX \n"))
def test_address_checksum_matches_eth_utils(address: bytes, index: int, digit: str) -> None:
    text = checksummed(address)
    other = text[:index] + digit + text[index + 1 :]

    assert text == to_checksum_address(address)
    for candidate in (text, other, text[2:], text.lower(), text + digit):
        assert signing.is_address(candidate) == is_checksum_address(candidate)


@pytest.mark.slow
def test_signing_does_not_import_ethereum_libraries() -> None:
    """They would add 11 MB to every root and worker."""
    program = (
        "import sys; from swarm.protocol import signing\n"
        "assert signing.is_address(signing.address_of(bytes(31) + b'1'))\n"
        "sys.exit(str({'eth_utils', 'eth_account', 'pydantic'} & set(sys.modules)))"
    )
    result = subprocess.run([sys.executable, "-c", program], check=False, capture_output=True, text=True)

    assert result.stderr.strip() == "set()"
