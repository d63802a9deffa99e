"""Character encoding detection and decoding of pages.

The precedence is that of browsers: byte order mark, Content-Type header, declaration in the page, then a guess from the
bytes. Labels follow the WHATWG Encoding Standard, so "iso-8859-1" means windows-1252. Encodings are returned as Python
codec names.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator
from typing import Final

from swarm.system.text.decoding import guess_label

_BYTE_ORDER_MARKS: Final = (
    (b"\xef\xbb\xbf", "utf-8"),
    (b"\xff\xfe\x00\x00", "utf-32-le"),  # must precede the UTF-16 mark, which is its prefix
    (b"\xff\xfe", "utf-16-le"),
    (b"\xfe\xff", "utf-16-be"),
)
#: The start of ``<?xml``, ``<!doctype`` or ``<html`` in UTF-16 without a byte order mark.
_UTF16_PREFIXES: Final = (
    (re.compile(rb"<\x00[?!a-zA-Z]\x00"), "utf-16-le"),
    (re.compile(rb"\x00<\x00[?!a-zA-Z]"), "utf-16-be"),
)

_CHARSET_PARAMETER: Final = re.compile(r"""(?:^|[;\s])charset\s*=\s*(?:"([^"]*)|'([^']*)|([^\s;"']+))""", re.IGNORECASE)
_XML_DECLARATION: Final = re.compile(rb"""\s*<\?xml\s[^>]{0,200}?encoding\s*=\s*["']([^"'>]*)["']""")
#: Finds ``<meta>`` tags outside comments and raw-text elements. An unclosed construct consumes the rest of the page,
#: which keeps the search linear.
_META: Final = re.compile(
    rb"<!--(?:.*?-->|.*)|<(script|style|title|textarea|xmp|iframe|noframes)\b(?:.*?</\1|.*)"
    rb"""|<meta[\s/](?:((?:[^>=]++|=\s*+(?:"[^"]*+"|'[^']*+')?+)*+)>|.*)""",
    re.IGNORECASE | re.DOTALL,
)
_ATTRIBUTE: Final = re.compile(rb"""([^\s"'>/=]+)(?:\s*=\s*(?:"([^"]*)"|'([^']*)'|([^\s"'>]+)))?""")

#: No real label is longer. For each unknown name, Python attempts an import and caches the name.
_MAX_LABEL_CHARACTERS: Final = 40
#: The number of repeated Content-Type headers to examine. Each unknown label costs 0.4 ms.
_MAX_VALUES: Final = 8

#: A UTF-8 page may contain a few truncated characters. It needs this many continuation bytes per decoding error.
_MIN_BYTES_PER_ERROR: Final = 10
#: ISO-2022-JP is plain ASCII apart from these escape sequences.
_ISO_2022_ESCAPE: Final = re.compile(rb"\x1b[$(]")


def python_name(label: str) -> str | None:
    """Return the Python codec name for an encoding label, or None if it is unknown."""
    import webencodings

    encoding = webencodings.lookup(label.strip())
    if encoding is None and len(label) > _MAX_LABEL_CHARACTERS:
        return None
    if encoding is None or encoding.name == "replacement":  # unlike browsers, Python decodes ISO-2022-KR and HZ
        try:
            b"a".decode(label, _ERROR_HANDLER)  # rejects non-text codecs such as base64
            name = codecs.lookup(label).name
        except (LookupError, ValueError):
            return None
        encoding = webencodings.lookup(name)  # "latin-1" is not a WHATWG label, but its codec name is
        if encoding is None or encoding.name == "replacement":
            return name
    if encoding.name == "x-user-defined":
        return "cp1252"  # as the HTML Standard specifies
    return "gb18030" if encoding.name == "gbk" else str(encoding.codec_info.name)


def charset_of(content_type: str) -> str | None:
    """Return the Python codec name for the charset of a Content-Type header.

    Repeated headers may be joined by commas. The last valid charset wins.
    """
    for value in reversed(content_type.split(",")[-_MAX_VALUES:]):
        match = _CHARSET_PARAMETER.search(value)
        if match is not None:
            encoding = python_name(match[1] or match[2] or match[3] or "")
            if encoding is not None:
                return encoding
    return None


def decode(body: bytes, charset: str | None) -> str:
    """Decode a page or feed, replacing invalid bytes with U+FFFD.

    Args:
        body: The response body.
        charset: The charset of the Content-Type header, as a label or a codec name.
    """
    mark, name = _detect(body, charset)
    return _decode_leniently(body[len(mark) :], name)


def encoding_of(body: bytes, charset: str | None) -> str:
    """Return the name of the codec that ``decode`` uses for a page."""
    return _detect(body, charset)[1]


def _detect(body: bytes, charset: str | None) -> tuple[bytes, str]:
    """Return a page's byte order mark, which may be empty, and its encoding."""
    for mark, name in _BYTE_ORDER_MARKS:
        if body.startswith(mark):
            return mark, name
    header_encoding = None if charset is None else python_name(charset)
    return b"", header_encoding or _declared_encoding(body) or _guess_encoding(body)


def _declared_encoding(body: bytes) -> str | None:
    for prefix, encoding in _UTF16_PREFIXES:
        if prefix.match(body):
            return encoding
    for label in _declared_labels(body):
        name = python_name(label.decode("latin-1"))
        if name is not None:
            return "utf-8" if name.startswith("utf-16") else name  # a label read as ASCII cannot be in UTF-16
    return None


def _declared_labels(body: bytes) -> Iterator[bytes]:
    """Yield a page's encoding labels in order of precedence. Scanning all of a long page takes 15 ms."""
    for tag in _META.finditer(body) if b"charset" in body.lower() else ():
        if tag[2] is None:
            continue
        attributes: dict[bytes, bytes] = {}
        for name, *values in _ATTRIBUTE.findall(tag[2]):
            attributes.setdefault(name.lower(), b"".join(values))
        if b"charset" in attributes:
            yield attributes[b"charset"]
        elif attributes.get(b"http-equiv", b"").lower() == b"content-type":
            match = _CHARSET_PARAMETER.search(attributes.get(b"content", b"").decode("latin-1"))
            if match is not None:
                yield (match[1] or match[2] or match[3] or "").encode("latin-1")
    xml_declaration = _XML_DECLARATION.match(body)
    if xml_declaration is not None:
        yield xml_declaration[1]


def _guess_encoding(body: bytes) -> str:
    """Return UTF-8 if the bytes fit it, otherwise the detector's guess."""
    escape = _ISO_2022_ESCAPE.search(body)
    if escape is None:
        text = body.decode("utf-8", "replace")
        if text.count("\ufffd") * _MIN_BYTES_PER_ERROR <= len(body) - len(text):
            return "utf-8"
    return python_name(guess_label(body[escape.start() :] if escape else body)) or "cp1252"


def _decode_leniently(body: bytes, name: str) -> str:
    return body.decode(name, _ERROR_HANDLER)


def _handle_decode_error(exc: UnicodeError) -> tuple[str, int]:
    """Decode characters that the WHATWG Encoding Standard defines but Python's codecs lack."""
    if not isinstance(exc, UnicodeDecodeError):
        raise exc
    body, start = exc.object, exc.start
    if exc.encoding == "charmap" and body[start] < 0xA0:
        return chr(body[start]), start + 1
    if exc.encoding == "gb18030" and body[start] == 0x80:
        return "€", start + 1
    if exc.encoding == "euc_jp" and start + 1 < len(body) and body[start] > 0xA0 and body[start + 1] > 0xA0:
        # NEC and IBM extensions such as ① have the same row and cell in cp932.
        row, cell = body[start] - 0xA1, body[start + 1] - 0xA1
        lead = row // 2 + (0x81 if row < 62 else 0xC1)
        trail = cell + 0x9F if row % 2 else cell + 0x40 + (cell > 62)
        return bytes((lead, trail)).decode("cp932", "replace")[:1], start + 2
    return "\ufffd", exc.end


_ERROR_HANDLER: Final = "swarm.as_browsers"
codecs.register_error(_ERROR_HANDLER, _handle_decode_error)
