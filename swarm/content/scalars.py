"""The plain values. The drop-ins need them at start-up, without the encodings."""

from typing import Final

#: The types that both JSON and MessagePack have.
SCALAR_TYPES: Final = frozenset({type(None), bool, int, float, str})
#: The limit on the encoded arguments of a call, and on its encoded result.
MAX_VALUE_BYTES: Final = 100_000_000
