"""Web archive output: WARC, and WACZ, which packages a WARC with its index.

Each page has a response record, plus one per redirect that led to it. Bodies are stored decoded, so the original
transfer headers are renamed to ``X-Archive-Orig-…``. Cookies are never stored.

The bodies of redirects are not stored. A page that redirected with a ``<meta>`` tag is marked as truncated, and gets a
``Refresh`` header so that it can be replayed. Requests other than GET have a request record with only the request line.
"""

from __future__ import annotations

import hashlib
import html
import io
import itertools
import re
import string
import zipfile
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from http import HTTPStatus
from typing import IO, TYPE_CHECKING, Any, Final
from urllib.parse import quote, unquote_to_bytes, urlsplit, urlunsplit

import msgspec
import orjson
from warcio.statusandheaders import StatusAndHeaders
from warcio.warcwriter import WARCWriter

import swarm
from swarm.apps.crawler.web.encodings import charset_of
from swarm.content.manifest import ResponseHead
from swarm.model import AGENT

if TYPE_CHECKING:
    from swarm.client.client import Page

#: Headers that describe the bytes on the wire, not the stored body.
_TRANSFER_HEADERS: Final = frozenset({"content-encoding", "content-length", "transfer-encoding"})
_SOFTWARE: Final = f"{AGENT}/{swarm.__version__}"
_SAFE_CHARACTERS: Final = "".join(char for char in string.punctuation if char not in "#%")
_TITLE: Final = re.compile(rb"<title[^>]*>([^<]{1,500})", re.IGNORECASE)
#: The length of the prefix that is searched for a title.
_HEAD_BYTES: Final = 64 * 1024
_ARCHIVE: Final = "data.warc.gz"


class IndexEntry(msgspec.Struct, array_like=True):
    """The index data of one WARC record."""

    url: str
    captured_at: str
    status: str
    mime: str
    digest: str
    length: int
    title: str = ""
    #: The page redirected with a ``<meta>`` tag or a ``Refresh`` header.
    is_refresh: bool = False
    method: str = "GET"
    #: The size of the request and conversion records that follow the response, if any.
    request_length: int = 0


def records_of(pages: Sequence[Page], *, packed: bool = True) -> bytes:
    """Encode pages as WARC records, preceded by a JSON index line. ``packed`` compresses each record with gzip."""
    buffer = io.BytesIO()
    writer = WARCWriter(buffer, gzip=packed, warc_version="WARC/1.1")
    index = []
    for page in pages:
        # Archives of earlier releases may lack the finish time, so fall back to the creation time in the task's UUIDv7.
        finished_at = page.result.finished_at or int(page.result.task.replace("-", "")[:12], 16) / 1_000
        captured_at = datetime.fromtimestamp(finished_at, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        responses, final_body = _list_responses(page), page.body if page.response is None else page.response
        for response, following in itertools.zip_longest(responses, responses[1:]):
            start, url, body = buffer.tell(), response.url, b"" if following else final_body
            headers = _headers(response.head, len(body))
            warc_headers = {"WARC-Date": captured_at}
            is_refresh = following is not None and not headers.get_statuscode().startswith("3")
            if is_refresh:
                headers.replace_header("Refresh", f"0; url={following.url}")
                warc_headers["WARC-Truncated"] = "unspecified"
            record = writer.create_warc_record(
                url,
                "response",
                payload=io.BytesIO(body),
                length=len(body),  # else warcio copies it once more
                http_headers=headers,
                warc_headers_dict=warc_headers,
            )
            writer.write_record(record)
            end = buffer.tell()
            if response.method != "GET":
                _write_request(writer, response, record.rec_headers)
            if page.response is not None and following is None:
                _write_dom(writer, page, record.rec_headers)
            index.append(
                IndexEntry(
                    url=url,
                    captured_at=captured_at,
                    status=headers.get_statuscode(),
                    mime=(headers.get_header("content-type") or "unk").partition(";")[0].strip(),
                    digest=record.rec_headers.get_header("WARC-Payload-Digest"),
                    length=end - start,
                    title=_title(body, headers.get_header("content-type") or ""),
                    is_refresh=is_refresh,
                    method=response.method,
                    request_length=buffer.tell() - end,
                )
            )
    return msgspec.json.encode(index) + b"\n" + buffer.getvalue()


def _write_request(writer: WARCWriter, response: ResponseHead, response_headers: StatusAndHeaders) -> None:
    """Write a request record with only the request line. The headers and body may contain secrets."""
    parts = urlsplit(response.url)
    line = f"{response.method} {urlunsplit(('', '', parts.path, parts.query, ''))} HTTP/1.1"
    warc_headers = {
        "WARC-Date": response_headers.get_header("WARC-Date"),
        "WARC-Concurrent-To": response_headers.get_header("WARC-Record-ID"),
        "WARC-Truncated": "unspecified",
    }
    head = StatusAndHeaders(line, [("Host", parts.netloc)], is_http_request=True)
    writer.write_record(
        writer.create_warc_record(response.url, "request", http_headers=head, warc_headers_dict=warc_headers)
    )


def _write_dom(writer: WARCWriter, page: Page, response_headers: StatusAndHeaders) -> None:
    """Write a rendered page's DOM as a conversion of its response."""
    record = writer.create_warc_record(
        page.outcome.final_url or page.outcome.url,
        "conversion",
        payload=io.BytesIO(page.body),
        length=len(page.body),
        warc_content_type=page.outcome.headers.get("content-type", "text/html"),
        warc_headers_dict={
            "WARC-Date": response_headers.get_header("WARC-Date"),
            "WARC-Refers-To": response_headers.get_header("WARC-Record-ID"),
        },
    )
    writer.write_record(record)


def _list_responses(page: Page) -> Sequence[ResponseHead]:
    """Return the heads of each redirect and of the final response."""
    outcome = page.outcome
    if outcome.answers:
        return outcome.answers
    # Results stored by earlier releases have only some headers, in normalised form.
    status = outcome.status or HTTPStatus.OK
    phrase = HTTPStatus(status).phrase if status in {*HTTPStatus} else ""
    lines = [f"HTTP/1.1 {status} {phrase}", *(f"{name}: {value}" for name, value in outcome.headers.items())]
    return [ResponseHead(url=outcome.final_url or outcome.url, head="\r\n".join(lines))]


def _title(body: bytes, content_type: str) -> str:
    """Return a page's HTML title, or an empty string."""
    match = _TITLE.search(body, 0, _HEAD_BYTES) if "html" in content_type.lower() else None
    if match is None:
        return ""
    return " ".join(html.unescape(match[1].decode(charset_of(content_type) or "utf-8", "replace")).split())


def _headers(head: str, length: int) -> StatusAndHeaders:
    """Parse an HTTP head, and adjust its headers to match the stored body."""
    first, *lines = head.split("\r\n")
    protocol, _, status = first.partition(" ")
    headers = []
    for line in lines:
        name, _, value = line.partition(":")
        if name.lower() == "content-length" and value.strip() == str(length):
            continue
        stored_name = f"X-Archive-Orig-{name}" if name.lower() in _TRANSFER_HEADERS else name
        # Heads are decoded as Latin-1, whereas warcio would escape their characters as UTF-8.
        headers.append((stored_name, quote(value.strip(" \t"), string.printable, "latin-1", "replace")))
    status = status.encode("ascii", "replace").decode()  # warcio escapes non-ASCII characters only in headers
    return StatusAndHeaders(status, [*headers, ("Content-Length", str(length))], protocol=protocol)


def write_warc(pieces: Iterable[bytes], file: IO[bytes], *, packed: bool = True) -> int:
    """Write a WARC file from encoded records, and return the number of pages."""
    file.write(_warcinfo_record(packed=packed))
    written = 0
    for piece in pieces:
        index, records = _parts(piece)
        file.write(records)
        written += _count_pages(index)
    return written


def write_wacz(pieces: Iterable[bytes], file: IO[bytes]) -> int:
    """Write a WACZ package that ReplayWeb.page can open, and return the number of pages."""
    lines, pages, written = [], [b'{"format":"json-pages-1.0","id":"pages","title":"All pages"}\n'], 0

    def read_archive() -> Iterator[bytes]:
        """Yield the contents of the WARC file, and index them meanwhile."""
        nonlocal written
        warcinfo = _warcinfo_record(packed=True)
        yield warcinfo
        offset = len(warcinfo)
        for index, records in map(_parts, pieces):
            yield records
            written += _count_pages(index)
            for entry in index:
                lines.append(_index_line(entry, offset))
                offset += entry.length + entry.request_length
                if entry.mime in ("text/html", "application/xhtml+xml") and not _is_redirect(entry):
                    page = {"id": str(len(pages)), "url": entry.url, "ts": entry.captured_at, "title": entry.title}
                    pages.append(orjson.dumps(page) + b"\n")

    with zipfile.ZipFile(file, "w") as package:
        archive = _write_resource(package, f"archive/{_ARCHIVE}", read_archive())
        cdx = _write_resource(package, "indexes/index.cdx", sorted(lines))
        page_list = _write_resource(package, "pages/pages.jsonl", pages)
        _write_manifest(package, [archive, cdx, page_list])
    return written


def _write_resource(package: zipfile.ZipFile, path: str, chunks: Iterable[bytes]) -> dict[str, Any]:
    """Add a file, and return its entry in ``datapackage.json``. It is stored uncompressed to allow random access."""
    digest = hashlib.sha256()
    with package.open(path, "w", force_zip64=True) as file:
        for chunk in chunks:
            digest.update(chunk)
            file.write(chunk)
    size_bytes = package.getinfo(path).file_size
    return {"name": path.rpartition("/")[2], "path": path, "hash": f"sha256:{digest.hexdigest()}", "bytes": size_bytes}


def _write_manifest(package: zipfile.ZipFile, resources: list[dict[str, Any]]) -> None:
    """Write ``datapackage.json`` and its digest."""
    fields = {
        "profile": "data-package",
        "wacz_version": "1.1.1",
        "software": _SOFTWARE,
        "created": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
        "resources": resources,
    }
    description = orjson.dumps(fields, option=orjson.OPT_INDENT_2)
    package.writestr("datapackage.json", description)
    digest = {"path": "datapackage.json", "hash": f"sha256:{hashlib.sha256(description).hexdigest()}"}
    package.writestr("datapackage-digest.json", orjson.dumps(digest))


def _warcinfo_record(*, packed: bool) -> bytes:
    buffer = io.BytesIO()
    writer = WARCWriter(buffer, gzip=packed, warc_version="WARC/1.1")
    writer.write_record(writer.create_warcinfo_record(None, {"software": _SOFTWARE, "format": "WARC File Format 1.1"}))
    return buffer.getvalue()


def _parts(piece: bytes) -> tuple[list[IndexEntry], bytes]:
    head, _, records = piece.partition(b"\n")
    return msgspec.json.decode(head, type=list[IndexEntry]), records


def _count_pages(index: Sequence[IndexEntry]) -> int:
    return sum(not _is_redirect(entry) or entry.status == "304" for entry in index)


def _is_redirect(entry: IndexEntry) -> bool:
    return entry.is_refresh or entry.status.startswith("3")


def _index_line(entry: IndexEntry, offset: int) -> bytes:
    """Format a CDXJ index line."""
    fields = {
        "url": entry.url,
        "mime": entry.mime,
        "status": entry.status,
        "digest": entry.digest,
        "length": str(entry.length),
        "offset": str(offset),
        "filename": _ARCHIVE,
    }
    if entry.method != "GET":
        fields["method"] = entry.method
    return f"{surt_key(entry.url)} {re.sub(r'[^0-9]', '', entry.captured_at)} ".encode() + orjson.dumps(fields) + b"\n"


def surt_key(url: str) -> str:
    """Return a URL's index key in the Internet Archive's SURT form, such as ``example,shop)/tea?a=1&b=2``."""
    parts = urlsplit(url)
    host = re.sub(r"^www\d*\.", "", parts.hostname or "")
    port = f":{parts.port}" if parts.port else ""
    path = re.sub(r"/+", "/", _escaped(parts.path)).rstrip("/") or "/"
    query = "&".join(sorted(_escaped(parts.query).lower().split("&"), key=lambda pair: pair.split("=", 1)))
    return f"{','.join(reversed(host.split('.')))}{port}){path}{'?' if query else ''}{query}".lower()


def _escaped(text: str) -> str:
    """Normalise percent-encoding, so that only the characters that need it are escaped."""
    return quote(unquote_to_bytes(text), safe=_SAFE_CHARACTERS)
