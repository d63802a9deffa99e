"""Redirects by ``<meta http-equiv="refresh" content="0;url=…">`` or the ``Refresh`` header.

Only a nearly immediate refresh is a redirect. A page with a longer delay has content of its own, such as a news page
that reloads periodically.
"""

from __future__ import annotations

from typing import Final

from w3lib.html import get_base_url, get_meta_refresh

from swarm.apps.crawler.web.transfer import Hop, resolve_redirect
from swarm.errors import MalformedInput
from swarm.system.net.urls import canonical

#: A page that is shown this briefly is not meant to be read.
MAX_DELAY_S: Final = 1.0
#: The tag is in the document's head, and redirect pages are short.
_MAX_SCANNED_BYTES: Final = 16 * 1024


def refresh_of(hop: Hop, *, max_delay_s: float = MAX_DELAY_S) -> str | None:
    """Return the canonical target of an immediate refresh, or None.

    A refresh inside ``<noscript>`` is ignored, because it leads away from the page that most visitors see. So is
    one with an invalid URL, as in a browser.

    Raises:
        TaskFailed: With reason ``bad_redirect``.
    """
    if not 200 <= hop.status < 300 or "html" not in hop.headers.get("content-type", "html").lower():
        return None
    head = hop.body[:_MAX_SCANNED_BYTES]
    refresh = hop.headers.get("refresh", "")
    if not refresh and b"refresh" not in head.lower():
        return None
    page = head.decode("utf-8", "replace")
    header = '<meta http-equiv="refresh" content="{}">'.format(refresh.replace('"', "'")) if refresh else ""
    delay_s, target = get_meta_refresh(header + page, hop.url)
    if delay_s is None or not target or delay_s > max_delay_s:
        return None
    url = resolve_redirect(hop.url, target)
    return url if url != hop.url else None


def find_base_url(page: bytes, url: str) -> str:
    """Return a page's ``<base href>``, or its URL if that is missing or invalid."""
    head = page[:_MAX_SCANNED_BYTES]
    try:
        return canonical(get_base_url(head.decode("utf-8", "replace"), url)) if b"<base" in head.lower() else url
    except (MalformedInput, ValueError):
        return url
