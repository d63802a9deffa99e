"""Short forms of job IDs and addresses."""

from typing import Final

__all__: list[str] = []

SHORT_ID_CHARS: Final = 8


def shorten_id(id_: str) -> str:
    """Return the end of an ID, which is random. Its start is a timestamp."""
    return id_[-SHORT_ID_CHARS:]


def shorten_address(address: str) -> str:
    """Return an Ethereum address as wallets show it, such as ``0xEA4D…94d0``."""
    return f"{address[:6]}…{address[-4:]}"
