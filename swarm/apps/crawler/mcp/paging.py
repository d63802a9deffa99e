"""The division of a long text into responses of a bounded size."""

from __future__ import annotations

import codecs
import os
import tempfile
import weakref
import zlib
from collections.abc import Iterable
from typing import Final, NamedTuple

import orjson

from swarm.errors import MalformedInput

#: About 5,000 tokens. Clients commonly truncate or reject a response of more than 10,000 to 25,000.
MAX_PART_BYTES: Final = 20_000
#: JSON takes up to six bytes for a control character.
_MAX_ESCAPED_BYTES: Final = 25_000
#: The text's checksum, and an offset in bytes.
CURSOR_PATTERN: Final = "^[0-9a-f]{8}-[0-9]{1,15}$"


class Part(NamedTuple):
    """Whole lines of a text or, if ``is_fragment``, a piece of one line."""

    text: str
    is_fragment: bool
    next_cursor: str | None


class PagedText:
    """UTF-8 text in a temporary file. A cursor is valid for any equal text, so it survives a restart."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._file = tempfile.TemporaryFile()  # noqa: SIM115 -- closed when the text is discarded
        weakref.finalize(self, self._file.close)
        checksum = 0
        for chunk in chunks:
            self._file.write(chunk)
            checksum = zlib.crc32(chunk, checksum)
        self._file.flush()
        self._size, self._checksum = self._file.tell(), f"{checksum:08x}"

    def read(self, cursor: str | None) -> Part:
        """Return the part at a cursor, or the first one. Raise ``MalformedInput`` for the cursor of another text."""
        checksum, _, offset = (cursor or f"{self._checksum}-0").partition("-")
        start = int(offset)
        if checksum != self._checksum or start > self._size:
            raise MalformedInput("the cursor is invalid, or the content has changed", hint="start again without it")
        data = os.pread(self._file.fileno(), MAX_PART_BYTES, start)
        while len(orjson.dumps(data.decode(errors="ignore"))) > _MAX_ESCAPED_BYTES:
            data = data[: len(data) * 3 // 4]
        is_mid_line = start > 0 and os.pread(self._file.fileno(), 1, start - 1) != b"\n"
        line_end = (data.find if is_mid_line else data.rfind)(b"\n") + 1
        text, size = codecs.utf_8_decode(data[:line_end] or data, "replace", False)  # keeps characters whole
        end = start + size
        is_fragment = is_mid_line or bool(data and not line_end)
        return Part(text, is_fragment, f"{checksum}-{end}" if end < self._size else None)
