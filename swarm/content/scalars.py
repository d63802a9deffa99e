"""The plain values. The drop-ins need them at start-up, without the encodings."""

from typing import Final

__all__: list[str] = []

#: The types that both JSON and MessagePack have.
SCALAR_TYPES: Final = frozenset({type(None), bool, int, float, str})
