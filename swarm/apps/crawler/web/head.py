"""A browser-compatible parser for response heads.

Invalid header lines are dropped. Conflicting lengths are rejected, because they enable response smuggling.
The behaviour follows the web platform tests ``fetch/content-length`` and ``fetch/h1-parsing``.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

import attrs

#: Some servers end lines with a bare LF.
END_OF_HEAD: Final = re.compile(rb"\n\r?\n")
#: A fast path for well-formed heads, ten times as fast as parsing them.
_WELL_FORMED: Final = re.compile(
    rb"HTTP/1\.[01] [0-9]{3} [^\r\n\0\x0b\x0c]*\r\n(?:[-!#$%&'*+.^_`|~0-9A-Za-z]+:[^\r\n\0\x0b\x0c]*\r\n)*\r\n"
)
_FRAMING: Final = re.compile(rb"\n(?:content-length|transfer-encoding):[ \t]*([^\r\n]*)", re.IGNORECASE)
#: Possessive quantifiers (``++``) prevent backtracking on long runs of spaces.
_STATUS_LINE: Final = re.compile(rb"HTTP/([0-9](?:\.[0-9])?)[ \t]++([0-9]{3})(?:[ \t]++([^\r\n\0]*))?", re.IGNORECASE)
_FIELD: Final = re.compile(rb"([-!#$%&'*+.^_`|~0-9A-Za-z]+)[ \t]*:([^\0\r\n]*)")
_NOT_IN_VALUES: Final = re.compile(rb"[\x0b\x0c]")
_LENGTH: Final = b"content-length"
_TRANSFER: Final = b"transfer-encoding"
_REPAIRED_STATUS_LINE: Final = re.compile(r"HTTP/(1\.[01]) ([1-9][0-9]{2}) ([^\r\n\0]*)")
_VALID_LENGTH: Final = re.compile(r"[0-9]{1,20}")
_DECLARED_END: Final = re.compile(
    r"^(?:content-length:|transfer-encoding:|content-encoding: *gzip)", re.IGNORECASE | re.MULTILINE
)


class ProtocolError(Exception):
    """The server sent invalid HTTP."""


@attrs.frozen(kw_only=True)
class Head:
    """A status line and headers, decoded as Latin-1.

    Args:
        fields: The headers in their original order and case.
        headers: The headers by lowercase name. Repeated headers are joined by commas.
    """

    version: str
    status: int
    phrase: str
    fields: list[tuple[str, str]]
    headers: dict[str, str]
    content_length: int | None
    is_chunked: bool

    @property
    def is_persistent(self) -> bool:
        """True if the connection may carry another request (RFC 9112 §6.1 and §9.3)."""
        is_ambiguous = self.is_chunked and self.content_length is not None
        return self.version == "1.1" and not is_ambiguous and "close" not in self.headers.get("connection", "").lower()

    def get_all(self, name: str) -> list[str]:
        """Return every value of a header, given its lowercase name."""
        return [value for key, value in self.fields if key.lower() == name] if name in self.headers else []


def parse_head(data: bytes) -> Head:
    """Parse a response head, given with its final blank line.

    Raises:
        ProtocolError: The data is not HTTP, or the length of the body is ambiguous.
    """
    first, *lines = repair_head(data).decode("latin-1").split("\r\n")
    status = _REPAIRED_STATUS_LINE.fullmatch(first)
    if status is None:
        raise ProtocolError(f"invalid status line: {first[:40]!r}")
    fields = [(name, value.strip(" \t")) for name, _, value in (line.partition(":") for line in lines if line)]
    headers: dict[str, str] = {}
    for name, value in fields:
        key = name.lower()
        headers[key] = f"{headers[key]}, {value}" if key in headers else value
    length, coding = headers.get("content-length"), headers.get("transfer-encoding")
    if length is not None and not _VALID_LENGTH.fullmatch(length):
        raise ProtocolError(f"conflicting or invalid Content-Length: {length[:40]!r}")
    if coding is not None and coding != "chunked":
        raise ProtocolError(f"unsupported Transfer-Encoding: {coding[:40]!r}")
    return Head(
        version=status[1],
        status=int(status[2]),
        phrase=status[3],
        fields=fields,
        headers=headers,
        content_length=None if length is None else int(length),
        is_chunked=coding is not None,
    )


def repair_head(head: bytes) -> bytes:
    """Repair a response head, given with its final blank line. Data that is not HTTP is returned unchanged."""
    if _is_well_formed(head):
        return head
    first, *lines = _unfold_lines(head)
    status = _STATUS_LINE.fullmatch(first)
    if status is None:
        return head
    version, code, phrase = status.groups()
    fields = [(match[1], _NOT_IN_VALUES.sub(b" ", match[2]).strip()) for match in map(_FIELD.fullmatch, lines) if match]
    repaired = [b"HTTP/1.%s %s %s" % (b"0" if version == b"1.0" else b"1", code, phrase or b"")]
    repaired += [b"%s: %s" % field for field in _normalize_framing(fields)]
    return b"\r\n".join([*repaired, b"", b""])


def _is_well_formed(head: bytes) -> bool:
    framing = _FRAMING.findall(head)
    is_unambiguous = len(framing) < 2 and all(value.isdigit() or value == b"chunked" for value in framing)
    return is_unambiguous and _WELL_FORMED.fullmatch(head) is not None


def _unfold_lines(head: bytes) -> list[bytes]:
    """Split a head into lines, joining folded continuation lines."""
    lines: list[bytes] = []
    for line in head.strip(b"\r\n").split(b"\n"):
        text = line.removesuffix(b"\r")
        if text[:1] in (b" ", b"\t") and lines:
            lines[-1] += b" " + text.strip(b" \t")
        else:
            lines.append(text)
    return lines


def _normalize_framing(fields: list[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the headers, with duplicate Content-Length and Transfer-Encoding values merged."""
    lengths, codings = _header_values(fields, _LENGTH), _header_values(fields, _TRANSFER) - {b"", b"identity"}
    yield from (field for field in fields if field[0].lower() not in (_LENGTH, _TRANSFER))
    if codings:
        yield _TRANSFER, b", ".join(codings)
    if len(lengths) > 1 or all(length.isdigit() for length in lengths):
        yield from ((_LENGTH, length) for length in lengths)  # parse_head rejects conflicting values


def _header_values(fields: list[tuple[bytes, bytes]], name: bytes) -> set[bytes]:
    return {part.strip().lower() for key, value in fields if key.lower() == name for part in value.split(b",")}


def declares_end(head: str) -> bool:
    """Return whether a response head has a header by which the downloader notices a body that is cut off."""
    return _DECLARED_END.search(head) is not None
