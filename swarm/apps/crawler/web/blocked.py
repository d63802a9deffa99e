"""Detection of rate limits and challenge pages.

A 429, or a challenge in place of the content, concerns the whole site: it is reported, the worker waits, and nothing
tries to get around it. Protection services also leave their headers and scripts on ordinary pages, which are no block.
A plain 403 concerns one page, unless ``swarm.apps.crawler.worker.site_check`` finds otherwise.
"""

from __future__ import annotations

import email.utils
from collections.abc import Mapping
from datetime import UTC
from typing import Final

from swarm.content.capture import TaskFailed, clamp_retry_after
from swarm.model import Reason

_IMPERVA: Final = b"Incapsula incident ID"
#: Headers that mark a challenge response, with their values. An empty set matches any value.
_CHALLENGE_HEADERS: Final[Mapping[str, frozenset[str]]] = {
    # developers.cloudflare.com/cloudflare-challenges/challenge-types/challenge-pages/detect-response
    "cf-mitigated": frozenset({"challenge"}),
    # docs.aws.amazon.com/waf/latest/developerguide/waf-captcha-and-challenge-actions.html
    "x-amzn-waf-action": frozenset({"challenge", "captcha"}),
    # docs.datadome.co/reference/validate-request; X-DataDome is no signal, because normal pages have it too
    "x-dd-b": frozenset(),
    "x-vercel-mitigated": frozenset({"challenge", "deny"}),
}
#: Markers in the body of a challenge page, and the statuses it is served with.
_BLOCK_PAGES: Final[Mapping[bytes, frozenset[int]]] = {
    b"_cf_chl_opt": frozenset({403, 503}),  # Cloudflare's challenge; /cdn-cgi/challenge-platform/ is on ordinary pages
    b"captcha-delivery.com": frozenset({401, 403}),  # DataDome, statuses as in its reference above
    # HUMAN: docs.humansecurity.com/applications-and-accounts/docs/supported-features-fce
    b"px-captcha": frozenset({403}),
    _IMPERVA: frozenset({403}),
    # Anubis. A page that quotes the tag has to escape it.
    b'<script id="anubis_challenge"': frozenset({200, 401, 403}),
}
#: Imperva also serves its challenge with status 200. Ordinary pages that quote the marker are longer than this.
_MAX_IMPERVA_PAGE_BYTES: Final = 2 * 1024
#: Challenge pages have their marker near the start.
_MAX_SCANNED_BYTES: Final = 64 * 1024
_TOO_MANY_REQUESTS: Final = 429
_RATE_LIMITED: Final = "429 Too Many Requests"
#: The first wait after a 429 without ``Retry-After``, which is what nginx sends.
DEFAULT_WAIT_S: Final = 5.0


def why_blocked(status: int, headers: Mapping[str, str], body: bytes) -> str | None:
    """Describe the challenge or rate limit in a response, or return None if there is none.

    Args:
        status: The HTTP status.
        headers: All response headers, with lowercase names.
        body: The decompressed body.
    """
    for name, values in _CHALLENGE_HEADERS.items():
        value = headers.get(name)
        if value is not None and (not values or value.strip().lower() in values):
            return f"a challenge page ({name}: {value[:40]})"
    for marker, statuses in _BLOCK_PAGES.items():
        if status in statuses and marker in body[:_MAX_SCANNED_BYTES]:
            return f"a challenge page ({marker.decode()})"
    if len(body) <= _MAX_IMPERVA_PAGE_BYTES and _IMPERVA in body:
        return f"a challenge page ({_IMPERVA.decode()})"
    return _RATE_LIMITED if status == _TOO_MANY_REQUESTS else None


def raise_if_blocked(url: str, status: int, headers: Mapping[str, str], body: bytes, *, now: float) -> None:
    """Raise ``TaskFailed`` for a challenge or a rate limit. The root recognizes a rate limit by its wait."""
    block = why_blocked(status, headers, body)
    if block is None:
        return
    wait_s = retry_after(headers, now=now)
    if wait_s is None and block == _RATE_LIMITED:
        wait_s = DEFAULT_WAIT_S
    raise TaskFailed(Reason.BLOCKED, f"{url[:300]} responded with {block}", retry_after_s=wait_s)


def retry_after(headers: Mapping[str, str], *, now: float) -> float | None:
    """Return the ``Retry-After`` delay in seconds, or None if it is missing or invalid.

    A date is compared with the response's ``Date`` header, so clock skew has no effect.

    Args:
        headers: The response headers, with lowercase names.
        now: The current Unix time, for responses without a ``Date`` header.
    """
    value = headers.get("retry-after", "").strip()
    if not value:
        return None
    try:
        wait_s = (
            float(value)
            if value.isascii() and value[0].isdigit()
            else _parse_http_date(value) - _response_time(headers, now)
        )
    except (ValueError, OverflowError):
        return None
    return clamp_retry_after(wait_s)


def _response_time(headers: Mapping[str, str], now: float) -> float:
    try:
        return _parse_http_date(headers.get("date", ""))
    except ValueError:
        return now


def _parse_http_date(text: str) -> float:
    moment = email.utils.parsedate_to_datetime(text)
    return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()
