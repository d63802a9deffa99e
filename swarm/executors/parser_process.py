"""The process that parses pages: ``python -m swarm.executors.parser_process``. Frames in, frames out.

A page and its selectors both come from strangers, and libxml2 can be kept busy, or made to eat memory, by either. So
they meet in a process of its own with limits of its own, which ``swarm.executors.parser`` can kill. It has no
environment, writes no file and ends when its stdin does. It imports little, to start fast.

A frame is two lengths (4 bytes each), a JSON head and a body. Asked: head the arguments of
``swarm.extract.parse.extract``, body the page. With ``schema`` the records are judged by it; with ``links`` (the
arguments of ``swarm.extract.links.find``) what the page leads to is looked for as well. Answered: head ``{count, found,
links_bytes}``, body the records as JSON lines and, if asked for, the links as JSON; or head ``{error}``. Asked with
``values``, it says only whether the page has them: head ``{mentions}``.
"""

from __future__ import annotations

import contextlib
import resource
import signal
import struct
import sys
from collections.abc import Mapping
from functools import partial
from html import escape
from typing import TYPE_CHECKING, Any, BinaryIO, Final

import orjson

from swarm.errors import MalformedInput
from swarm.extract.encodings import encoding_of
from swarm.extract.page_data import ExtractionError, PageData, next_pages
from swarm.extract.parse import is_found, open_page, records_of

if TYPE_CHECKING:
    from swarm.extract.html_tree import HtmlPage
    from swarm.extract.xml_tree import XmlPage

LENGTHS: Final = struct.Struct(">II")
#: A tree takes up to 200 times its page (``swarm.extract.parse``); a page that needs more than this is refused.
MAX_MEMORY_BYTES: Final = 2 * 1024 * 1024 * 1024
#: The kernel ends a page that takes longer, if whoever should have done so is gone. Seconds.
LAST_RESORT_S: Final = 120


def main() -> None:
    """Answer frames until stdin ends."""
    _limit()
    source, sink = sys.stdin.buffer, sys.stdout.buffer
    while (frame := _read(source)) is not None:
        signal.alarm(LAST_RESORT_S)
        head, body = _parse(*frame)
        signal.alarm(0)
        sink.write(LENGTHS.pack(len(head), len(body)) + head + body)
        sink.flush()


def _parse(head: bytes, page: bytes) -> tuple[bytes, bytes]:
    asked = orjson.loads(head)
    wanted, schema = asked.pop("links", None), asked.pop("schema", None)
    try:
        charset, content_type = asked.pop("charset"), asked.pop("content_type") or ""
        tree, text = open_page(page, charset, content_type)
        if "values" in asked:
            return orjson.dumps({"mentions": _mentions(text, asked["values"])}), b""
        data = PageData(tree, text, asked.pop("base_url"), content_type)
        records = records_of(tree, data, **asked) if asked["selectors"] else []
        found = sorted({name for record in records for name, value in record.items() if is_found(value)})
        count = len(records)
        if schema is not None:
            records, count = _judged(records, schema)
        lines = b"".join(orjson.dumps(record) + b"\n" for record in records)
        leads_to = b""
        if wanted is not None:
            if "json" in content_type.lower():  # what its texts link to isn't where it leads
                leads = (f'<link rel=next href="{escape(address)}">' for address in next_pages(data.json))
                tree, _ = open_page("".join(leads).encode(), "utf-8")
            wanted["encoding"] = partial(encoding_of, page, charset)
            leads_to = _links(tree, text, lines if found else b"", wanted)
    except ExtractionError as exc:
        return orjson.dumps({"error": str(exc), "reason": exc.reason}), b""
    except MalformedInput as fault:
        return orjson.dumps({"error": str(fault)}), b""
    except MemoryError:
        return orjson.dumps({"error": "the page needs more memory than one may have"}), b""
    said = {"count": count, "found": found, "links_bytes": len(leads_to)}
    return orjson.dumps(said), lines + leads_to


def _mentions(text: str, values: list[str]) -> bool:
    from swarm.extract.mentions import mentions

    return mentions(text, values)


def _judged(records: list[dict[str, Any]], schema: Mapping[str, Any]) -> tuple[list[dict[str, Any]], int]:
    """The records with what the schema says of them, and how many fit it."""
    from swarm.extract.row_schema import read_schema

    judge = read_schema(schema).judged
    judged = [judge(record) for record in records]
    return judged, sum("_reason" not in record for record in judged)


def _links(page: HtmlPage | XmlPage, text: str, records: bytes, wanted: Mapping[str, Any]) -> bytes:
    import msgspec

    from swarm.extract.links import find

    return msgspec.json.encode(find(page, text, records, **wanted))


def _read(source: BinaryIO) -> tuple[bytes, bytes] | None:
    lengths = source.read(LENGTHS.size)
    if len(lengths) < LENGTHS.size:
        return None
    head_bytes, body_bytes = LENGTHS.unpack(lengths)
    return source.read(head_bytes), source.read(body_bytes)


def _limit() -> None:
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)  # the worker drains, and closes our stdin when it is done
    for limit, value in (
        (resource.RLIMIT_AS, MAX_MEMORY_BYTES),
        (resource.RLIMIT_FSIZE, 0),
        (resource.RLIMIT_CORE, 0),
    ):
        with contextlib.suppress(ValueError, OSError):  # a lower limit is set already
            resource.setrlimit(limit, (value, value))


if __name__ == "__main__":
    main()
