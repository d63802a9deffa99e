"""The opening of a URL list as text, and the recognition of files that are not plain text."""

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
from swarm.system.text.decoding import detect_encoding

HEAD_BYTES: Final = 64 * 1024
UNREADABLE: Final = "\N{REPLACEMENT CHARACTER}"

BYTE_ORDER_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # must precede the UTF-16 mark, which is its prefix
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)

_AS_CSV: Final = "open it in a spreadsheet and save it as CSV (UTF-8)"
_AS_TEXT: Final = "save it as plain text, or copy the URLs into a text file"
_UNPACK: Final = "unpack it first"
#: (file signature, description, hint)
MAGIC: Final = (
    (b"%PDF-", "a PDF", _AS_TEXT),
    (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "a legacy Excel or Word document", _AS_CSV),
    (b"\x89PNG", "a PNG image", _AS_TEXT),
    (b"\xff\xd8\xff", "a JPEG image", _AS_TEXT),
    (b"GIF8", "a GIF image", _AS_TEXT),
    (b"\x1f\x8b", "compressed (gzip)", _UNPACK),
    (b"BZh", "compressed (bzip2)", _UNPACK),
    (b"\xfd7zXZ", "compressed (xz)", _UNPACK),
    (b"\x28\xb5\x2f\xfd", "compressed (zstd)", _UNPACK),
    (b"SQLite format 3\x00", "an SQLite database", "export the table as CSV"),
    (b"PAR1", "a Parquet file", "export the table as CSV"),
)
#: Member names that distinguish zip-based documents from ordinary archives.
ARCHIVES: Final = (
    (b"xl/", "a binary or damaged Excel workbook", _AS_CSV),
    (b"application/vnd.oasis.opendocument.spreadsheet", "an OpenDocument spreadsheet", _AS_CSV),
    (b"Index/", "a Numbers spreadsheet", _AS_CSV),
    (b"word/", "a Word document", _AS_TEXT),
    (b"application/vnd.oasis.opendocument.text", "an OpenDocument text", _AS_TEXT),
)
#: The text before the root element. Comments are atomic groups to prevent backtracking.
_PROLOG: Final = r"(?:<\?xml[^>]*>\s*)?(?><!--.*?-->\s*)*+"
#: Markup formats, recognized by their first characters.
MARKUP: Final = (
    (re.compile(r"\{\\rtf"), "a rich-text document", _AS_TEXT),
    (re.compile(r"<\?xml.*<Workbook", re.DOTALL | re.IGNORECASE), "an Excel workbook (XML)", _AS_CSV),
    (
        re.compile(rf"{_PROLOG}<(?:urlset|sitemapindex)\b", re.DOTALL | re.IGNORECASE),
        "a sitemap",
        "copy the URLs from its <loc> elements into a text file, one per line",
    ),
    (
        re.compile(rf"{_PROLOG}<(?:!doctype|html|head|body|table)\b", re.DOTALL | re.IGNORECASE),
        "a web page (HTML)",
        "copy the URLs into a text file, one per line",
    ),
    (re.compile(r"<\?xml"), "XML", "copy the URLs into a text file, one per line"),
)
_JSON: Final = re.compile(r'\{\s*["}]|\[\s*(?:[\["{]|null\b|\](?! ))')
#: The end-of-file marker that DOS programs and ``copy a+b`` append.
_CTRL_Z: Final = b"\x1a"


@attrs.frozen(kw_only=True)
class Text:
    """An open text file.

    Args:
        lines: The text stream, with line endings unchanged.
        encoding: The encoding in use.
        guessed: True if the encoding is a guess and another one would give different text.
        is_json: True if the text starts like a JSON object or array.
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
    """Open a binary file as text. Invalid bytes are replaced with U+FFFD.

    Args:
        file: A seekable file at offset 0. It is closed with the text stream, or on an error.
        encoding: A WHATWG encoding label. Detected by default.

    Raises:
        MalformedInput: The file is not plain text. The message names its format, and ``hint`` suggests a fix.
        ConfigurationError: The encoding is unknown.
    """
    try:
        name, guessed = _choose_encoding(file, encoding)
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


def _choose_encoding(file: BinaryIO, encoding: str | None) -> tuple[str, bool]:
    """Return the codec for a file, and whether it is a guess."""
    head = file.read(HEAD_BYTES)
    _check_magic(head)
    if encoding is None:
        return _detect_encoding(file, head)
    codec = webencodings.lookup(encoding)
    if codec is None:
        raise ConfigurationError(f"unknown encoding {encoding}", hint="examples: utf-8, windows-1252, utf-16le")
    return "utf-8-sig" if codec.name == "utf-8" else codec.codec_info.name, False


def _check_magic(head: bytes) -> None:
    if head.startswith(b"PK\x03\x04"):
        for member, description, hint in ARCHIVES:
            if member in head:
                raise MalformedInput(description, hint=hint)
        raise MalformedInput("compressed (zip)", hint=_UNPACK)
    for signature, description, hint in MAGIC:
        if head.startswith(signature):
            raise MalformedInput(description, hint=hint)


def _check_markup(text: str) -> None:
    for signature, description, hint in MARKUP:
        if signature.match(text):
            raise MalformedInput(description, hint=hint)


def _detect_encoding(file: BinaryIO, head: bytes) -> tuple[str, bool]:
    """Return the encoding of a file whose ``head`` has been read, and whether it is a guess."""
    for mark, name in BYTE_ORDER_MARKS:
        if head.startswith(mark):
            return name, False
    if b"\x00" in head:
        raise MalformedInput(
            "binary data (it has zero bytes)", hint="save it as UTF-8 text, or add --encoding utf-16le"
        )
    sample = head
    while sample and sample.isascii():
        sample = file.read(HEAD_BYTES)
    sample += file.read(HEAD_BYTES)  # the first other character may be at the very end
    label = detect_encoding(sample, is_complete=not file.read(1))
    return webencodings.lookup(label).codec_info.name, label != "utf-8"
