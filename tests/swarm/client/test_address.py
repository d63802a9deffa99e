"""Validation of root URLs and API keys."""

from __future__ import annotations

import pytest

from swarm.client.address import normalize_root_url, parse_api_key
from swarm.errors import ConfigurationError
from swarm.protocol.signing import peer_id_from_seed
from swarm.system.net.urls import is_same

KEY_ID = peer_id_from_seed(bytes(32))


@pytest.mark.parametrize(
    ("given", "address"),
    [
        ("https://Root.Example/", "https://root.example"),
        ("https://root.example:443", "https://root.example"),
        ("http://127.0.0.1:8765", "http://127.0.0.1:8765"),
        ("\thttp://[::1]:8765/\n", "http://[::1]:8765"),
        ("https://root.example/swarm/?x=1", "https://root.example/swarm"),
        (f"https://Root.Example:443/#{KEY_ID}\n", f"https://root.example#{KEY_ID}"),
    ],
)
def test_root_url_is_normalised(given: str, address: str) -> None:
    assert normalize_root_url(given) == address
    assert normalize_root_url(address) == address


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ("http://[::1", "Invalid IPv6 URL"),
        ("http://a..b", "not a valid host name"),
        ("http://.", "not a valid host name"),
        ("http://x:y", "port"),
        ("http://root.example\\x.evil.test/..", "a backslash"),
        ("http://127.0.0.1:1\\@127.0.0.1:2/..", "a backslash"),
        ("https://user@root.example", "user name or password"),
        ("http://root.exam\nple", "control character"),
        ("root.example", "is not a valid root URL"),
        ("https://root.example/join#inv.key", "a join link"),
        (f"https://root.example#{KEY_ID[:-3]}", "key ID .* is damaged"),
    ],
)
def test_invalid_or_ambiguous_url_is_rejected(given: str, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        normalize_root_url(given)


def test_key_id_implies_https_on_the_same_port() -> None:
    assert normalize_root_url(f"http://root.example:8765#{KEY_ID}") == f"https://root.example:8765#{KEY_ID}"
    assert normalize_root_url(f"http://root.example#{KEY_ID}") == f"https://root.example:80#{KEY_ID}"


def test_url_with_backslash_does_not_match_another() -> None:
    assert not is_same("http://root.example\\x.evil.test/..", "http://root.example")


@pytest.mark.parametrize("text", ["", "two lines\nof it", "with space", "ключ", "nul\0"])
def test_invalid_api_key_is_rejected(text: str) -> None:
    with pytest.raises(ConfigurationError, match="invalid API key"):
        parse_api_key(text)
    assert parse_api_key(" sok_abc\n") == "sok_abc"
