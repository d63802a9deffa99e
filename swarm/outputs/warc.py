"""Pages as a web archive: WARC, or WACZ, which is a WARC with its index in one file.

A page has a record of its answer, and one for each redirect on the way to it. Bodies are stored as they were unpacked,
so headers that speak of their transfer are kept as ``X-Archive-Orig-…``. Cookies were never stored.
"""

from __future__ import annotations

import hashlib
import html
import io
import re
import string
import zipfile
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from http import HTTPStatus
from typing import IO, TYPE_CHECKING, Any, Final
from urllib.parse import quote, unquote_to_bytes, urlsplit

import msgspec
import orjson
from warcio.statusandheaders import StatusAndHeaders
from warcio.warcwriter import WARCWriter

import swarm
from swarm.extract.encodings import charset_of
from swarm.model import AGENT

if TYPE_CHECKING:
    from swarm.client import Page

__all__ = ["records_of", "write_wacz", "write_warc"]

#: Headers that were true of the bytes on the wire, not of what is stored.
_OF_TRANSFER: Final = frozenset({"content-encoding", "content-length", "transfer-encoding"})
_SOFTWARE: Final = f"{AGENT}/{swarm.__version__}"
_PLAIN: Final = "".join(char for char in string.punctuation if char not in "#%")
_TITLE: Final = re.compile(rb"<title[^>]*>([^<]{1,500})", re.IGNORECASE)
#: Where a title is looked for.
_HEAD_BYTES: Final = 64 * 1024
_ARCHIVE: Final = "data.warc.gz"


class Indexed(msgspec.Struct, array_like=True):
    """Where a record is among those of its task, and what an index says of it."""

    url: str
    captured_at: str
    status: str
    mime: str
    digest: str
    length: int
    title: str = ""


def records_of(pages: Sequence[Page], *, packed: bool = True) -> bytes:
    """The records of some pages, behind a line of JSON that says where each is.

    Args:
        pages: whose.
        packed: each record by gzip, as is usual.
    """
    buffer = io.BytesIO()
    writer = WARCWriter(buffer, gzip=packed, warc_version="WARC/1.1")
    index = []
    for page in pages:
        # Older doors don't say when a task ended; its id says when it was made.
        ended_at = page.result.finished_at or int(page.result.task.replace("-", "")[:12], 16) / 1_000
        captured_at = datetime.fromtimestamp(ended_at, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        for url, head, body in _answers(page):
            began = buffer.tell()
            headers = _headers(head, len(body))
            record = writer.create_warc_record(
                url,
                "response",
                payload=io.BytesIO(body),
                length=len(body),  # else warcio copies it once more
                http_headers=headers,
                warc_headers_dict={"WARC-Date": captured_at},
            )
            writer.write_record(record)
            index.append(
                Indexed(
                    url=url,
                    captured_at=captured_at,
                    status=headers.get_statuscode(),
                    mime=(headers.get_header("content-type") or "unk").partition(";")[0].strip(),
                    digest=record.rec_headers.get_header("WARC-Payload-Digest"),
                    length=buffer.tell() - began,
                    title=_title(body, headers.get_header("content-type") or ""),
                )
            )
    return msgspec.json.encode(index) + b"\n" + buffer.getvalue()


def _answers(page: Page) -> Iterator[tuple[str, str, bytes]]:
    """URL, head and body of each answer on the way to a page."""
    outcome = page.outcome
    *way, last = outcome.answers or (None,)
    for answer in way:
        if answer is not None and re.search(r"^location:", answer.head, re.IGNORECASE | re.MULTILINE):
            yield answer.url, answer.head, b""
    if last is not None:
        yield last.url, last.head, page.body
        return
    # Results of earlier versions have some headers, and not as they were sent.
    status = outcome.status or HTTPStatus.OK
    phrase = HTTPStatus(status).phrase if status in {*HTTPStatus} else ""
    lines = [f"HTTP/1.1 {status} {phrase}", *(f"{name}: {value}" for name, value in outcome.headers.items())]
    yield outcome.final_url or outcome.url, "\r\n".join(lines), page.body


def _title(body: bytes, content_type: str) -> str:
    """What a list of pages calls one."""
    found = _TITLE.search(body, 0, _HEAD_BYTES) if "html" in content_type.lower() else None
    if found is None:
        return ""
    return " ".join(html.unescape(found[1].decode(charset_of(content_type) or "utf-8", "replace")).split())


def _headers(head: str, length: int) -> StatusAndHeaders:
    """The head of an answer, fitting for the body that is stored."""
    first, *lines = head.split("\r\n")
    protocol, _, status = first.partition(" ")
    headers = []
    for line in lines:
        name, _, value = line.partition(":")
        if name.lower() == "content-length" and value.strip() == str(length):
            continue
        kept = f"X-Archive-Orig-{name}" if name.lower() in _OF_TRANSFER else name
        headers.append((kept, value.strip()))
    status = status.encode("ascii", "replace").decode()  # warcio escapes what others than ASCII are in headers alone
    return StatusAndHeaders(status, [*headers, ("Content-Length", str(length))], protocol=protocol)


def write_warc(pieces: Iterable[bytes], file: IO[bytes], *, packed: bool = True) -> int:
    """Write the records of all tasks below one that says who wrote them.

    Returns:
        How many pages there are.
    """
    file.write(_first_record(packed=packed))
    written = 0
    for piece in pieces:
        index, records = _parts(piece)
        file.write(records)
        written += _pages_in(index)
    return written


def write_wacz(pieces: Iterable[bytes], file: IO[bytes]) -> int:
    """Write records, their index and a list of the pages as one file, which ReplayWeb.page opens.

    Returns:
        How many pages there are.
    """
    lines, pages, written = [], [b'{"format":"json-pages-1.0","id":"pages","title":"All pages"}\n'], 0
    with zipfile.ZipFile(file, "w") as package:
        resources = _Resources(package)
        with resources.open(f"archive/{_ARCHIVE}") as archive:
            offset = archive.write(_first_record(packed=True))
            for piece in pieces:
                index, records = _parts(piece)
                archive.write(records)
                written += _pages_in(index)
                for one in index:
                    lines.append(_index_line(one, offset))
                    offset += one.length
                pages += [
                    orjson.dumps({"id": str(len(pages)), "url": one.url, "ts": one.captured_at, "title": one.title})
                    + b"\n"
                    for one in index
                    if one.mime in ("text/html", "application/xhtml+xml") and not one.status.startswith("3")
                ]
        lines.sort()
        for name, content in (("indexes/index.cdx", lines), ("pages/pages.jsonl", pages)):
            with resources.open(name) as part:
                for line in content:
                    part.write(line)
        resources.describe()
    return written


class _Resources:
    """The parts of a WACZ, each with its hash."""

    def __init__(self, package: zipfile.ZipFile) -> None:
        self._package = package
        self._parts: list[_Part] = []

    def open(self, name: str) -> _Part:
        """Begin a part; it isn't packed, so that a reader can take pieces of it."""
        part = _Part(name, self._package.open(name, "w", force_zip64=True))
        self._parts.append(part)
        return part

    def describe(self) -> None:
        """Write what the package consists of."""
        told = {
            "profile": "data-package",
            "wacz_version": "1.1.1",
            "software": _SOFTWARE,
            "created": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
            "resources": [part.described() for part in self._parts],
        }
        description = orjson.dumps(told, option=orjson.OPT_INDENT_2)
        self._package.writestr("datapackage.json", description)
        digest = {"path": "datapackage.json", "hash": f"sha256:{hashlib.sha256(description).hexdigest()}"}
        self._package.writestr("datapackage-digest.json", orjson.dumps(digest))


class _Part:
    """A file in a package that is being written."""

    def __init__(self, name: str, file: IO[bytes]) -> None:
        self._name, self._file = name, file
        self._hash, self._size_bytes = hashlib.sha256(), 0

    def __enter__(self) -> _Part:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()

    def write(self, data: bytes) -> int:
        self._hash.update(data)
        self._size_bytes += len(data)
        return self._file.write(data)

    def described(self) -> dict[str, Any]:
        """What a package says of it."""
        name = self._name.rpartition("/")[2]
        return {
            "name": name,
            "path": self._name,
            "hash": f"sha256:{self._hash.hexdigest()}",
            "bytes": self._size_bytes,
        }


def _first_record(*, packed: bool) -> bytes:
    buffer = io.BytesIO()
    writer = WARCWriter(buffer, gzip=packed, warc_version="WARC/1.1")
    writer.write_record(writer.create_warcinfo_record(None, {"software": _SOFTWARE, "format": "WARC File Format 1.1"}))
    return buffer.getvalue()


def _parts(piece: bytes) -> tuple[list[Indexed], bytes]:
    head, _, records = piece.partition(b"\n")
    return msgspec.json.decode(head, type=list[Indexed]), records


def _pages_in(index: Sequence[Indexed]) -> int:
    return sum(not (one.status.startswith("3") and one.status != "304") for one in index)


def _index_line(one: Indexed, offset: int) -> bytes:
    """A line of CDXJ."""
    told = {
        "url": one.url,
        "mime": one.mime,
        "status": one.status,
        "digest": one.digest,
        "length": str(one.length),
        "offset": str(offset),
        "filename": _ARCHIVE,
    }
    return f"{key_of(one.url)} {re.sub(r'[^0-9]', '', one.captured_at)} ".encode() + orjson.dumps(told) + b"\n"


def key_of(url: str) -> str:
    """What an index finds a URL by: ``example,shop)/tea?a=1&b=2`` (SURT, as the Internet Archive's tools have it)."""
    parts = urlsplit(url)
    host = re.sub(r"^www\d*\.", "", parts.hostname or "")
    port = f":{parts.port}" if parts.port else ""
    path = re.sub(r"/+", "/", _escaped(parts.path)).rstrip("/") or "/"
    query = "&".join(sorted(_escaped(parts.query).split("&")))
    return f"{','.join(reversed(host.split('.')))}{port}){path}{'?' if query else ''}{query}".lower()


def _escaped(text: str) -> str:
    """With those characters escaped that must be, and no others."""
    return quote(unquote_to_bytes(text), safe=_PLAIN)
