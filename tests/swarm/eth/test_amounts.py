"""Tests for parsing and formatting amounts."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.errors import ConfigurationError
from swarm.eth.amounts import format_eth, parse_wei, show_wei


@pytest.mark.parametrize(
    ("text", "wei"),
    [
        ("1eth", 10**18),
        ("0.001 ETH", 10**15),
        ("0.000000000000000001eth", 1),
        ("20gwei", 20 * 10**9),
        ("1.5gwei", 1_500_000_000),
        ("5000wei", 5_000),
        ("1.0wei", 1),
        ("0", 0),
        ("0.00", 0),
    ],
)
def test_amount_is_parsed_exactly(text: str, wei: int) -> None:
    assert parse_wei(text) == wei


@pytest.mark.parametrize("text", ["", "eth", "-1eth", "1e3eth", "0x10wei", "1,5eth", ".5eth", "1eth2", "١eth", "nan"])
def test_malformed_amount_is_rejected(text: str) -> None:
    with pytest.raises(ConfigurationError, match="is not a valid amount"):
        parse_wei(text)


@pytest.mark.parametrize("text", ["1", "0.5", "3dollars", "1ether"])
def test_missing_or_unknown_unit_is_rejected(text: str) -> None:
    with pytest.raises(ConfigurationError, match="unit") as exc_info:
        parse_wei(text)
    assert "eth" in (exc_info.value.hint or "")


@pytest.mark.parametrize("text", ["0.5wei", "0.0000000001gwei"])
def test_fractional_wei_is_rejected(text: str) -> None:
    with pytest.raises(ConfigurationError, match="fraction of a wei"):
        parse_wei(text)


@given(st.integers(0, 2**100))
def test_formatted_amount_round_trips(wei: int) -> None:
    assert parse_wei(show_wei(wei)) == wei


@pytest.mark.parametrize(("text", "example"), [("0.001", "0.001eth"), ("20", "20gwei")])
def test_amount_without_a_unit_is_suggested_with_one(text: str, example: str) -> None:
    with pytest.raises(ConfigurationError) as exc_info:
        parse_wei(text)
    assert (exc_info.value.hint or "").endswith(f"for example {example}")


@pytest.mark.parametrize(
    ("wei", "text"),
    [
        (0, "0 eth"),
        (1, "0.000000000000000001 eth"),
        (20 * 10**9, "0.00000002 eth"),
        (123_456 * 10**9, "0.000123 eth"),
        (23_160 * 10**12, "0.0232 eth"),
        (99_874_283_565_028_670_446, "99.8743 eth"),
        (10**18 - 1, "1 eth"),
        (10_000 * 10**18, "10,000 eth"),
    ],
)
def test_displayed_amount_is_rounded_ether(wei: int, text: str) -> None:
    assert format_eth(wei) == format_eth(str(wei)) == text
