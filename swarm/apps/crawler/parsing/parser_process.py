"""The parser subprocess: ``python -m swarm.apps.crawler.parsing.parser_process``.

Pages and selectors are both untrusted, and either can make libxml2 exhaust CPU or memory. They are therefore handled in
a separate process that has resource limits and can be killed. It inherits no environment, cannot write files on Unix,
and exits when stdin closes. Imports are kept small so that it starts quickly.

Requests and responses are frames (``swarm.system.process.frames``) with a JSON head. A request's head holds the
arguments of ``swarm.apps.crawler.extract.parse.extract``, and its body is the page. Optional keys are ``schema``, to
validate the records, and ``links``, the options for link extraction. The response's head is ``{count, found,
links_bytes, losses}`` or ``{error}``. Its body holds the records as JSON Lines, followed by the links as JSON.

A request with ``values`` only checks that those occur in the page. Its response is ``{mentions}``. A request with
``function`` runs an analysis (see ``swarm.apps.crawler.parsing.parser_client.encode_analysis``).
"""

from __future__ import annotations

import importlib
import io
import signal
import sys
from collections.abc import Iterable, Mapping
from functools import partial
from html import escape
from typing import TYPE_CHECKING, Any, Final

import msgspec
import orjson

from swarm.apps.crawler.extract.errors import ExtractionError
from swarm.apps.crawler.extract.mentions import mentions
from swarm.apps.crawler.extract.page_data import PageData, next_pages
from swarm.apps.crawler.extract.parse import is_found, open_page, open_response, records_of
from swarm.apps.crawler.web.encodings import encoding_of
from swarm.content.losses import LossCode, LossLog
from swarm.errors import MalformedInput
from swarm.system.process.fast_import import import_lean
from swarm.system.process.frames import encode_frame, read_frame
from swarm.system.process.portable import confine_process, exit_after

if TYPE_CHECKING:
    from swarm.apps.crawler.extract.html_tree import HtmlPage

#: A tree can be 200 times the size of its page. A page that needs more than this fails.
MAX_MEMORY_BYTES: Final = 2 * 1024 * 1024 * 1024
#: A stuck process ends after this long, in case its parent has died.
WATCHDOG_S: Final = 120


def main() -> None:
    """Serve requests until stdin closes."""
    _set_limits()
    import_lean(
        "swarm.apps.crawler.extract.fields", "swarm.apps.crawler.extract.links", "swarm.apps.crawler.extract.unread"
    )  # while the first page is being downloaded
    while (frame := read_frame(sys.stdin.buffer)) is not None:
        with exit_after(WATCHDOG_S):
            head, body = _parse(*frame)
        sys.stdout.buffer.write(encode_frame(head, body))
        sys.stdout.buffer.flush()


def _parse(head: bytes, page: bytes) -> tuple[bytes, bytes]:
    from swarm.apps.crawler.extract.links import extract_links
    from swarm.apps.crawler.extract.unread import count_excluded, count_losses, is_read_in_part

    request = orjson.loads(head)
    link_options, schema = request.pop("links", None), request.pop("schema", None)
    try:
        if "function" in request:
            return b"{}", _analyze(page, **request)
        charset, content_type = request.pop("charset"), request.pop("content_type") or ""
        if "values" in request:
            _, text, _ = open_response(page, charset, {"text": "body text:"}, base_url="")  # a PDF's text, too
            return orjson.dumps({"mentions": mentions(text, request["values"])}), b""
        tree, text, data = open_response(page, charset, content_type=content_type, **request)
        del request["base_url"]
        records = records_of(tree, data, **request) if request["selectors"] else []
        found_fields = sorted({name for record in records for name, value in record.items() if is_found(value)})
        count = len(records)
        losses = LossLog()
        is_truncated = is_read_in_part(page, tree)
        count_losses(losses, data, records, is_truncated=is_truncated, has_links=link_options is not None, **request)
        losses.add(LossCode.EXCLUDED_ELEMENT, count_excluded(tree, request.get("each")))
        if schema is not None:
            records, count = _validate_records(records, schema)
        lines = b"".join(orjson.dumps(record) + b"\n" for record in records)
        links = b""
        if link_options is not None:
            if "json" in content_type.lower():  # follow pagination only, not links inside string values
                tree = _build_json_page(text, next_pages(data.json))
            if not set(link_options.pop("require", ())).issubset(found_fields):  # the rows will be rejected
                link_options["trusts_rows"] = False
            link_options |= {
                "encoding": partial(encoding_of, page, charset),
                "is_truncated": is_truncated,
                "losses": losses,
            }
            links = msgspec.json.encode(extract_links(tree, text, lines if found_fields else b"", **link_options))
    except ExtractionError as exc:
        return orjson.dumps({"error": str(exc), "reason": exc.reason}), b""
    except MalformedInput as exc:
        return orjson.dumps({"error": str(exc)}), b""
    except MemoryError:
        return orjson.dumps({"error": "parsing the page exceeded the memory limit"}), b""
    response = {"count": count, "found": found_fields, "links_bytes": len(links), "losses": losses.take()}
    return orjson.dumps(response), lines + links


def _analyze(bodies: bytes, function: str, pages: list[list[Any]], arguments: Mapping[str, Any]) -> bytes:
    stream, parsed = io.BytesIO(bodies), []
    for url, size_bytes, charset, content_type in pages:
        tree, text = open_page(stream.read(size_bytes), charset, content_type)
        parsed.append((tree, PageData(tree, text, url, content_type)))
    module, _, name = function.rpartition(".")
    analyze = getattr(importlib.import_module(f"swarm.apps.crawler.extract.{module}"), name)
    return msgspec.json.encode(analyze(parsed, **arguments))


def _validate_records(records: list[dict[str, Any]], schema: Mapping[str, Any]) -> tuple[list[dict[str, Any]], int]:
    """Return the records, annotated with any schema errors, and the number of valid ones."""
    from swarm.apps.crawler.extract.row_schema import read_schema

    validate = read_schema(schema).validate
    validated = [validate(record) for record in records]
    return validated, sum("_reason" not in record for record in validated)


def _build_json_page(text: str, next_urls: Iterable[str]) -> HtmlPage:
    """Return a page that shows a JSON response as text, and links to its next pages."""
    from swarm.apps.crawler.extract.html_tree import HtmlPage

    return HtmlPage("".join(f'<link rel=next href="{escape(url)}">' for url in next_urls) + escape(text, quote=False))


def _set_limits() -> None:
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)  # the worker drains first, then closes stdin
    confine_process(MAX_MEMORY_BYTES)


if __name__ == "__main__":
    main()
