"""File names for pages. They are valid on Linux, macOS and Windows, and need no escaping in a link.

A site chooses them, so none is a name that coding agents load as instructions. Nor does any start with a dot, which
keeps pages out of the agents' own directories.
"""

from __future__ import annotations

import hashlib
import re
import unicodedata
from collections.abc import Iterator
from itertools import count
from typing import Final
from urllib.parse import unquote, urlsplit

from swarm.system.text.file_names import fold, is_instruction_name

EXTENSION: Final = ".md"

#: A name can have 255 bytes, and a whole path 1,024 on macOS.
_MAX_NAME_BYTES: Final = 120
_MAX_DIRECTORY_BYTES: Final = 400
_PAGE_EXTENSION: Final = re.compile(r"\.(?:[sx]?html?|php|aspx?|jsp|md)\Z", re.IGNORECASE)
_WINDOWS_DEVICE: Final = re.compile(r"(?:con|prn|aux|nul|(?:com|lpt)[0-9¹²³])(?=\.|\Z)", re.IGNORECASE)


def split_url(url: str, *, with_host: bool) -> tuple[list[str], str]:
    """Return the directories and the stem of a page's file."""
    parts = urlsplit(url)
    *segments, last = [parts.netloc * with_host, *parts.path.split("/"), *filter(None, parts.fragment.split("/"))]
    directories, size_bytes = [], 0
    for name in map(_clean, filter(None, segments)):
        if (size_bytes := size_bytes + len(name.encode()) + 1) <= _MAX_DIRECTORY_BYTES:
            directories.append(name + "_" * fold(name).endswith(EXTENSION))  # such a name is for a file
    stem = _clean((_PAGE_EXTENSION.sub("", last) or "index") + (parts.query and f"_{parts.query}"))
    if is_instruction_name(stem + EXTENSION):
        stem += "_"
    return directories, stem


def list_names(stem: str, url: str) -> Iterator[str]:
    """Yield the names that a page's file may have, in order of preference."""
    yield stem + EXTENSION
    stem += "-" + hashlib.sha256(url.encode()).hexdigest()[:8]
    yield stem + EXTENSION
    yield from (f"{stem}-{number}{EXTENSION}" for number in count(2))


def _clean(segment: str) -> str:
    text = unicodedata.normalize("NFC", unquote(segment))[:_MAX_NAME_BYTES]
    name = "".join(char if char in ".-" or unicodedata.category(char)[0] in "LMN" else "_" for char in text)
    name = name.encode()[:_MAX_NAME_BYTES].decode(errors="ignore").strip(".") or "_"
    return f"_{name}" if _WINDOWS_DEVICE.match(name) else name
