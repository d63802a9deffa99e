"""Files of text as people save them: which encoding they are in, and what they are where they aren't text.

A byte-order mark is believed, UTF-16 is also known by its zero bytes, and what is UTF-8 throughout is UTF-8. Anything
else is a guess, Firefox's, and says so. This module knows nothing of what the text is about.
"""

from __future__ import annotations

import codecs
import io
import re
import shutil
import tempfile
import zipfile
from typing import BinaryIO, Final, TextIO

import attrs
import webencodings

from swarm.errors import ConfigurationError, MalformedInput

__all__ = ["UNREADABLE", "Text", "open_text"]

HEAD_BYTES: Final = 64 * 1024
BLOCK_BYTES: Final = 1024 * 1024
#: Text in UTF-16 has a zero in most characters, on one side of each pair; a stray zero is none.
UTF16_ZEROS: Final = 0.4
UNREADABLE: Final = "\N{REPLACEMENT CHARACTER}"

MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # which begins as UTF-16's does
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)

_AS_CSV: Final = "open it in a spreadsheet and save it as CSV (UTF-8)"
_AS_TEXT: Final = "save it as plain text, or copy what is wanted of it into a text file"
_UNPACK: Final = "unpack it first"
#: What files begin with, what they are, and what to do with them.
MAGIC: Final = (
    (b"%PDF-", "a PDF", _AS_TEXT),
    (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "a document of an older Excel or Word", _AS_CSV),
    (b"\x89PNG", "a picture (PNG)", _AS_TEXT),
    (b"\xff\xd8\xff", "a picture (JPEG)", _AS_TEXT),
    (b"GIF8", "a picture (GIF)", _AS_TEXT),
    (b"\x1f\x8b", "compressed (gzip)", _UNPACK),
    (b"BZh", "compressed (bzip2)", _UNPACK),
    (b"\xfd7zXZ", "compressed (xz)", _UNPACK),
    (b"\x28\xb5\x2f\xfd", "compressed (zstd)", _UNPACK),
    (b"SQLite format 3\x00", "an SQLite database", "export the table as CSV"),
    (b"PAR1", "a Parquet file", "export the table as CSV"),
)
#: Names of members, by which a zip archive is told from the documents that are one inside.
ARCHIVES: Final = (
    (b"xl/", "a binary or damaged Excel workbook", _AS_CSV),
    (b"application/vnd.oasis.opendocument.spreadsheet", "an OpenDocument spreadsheet", _AS_CSV),
    (b"Index/", "a Numbers spreadsheet", _AS_CSV),
    (b"word/", "a Word document", _AS_TEXT),
    (b"application/vnd.oasis.opendocument.text", "an OpenDocument text", _AS_TEXT),
)
#: What may stand before the root element; each comment as a whole (``(?>``), since none is worth a second reading.
_PROLOG: Final = r"(?:<\?xml[^>]*>\s*)?(?><!--.*?-->\s*)*+"
#: Texts that are meant for programs, by how they begin.
MARKUP: Final = (
    (re.compile(r"\{\\rtf"), "a rich-text document", _AS_TEXT),
    (re.compile(r"<\?xml.*<Workbook", re.DOTALL | re.IGNORECASE), "an Excel workbook (XML)", _AS_CSV),
    (
        re.compile(rf"{_PROLOG}<(?:urlset|sitemapindex)\b", re.DOTALL | re.IGNORECASE),
        "a sitemap",
        "take the addresses out of its <loc> elements, one a line",
    ),
    (
        re.compile(rf"{_PROLOG}<(?:!doctype|html|head|body|table)\b", re.DOTALL | re.IGNORECASE),
        "a web page (HTML)",
        "copy the addresses into a text file, one a line",
    ),
    (re.compile(r"<\?xml"), "XML", "take the addresses out of it, one a line"),
)
_JSON: Final = re.compile(r'\{\s*["}]|\[\s*(?:[\["{]|null\b|\](?! ))')
#: The end-of-file marker that DOS programs and ``copy a+b`` append.
_CTRL_Z: Final = b"\x1a"


@attrs.frozen(kw_only=True)
class Text:
    """A text that can be read.

    Args:
        lines: the text, with line ends as they are in the file.
        encoding: what it is read as.
        guessed: whether nothing in the file says so, and another encoding would give other characters.
        is_json: whether it begins like a JSON object or array.
    """

    lines: TextIO
    encoding: str
    guessed: bool = False
    is_json: bool = False


def is_workbook(file: BinaryIO) -> bool:
    """Check whether a seekable file is an .xlsx workbook, and rewind it."""
    try:
        with zipfile.ZipFile(file) as archive:
            return "xl/workbook.xml" in archive.namelist()
    except (zipfile.BadZipFile, NotImplementedError, ValueError):
        return False
    finally:
        file.seek(0)


def open_text(file: BinaryIO, *, encoding: str | None = None) -> Text:
    """Read a file as text. What can't be read in its encoding becomes U+FFFD.

    Args:
        file: seekable, at its beginning; it is closed with the text, or where there is none.
        encoding: what it is in, by a name that browsers know; None finds it out.

    Raises:
        MalformedInput: it isn't text for people; says what it is, and its ``hint`` what to do.
        ConfigurationError: there is no such encoding.
    """
    try:
        name, guessed = _name_encoding(file, encoding)
        file = _strip_ctrl_z(file, name)
        file.seek(0)
        head = file.read(HEAD_BYTES).decode(name, "replace").lstrip("\ufeff \t\r\n")
        _check_markup(head)
    except BaseException:
        file.close()
        raise
    file.seek(0)
    return Text(
        lines=io.TextIOWrapper(file, encoding=name, errors="replace", newline=""),
        encoding=name.removesuffix("-sig"),
        guessed=guessed,
        is_json=_JSON.match(head) is not None,
    )


def _strip_ctrl_z(file: BinaryIO, encoding: str) -> BinaryIO:
    """Return the file or, if it ends in Ctrl-Z, close it and return a copy without the marker."""
    size = file.seek(0, io.SEEK_END)
    file.seek(max(0, size - HEAD_BYTES))
    tail = file.read()
    if not encoding.startswith(("utf-16", "utf-32")):
        marker_bytes = len(tail) - len(tail.rstrip(_CTRL_Z + b"\r\n"))
    elif size % 2:
        marker_bytes = 1
    else:  # the byte may be half of an ordinary character
        marker_bytes = 2 if tail.endswith((_CTRL_Z + b"\0", b"\0" + _CTRL_Z)) else 0
    if _CTRL_Z not in tail[len(tail) - marker_bytes :]:
        return file
    copy = tempfile.TemporaryFile()  # noqa: SIM115 -- closed with the text
    with file:
        file.seek(0)
        shutil.copyfileobj(file, copy)
    copy.truncate(size - marker_bytes)
    return copy


def _name_encoding(file: BinaryIO, encoding: str | None) -> tuple[str, bool]:
    """The codec that a file of text is read by, and whether it is a guess."""
    head = file.read(HEAD_BYTES)
    _check_magic(head)
    guessed = False
    if encoding is not None:
        known = webencodings.lookup(encoding)
        if known is None:
            raise ConfigurationError(f"there is no encoding {encoding}", hint="such as utf-8, windows-1252 or utf-16le")
        name = "utf-8-sig" if known.name == "utf-8" else known.codec_info.name
    else:
        name, guessed = _encoding(file, head)
    return name, guessed


def _check_magic(head: bytes) -> None:
    if head.startswith(b"PK\x03\x04"):
        for member, what, hint in ARCHIVES:
            if member in head:
                raise MalformedInput(what, hint=hint)
        raise MalformedInput("compressed (zip)", hint=_UNPACK)
    for begins, what, hint in MAGIC:
        if head.startswith(begins):
            raise MalformedInput(what, hint=hint)


def _check_markup(text: str) -> None:
    for begins, what, hint in MARKUP:
        if begins.match(text):
            raise MalformedInput(what, hint=hint)


def _encoding(file: BinaryIO, head: bytes) -> tuple[str, bool]:
    """The encoding of a file whose head was read, and whether it is a guess."""
    for mark, name in MARKS:
        if head.startswith(mark):
            return name, False
    pairs = len(head) // 2
    if b"\x00" in head:
        even, odd = head[::2].count(0), head[1::2].count(0)
        if odd > UTF16_ZEROS * pairs and even < odd / 4:
            return "utf-16-le", False
        if even > UTF16_ZEROS * pairs and odd < even / 4:
            return "utf-16-be", False
        raise MalformedInput("binary data (it has zero bytes)", hint=_AS_TEXT)
    decoder = codecs.getincrementaldecoder("utf-8")()
    block = head
    while block:
        try:
            decoder.decode(block)
        except UnicodeDecodeError:
            return _guess(block)
        block = file.read(BLOCK_BYTES)
    return "utf-8", False


def _guess(block: bytes) -> tuple[str, bool]:
    """The likeliest encoding of bytes that aren't UTF-8 throughout."""
    text = block.decode("utf-8", "replace")
    broken = text.count(UNREADABLE)
    if sum(not character.isascii() for character in text) > 3 * broken:
        return "utf-8", True  # with a few damaged characters
    from chardetng_py import EncodingDetector

    detector = EncodingDetector()
    detector.feed(block, last=True)
    found = webencodings.lookup(detector.guess(tld=None, allow_utf8=False))
    return (found.codec_info.name if found else "cp1252"), True
