"""Validation and comparison of the names that people choose."""

from __future__ import annotations

import re
import unicodedata
from typing import Final

#: Persian, Indic scripts and emoji need a zero-width joiner or non-joiner. After ASCII, one would only disguise a name.
_JOINER: Final = re.compile(r"(?<=[^\x00-\x7f\u200c\u200d])[\u200c\u200d]")
#: The joiners and the variation selectors.
_INVISIBLE: Final = re.compile(r"[\u200c\u200d\ufe00-\ufe0f]")


def is_printable_name(name: str) -> bool:
    """Return whether a name has only printable characters and joiners. Direction controls are not printable."""
    return _JOINER.sub("", name).isprintable()


def normalize_name(name: str) -> str:
    """Compose a name's accents, which keyboards and systems encode differently."""
    return unicodedata.normalize("NFC", name)


def fold_name(name: str) -> str:
    """Return a key that ignores letter case, the encoding of accents, and invisible characters."""
    return normalize_name(unicodedata.normalize("NFD", _INVISIBLE.sub("", name)).casefold())
