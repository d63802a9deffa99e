"""Conversion of rows to Markdown documents with YAML front matter."""

from __future__ import annotations

import html
import re
from collections.abc import Iterable, Mapping
from itertools import pairwise
from typing import IO, TYPE_CHECKING, Any, Final

import orjson

from swarm.apps.crawler.outputs.markdown.anchors import describe_targets
from swarm.apps.crawler.web.encodings import charset_of, decode
from swarm.client.results import find_original

if TYPE_CHECKING:
    from swarm.client.client import Page, Result
    from swarm.content.manifest import UrlOutcome

Row = Mapping[str, Any]

#: The field that ``--markdown`` extracts.
TEXT: Final = "markdown"
#: Added to rows: the URLs that lead to the page, ending with its own.
URLS: Final = "_urls"
#: Added to rows: the page's task. For a duplicate, it is the task that has the page.
PAGE_ID: Final = "_page"
#: Added to rows: the result of ``describe_targets``.
TARGETS: Final = "_targets"
_TITLE: Final = "_title"
_OMITTED: Final = frozenset({TEXT, URLS, PAGE_ID, TARGETS, _TITLE, "title", "_url", "_task", "_cid", "_change"})

#: Skips the elements that may contain another title.
_HTML_TITLE: Final = re.compile(
    r"<!--.*?(?:-->|\Z)|<(script|svg)\b.*?(?:</\1|\Z)|<title\b[^<>]*>(.*?)(?:</title|\Z)", re.IGNORECASE | re.DOTALL
)
_MAX_TITLE_CHARS: Final = 1_000
_HEADING: Final = re.compile(r"\A#+ (.+)")
#: Keys that YAML reads as strings without quotes.
_PLAIN_KEY: Final = re.compile(r"(?!(?:y|n|yes|no|on|off|true|false|null)\Z)[a-z_]\w*", re.IGNORECASE | re.ASCII)
#: The page's URL in its front matter. It is named ``_url`` if the job has its own field ``url``.
_PAGE_URL: Final = re.compile(rb'---\nurl: (?:.*\ntitle: .*\n_url: )?(".*")\n')
#: JSON is valid YAML, apart from these characters.
_NOT_IN_YAML: Final = re.compile("[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]")


def build_entries(result: Result, rows: Iterable[Row], pages: Iterable[Page]) -> list[Row]:
    """Add to a result's rows what a Markdown output needs. A duplicate has one entry, which only serves links."""
    if original := find_original(result):
        return [{PAGE_ID: original, URLS: result.urls}]
    bodies = {page.outcome.url: page.body for page in pages}
    details = {one.url: describe_page(result, one, bodies.get(one.url, b"")) for one in _list_stored(result)}
    return [{**row, **details.get(row["_url"], {})} for row in rows]


def needs_page(result: Result) -> bool:
    """Return whether a result's rows take their title and anchors from its stored page."""
    return any(map(_is_html, _list_stored(result))) and bool(result.records)


def _list_stored(result: Result) -> list[UrlOutcome]:
    return [outcome for outcome in result.manifest.outcomes if outcome.body] if result.manifest else []


def _is_html(outcome: UrlOutcome) -> bool:
    return "html" in outcome.headers.get("content-type", "html").lower()


def describe_page(result: Result, outcome: UrlOutcome, body: bytes) -> dict[str, Any]:
    """Return the fields that a stored page adds to its rows."""
    page = decode(body, charset_of(outcome.headers.get("content-type", ""))) if _is_html(outcome) else ""
    title = next((match[2][:_MAX_TITLE_CHARS] for match in _HTML_TITLE.finditer(page) if match[2] is not None), "")
    urls = [outcome.url, *(answer.url for answer in outcome.answers), outcome.final_url or outcome.url]
    if "#" in outcome.url:  # responses do not have the hash route
        urls = [outcome.url]
    return {
        PAGE_ID: result.task,
        URLS: urls,
        _TITLE: " ".join(html.unescape(title).split()),
        TARGETS: describe_targets(page),
    }


def is_document(row: Row) -> bool:
    """Return False for duplicates, failures and pages that are gone."""
    return TEXT in row and "_reason" not in row and row.get("_change") != "gone"


def list_urls(row: Row) -> list[str]:
    """Return the URLs that lead to a row's page. The last is the page's own."""
    return list(row.get(URLS) or [row["_url"]])


def read_text(row: Row) -> str:
    """Return a row's Markdown. A job may have its own field of that name, whose other types are written as JSON."""
    text = row[TEXT]
    if text is None:
        return ""
    return text if isinstance(text, str) else orjson.dumps(text).decode()


def format_front_matter(row: Row) -> str:
    """Return a row's URL, title and other fields as a YAML block."""
    heading = _HEADING.search(read_text(row))
    fields = {
        "url": list_urls(row)[-1],
        "title": row.get("title") or row.get(_TITLE) or (heading[1] if heading else ""),
    }
    if "url" in row:  # the job's own field keeps its name
        fields["_url"] = fields["url"]
    fields |= {name: value for name, value in row.items() if name not in _OMITTED}
    lines = (f"{name if _PLAIN_KEY.fullmatch(name) else _to_yaml(name)}: {_to_yaml(fields[name])}" for name in fields)
    return "\n".join(["---", *lines, "---", "", ""])


def read_url(document: bytes) -> str | None:
    """Return the URL that ``format_front_matter`` wrote, or None for any other file."""
    try:
        return str(orjson.loads(match[1])) if (match := _PAGE_URL.match(document)) else None
    except orjson.JSONDecodeError:
        return None


def _to_yaml(value: object) -> str:
    return _NOT_IN_YAML.sub(lambda match: f"\\u{ord(match[0]):04x}", orjson.dumps(value).decode())


def write_documents(rows: Iterable[Row], file: IO[str]) -> int:
    """Write all pages to one file, and return their number."""
    written = 0
    for row in filter(is_document, rows):
        file.write("\n" * bool(written) + f"{format_front_matter(row)}{read_text(row)}\n")
        written += 1
    return written


def count_documents(path: str) -> int:
    """Count the pages in a file. Earlier releases wrote JSON Lines to such names."""
    with open(path, "rb") as file:
        if file.peek(1).startswith(b"{"):
            return sum(1 for _ in file)
        return sum(line == b"---\n" and following.startswith(b"url: ") for line, following in pairwise(file))
