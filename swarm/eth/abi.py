"""Minimal Solidity ABI encoding. Each value is a 32-byte word, so ``abi.encode`` is concatenation.

Use it to compute the same hashes as contracts and wallets. Ethereum libraries are imported lazily, and ``eth_utils`` is
avoided because importing it costs 11 MB and 0.3 s.
"""

from __future__ import annotations

import functools
import re
from typing import Final

from swarm.errors import MalformedInput
from swarm.model import Address

WORD_BYTES: Final = 32
_ADDRESS: Final = re.compile(r"0x[0-9A-Fa-f]{40}")


def keccak(data: bytes) -> bytes:
    """Return the 32-byte Keccak-256 digest."""
    from eth_hash.auto import keccak as digest

    return digest(data)


def word(value: bytes) -> bytes:
    """Encode a ``bytes32``. Raise ``MalformedInput`` if the length is wrong."""
    if len(value) != WORD_BYTES:
        raise MalformedInput(f"expected {WORD_BYTES} bytes, not {len(value)}")
    return value


def uint_word(value: int, *, bits: int) -> bytes:
    """Encode an unsigned integer. Raise ``MalformedInput`` if it is out of range."""
    if not 0 <= value < 1 << bits:
        raise MalformedInput(f"{value} is not an unsigned {bits}-bit integer")
    return value.to_bytes(WORD_BYTES)


@functools.lru_cache(maxsize=4096)
def checksummed(address: bytes) -> str:
    """Format a 20-byte address with its EIP-55 checksum.

    A letter is upper case if the corresponding nibble in the hash of the lower-case address is 8 or more.
    """
    digits = address.hex()
    return "0x" + "".join(
        digit.upper() if int(nibble, 16) >= 8 else digit
        for digit, nibble in zip(digits, keccak(digits.encode()).hex(), strict=False)
    )


def is_address(text: str) -> bool:
    """Return True if ``text`` is an Ethereum address with a valid EIP-55 checksum."""
    return _ADDRESS.fullmatch(text) is not None and text == checksummed(bytes.fromhex(text[2:]))


@functools.lru_cache(maxsize=4096)  # a swarm has few addresses, and the checksum costs more than a signature
def address_word(address: Address) -> bytes:
    """Encode an ``address``. Raise ``MalformedInput`` unless it has a valid EIP-55 checksum."""
    if not is_address(address):
        raise MalformedInput(f"{address!r} is not an Ethereum address with a valid EIP-55 checksum")
    return bytes.fromhex(address[2:]).rjust(WORD_BYTES, b"\0")


@functools.lru_cache(maxsize=16)
def hash_domain(name: bytes, contract: tuple[int, Address] | None = None) -> bytes:
    """Return the separator of version 1 of an EIP-712 domain. ``contract`` is a chain ID and an address."""
    values = keccak(name) + keccak(b"1")
    if contract is None:
        return keccak(keccak(b"EIP712Domain(string name,string version)") + values)
    chain_id, address = contract
    values += uint_word(chain_id, bits=256) + address_word(address)
    return keccak(
        keccak(b"EIP712Domain(string name,string version,uint256 chainId,address verifyingContract)") + values
    )
