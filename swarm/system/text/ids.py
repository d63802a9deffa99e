"""Short forms of IDs and addresses."""

import re
from typing import Final

SHORT_ID_CHARS: Final = 8
_DIGEST_CHARS: Final = 12
FULL_ID: Final = re.compile("[0-9a-f-]{36}")
PART_OF_ID: Final = re.compile(f"[0-9a-f-]{{{SHORT_ID_CHARS},}}")


def shorten_id(id_: str) -> str:
    """Return the end of an ID, which is random. Its start is a timestamp."""
    return id_[-SHORT_ID_CHARS:]


def shorten_version(version: str) -> str:
    """Return the start of a function's version if it is a digest. A version that its author chose is kept."""
    return version[:SHORT_ID_CHARS] if PART_OF_ID.fullmatch(version) and len(version) >= _DIGEST_CHARS else version


def shorten_address(address: str) -> str:
    """Return an Ethereum address as wallets show it, such as ``0xEA4D…94d0``."""
    return f"{address[:6]}…{address[-4:]}"
