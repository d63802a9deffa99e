"""What a page's bytes say: which encoding they are in, and the text.

The order is the browsers': a byte order mark, the answer's Content-Type, what the page declares, then a guess from the
bytes. Labels mean what the WHATWG Encoding Standard says, so that "iso-8859-1" is windows-1252. An encoding goes by its
name in Python, so that ``body.decode(name)`` works.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator
from typing import Final

__all__ = ["charset_of", "decode", "encoding_of", "python_name"]

_BYTE_ORDER_MARKS: Final = (
    (b"\xef\xbb\xbf", "utf-8"),
    (b"\xff\xfe\x00\x00", "utf-32-le"),  # before the mark of UTF-16 that it begins with
    (b"\xff\xfe", "utf-16-le"),
    (b"\xfe\xff", "utf-16-be"),
)
#: How ``<?xml``, ``<!doctype`` and ``<html`` begin where two bytes are a character and no mark says so.
_WIDE_BEGINNINGS: Final = (
    (re.compile(rb"<\x00[?!a-zA-Z]\x00"), "utf-16-le"),
    (re.compile(rb"\x00<\x00[?!a-zA-Z]"), "utf-16-be"),
)

_PARAMETER: Final = re.compile(r"""(?:^|[;\s])charset\s*=\s*(?:"([^"]*)|'([^']*)|([^\s;"']+))""", re.IGNORECASE)
_XML_DECLARATION: Final = re.compile(rb"""\s*<\?xml\s[^>]{0,200}?encoding\s*=\s*["']([^"'>]*)["']""")
#: A declaration counts wherever the parser meets it: not in comments, nor in what is text to it. What isn't closed goes
#: on to the end, so that no part of a page is read twice.
_META: Final = re.compile(
    rb"<!--(?:.*?-->|.*)|<(script|style|title|textarea|xmp|iframe|noframes)\b(?:.*?</\1|.*)"
    rb"""|<meta[\s/](?:((?:[^>=]++|=\s*+(?:"[^"]*+"|'[^']*+')?+)*+)>|.*)""",
    re.IGNORECASE | re.DOTALL,
)
_ATTRIBUTE: Final = re.compile(rb"""([^\s"'>/=]+)(?:\s*=\s*(?:"([^"]*)"|'([^']*)'|([^\s"'>]+)))?""")

#: No encoding has a longer name. Python looks for a module of each name that it doesn't know, and remembers the name.
_MAX_LABEL_CHARACTERS: Final = 40
#: Of a Content-Type that was sent several times; each unknown name costs 0.4 ms.
_MAX_VALUES: Final = 8

#: A page in UTF-8 may have a character that was cut in two; with more of them it is in something else.
_GOOD_FOR_A_BROKEN_ONE: Final = 10
#: Guessing takes 1 ms for each kB; the text of a few paragraphs tells what a whole page would.
_GUESSED_BYTES: Final = 2_048
#: Text from its first character beyond ASCII to the next tag; no encoding uses the bytes of < and > for anything else.
_FOREIGN_TEXT: Final = re.compile(rb"[\x80-\xff][^<>]*")
#: ISO-2022-JP is all ASCII but for what switches to Japanese and back.
_ESCAPED: Final = re.compile(rb"\x1b[$(]")
#: How much of the ASCII before it belongs to the same word.
_WORD_BYTES: Final = 16


def python_name(label: str) -> str | None:
    """Python's name of the encoding that a label means; None where there is no such encoding."""
    import webencodings

    encoding = webencodings.lookup(label.strip())
    if encoding is None and len(label) > _MAX_LABEL_CHARACTERS:
        return None
    if encoding is None or encoding.name == "replacement":  # browsers don't read ISO-2022-KR and HZ, Python does
        try:
            b"a".decode(label, _AS_BROWSERS)  # tells encodings of text from the likes of base64
            name = codecs.lookup(label).name
        except (LookupError, ValueError):
            return None
        encoding = webencodings.lookup(name)  # such as latin-1, whose name in Python is a label
        if encoding is None or encoding.name == "replacement":
            return name
    if encoding.name == "x-user-defined":
        return "cp1252"  # what the HTML Standard takes it for
    return "gb18030" if encoding.name == "gbk" else str(encoding.codec_info.name)


def charset_of(content_type: str) -> str | None:
    """The encoding that a Content-Type names, by its name in Python.

    Args:
        content_type: the header's value; repeated headers joined by commas, the last one that names an encoding counts.
    """
    for value in reversed(content_type.split(",")[-_MAX_VALUES:]):
        named = _PARAMETER.search(value)
        if named is not None:
            found = python_name(named[1] or named[2] or named[3] or "")
            if found is not None:
                return found
    return None


def decode(body: bytes, charset: str | None) -> str:
    """The text of a page or feed; what can't be read comes out as U+FFFD.

    Args:
        body: as it came.
        charset: a label, or Python's name, of what the answer's Content-Type said.
    """
    mark, name = _encoding(body, charset)
    return _read(body[len(mark) :], name)


def encoding_of(body: bytes, charset: str | None) -> str:
    """The encoding that ``decode`` reads a page in, by its name in Python."""
    return _encoding(body, charset)[1]


def _encoding(body: bytes, charset: str | None) -> tuple[bytes, str]:
    """The mark that a page begins with, and its encoding."""
    for mark, name in _BYTE_ORDER_MARKS:
        if body.startswith(mark):
            return mark, name
    named = None if charset is None else python_name(charset)
    return b"", named or _declared(body) or _guessed(body)


def _declared(body: bytes) -> str | None:
    """What a page says of itself."""
    for beginning, wide in _WIDE_BEGINNINGS:
        if beginning.match(body):
            return wide
    for label in _declared_labels(body):
        name = python_name(label.decode("latin-1"))
        if name is not None:
            return "utf-8" if name.startswith("utf-16") else name  # it couldn't have been read, had it been true
    return None


def _declared_labels(body: bytes) -> Iterator[bytes]:
    """What a page names, the likeliest first; looking for more takes 15 ms in a page that is long."""
    for tag in _META.finditer(body) if b"charset" in body.lower() else ():
        if tag[2] is None:
            continue
        attributes: dict[bytes, bytes] = {}
        for name, *values in _ATTRIBUTE.findall(tag[2]):
            attributes.setdefault(name.lower(), b"".join(values))
        if b"charset" in attributes:
            yield attributes[b"charset"]
        elif attributes.get(b"http-equiv", b"").lower() == b"content-type":
            named = _PARAMETER.search(attributes.get(b"content", b"").decode("latin-1"))
            if named is not None:
                yield (named[1] or named[2] or named[3] or "").encode("latin-1")
    in_prolog = _XML_DECLARATION.match(body)
    if in_prolog is not None:
        yield in_prolog[1]


def _guessed(body: bytes) -> str:
    """What the bytes look like: UTF-8, or what Firefox would take them for."""
    escaped = _ESCAPED.search(body)
    if escaped is None:
        text = body.decode("utf-8", "replace")
        if text.count("\ufffd") * _GOOD_FOR_A_BROKEN_ONE <= len(body) - len(text):
            return "utf-8"
        sample = b" ".join(body[max(0, found.start() - _WORD_BYTES) : found.end()] for found in _first(body))
    else:
        sample = body[escaped.start() :]
    from chardetng_py import EncodingDetector

    detector = EncodingDetector()
    detector.feed(sample[:_GUESSED_BYTES], last=False)
    return python_name(detector.guess(tld=None, allow_utf8=False)) or "cp1252"


def _first(body: bytes) -> Iterator[re.Match[bytes]]:
    size_bytes = 0
    for found in _FOREIGN_TEXT.finditer(body):
        yield found
        size_bytes += len(found[0])
        if size_bytes > _GUESSED_BYTES:
            return


def _read(body: bytes, name: str) -> str:
    return body.decode(name, _AS_BROWSERS)


def _as_browsers(fault: UnicodeError) -> tuple[str, int]:
    """Read what the WHATWG Encoding Standard has in an encoding, and Python's codec of that name hasn't."""
    if not isinstance(fault, UnicodeDecodeError):
        raise fault
    body, start = fault.object, fault.start
    if fault.encoding == "charmap" and body[start] < 0xA0:
        return chr(body[start]), start + 1
    if fault.encoding == "gb18030" and body[start] == 0x80:
        return "€", start + 1
    if fault.encoding == "euc_jp" and start + 1 < len(body) and body[start] > 0xA0 and body[start + 1] > 0xA0:
        # characters that NEC and IBM added, such as ①: Windows has them at the same place of its own encoding
        row, cell = body[start] - 0xA1, body[start + 1] - 0xA1
        lead = row // 2 + (0x81 if row < 62 else 0xC1)
        trail = cell + 0x9F if row % 2 else cell + 0x40 + (cell > 62)
        return bytes((lead, trail)).decode("cp932", "replace")[:1], start + 2
    return "\ufffd", fault.end


_AS_BROWSERS: Final = "swarm.as_browsers"
codecs.register_error(_AS_BROWSERS, _as_browsers)
