"""Short forms of IDs and addresses."""

import re
from typing import Final

__all__: list[str] = []

SHORT_ID_CHARS: Final = 8
FULL_ID: Final = re.compile("[0-9a-f-]{36}")
PART_OF_ID: Final = re.compile(f"[0-9a-f-]{{{SHORT_ID_CHARS},}}")


def shorten_id(id_: str) -> str:
    """Return the end of an ID, which is random. Its start is a timestamp."""
    return id_[-SHORT_ID_CHARS:]


def shorten_address(address: str) -> str:
    """Return an Ethereum address as wallets show it, such as ``0xEA4D…94d0``."""
    return f"{address[:6]}…{address[-4:]}"
