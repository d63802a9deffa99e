"""The look of a page, by which the root compares workers (``rendezvous.apps.crawler.policy.comparison``)."""

from __future__ import annotations

import re
from binascii import crc32, crc_hqx
from collections.abc import Collection, Sequence
from itertools import filterfalse, repeat
from typing import Final

from swarm.content.manifest import MAX_EXCERPT_CHARS, SAMPLE_WORDS, Look
from swarm.content.steps import Step
from swarm.executors.base import Capture
from swarm.system.net.urls import host_of, is_same_site
from swarm.wire import TaskBody

#: These limits on a body and on its text bound the time that a page takes in the worker's own process.
_MAX_BYTES: Final = 256 * 1024
_MAX_TEXT_BYTES: Final = 4096
_TEXT_TYPE: Final = re.compile(r"^$|text/|html|json|xml", re.IGNORECASE)
_HIDDEN: Final = re.compile(rb"(?is)<(?:(script|style)\b.*?(?:</\1>|\Z)|!--.*?(?:-->|\Z))")
_TEXT: Final = re.compile(rb">\s*+([^<]++)")
_JSON_SYNTAX: Final = re.compile(rb'"[^"]*+":(?:null)?|\\[nrt]')
_PUNCTUATION: Final = b"!\"#$&'()*+,:;<=>?@[\\]^`{|}~"
_TO_SPACES: Final = bytes.maketrans(_PUNCTUATION, b" " * len(_PUNCTUATION))
#: A number, an ID, a path or a host name. These vary between the copies of a notice.
_VARIABLE: Final = re.compile(rb"[\d/%]|\.\w")


def describe_look(
    task: TaskBody,
    page: Capture,
    rows: bytes = b"",
    found: Collection[str] = (),
    *,
    links: Sequence[str] = (),
    has_steps: bool = False,
    step: Step | None = None,
) -> Look | None:
    """Return a page's look, or None if it is a file, has nothing to be compared with or must not be requested again.

    Args:
        task: The page's task.
        page: The response.
        rows: Its rows as JSON Lines.
        found: The fields that have a value.
        links: The URLs that it links to.
        has_steps: It leads to a next page, detail pages or files.
        step: How it was reached. If a pagination repeats one request, another would advance the site's position.
    """
    is_repeatable = (task.request is None or task.request.method == "GET") and not (step and step.is_repeat)
    if not (task.is_compared and is_repeatable and _TEXT_TYPE.search(page.headers.get("content-type", ""))):
        return None
    values = _JSON_SYNTAX.sub(b" ", rows[: _MAX_TEXT_BYTES // 2]) if found else b""
    text = b" ".join([values, *_TEXT.findall(b">" + _HIDDEN.sub(b"<>", page.body[:_MAX_BYTES]))])
    if len(path := page.url.split("/", 3)[-1]) > 1:  # a notice often names the URL
        text = text.replace(f"/{path}".encode(), b"/")
    words = _hash_words(text)
    result = _hash_words(values) or [0]
    if not found:  # the requester gets only the links, or else the page
        result = sorted({crc_hqx(link.encode(), 0) for link in links}) or [crc32(text)]
    start = (values.translate(None, b'{}[]"') or text[:_MAX_TEXT_BYTES]).split(maxsplit=MAX_EXCERPT_CHARS)[
        :MAX_EXCERPT_CHARS
    ]
    return Look(
        words=tuple(words[:SAMPLE_WORDS]),
        result=tuple(result[:SAMPLE_WORDS]),
        size=len(words),
        fields=len(found),
        words_digest=hash(tuple(words)) % 2**32,
        text_digest=crc32(text),
        redirect="" if is_same_site(page.url, page.final_url) else host_of(page.final_url),
        has_links=bool(links),
        is_certain=has_steps,
        excerpt=b" ".join(start).decode(errors="ignore")[:MAX_EXCERPT_CHARS],
    )


def _hash_words(text: bytes) -> list[int]:
    """Return the sorted hashes of a text's distinct words. "Denied (ref 4739)" has the words "Denied" and "ref"."""
    words = filterfalse(_VARIABLE.search, set(text[:_MAX_TEXT_BYTES].translate(_TO_SPACES).split()))
    return sorted(set(map(crc_hqx, words, repeat(0))))
