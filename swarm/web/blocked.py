"""Detection of rate limits and challenge pages.

A 429, or a challenge in place of the content, concerns the whole site: it is reported, the worker waits, and nothing
tries to get around it. Protection services also leave their headers and scripts on ordinary pages, which are no block.
A plain 403 concerns one page, unless ``swarm.worker.site_check`` finds otherwise.
"""

from __future__ import annotations

import email.utils
import math
from collections.abc import Mapping
from datetime import UTC
from typing import Final

from swarm.model import Reason
from swarm.web.capture import TaskFailed

#: What a site asks for is honoured up to a day; beyond that the root's own cooling off decides.
MAX_RETRY_AFTER_S: Final = 86_400.0

_IMPERVA: Final = b"Incapsula incident ID"
#: Headers that an answer has only where it isn't the page, with the values that say so; none are listed where any does.
_CHALLENGE_HEADERS: Final[Mapping[str, frozenset[str]]] = {
    # developers.cloudflare.com/cloudflare-challenges/challenge-types/challenge-pages/detect-response
    "cf-mitigated": frozenset({"challenge"}),
    # docs.aws.amazon.com/waf/latest/developerguide/waf-captcha-and-challenge-actions.html
    "x-amzn-waf-action": frozenset({"challenge", "captcha"}),
    # docs.datadome.co/reference/validate-request; its X-DataDome is on each page that it lets through
    "x-dd-b": frozenset(),
    "x-vercel-mitigated": frozenset({"challenge", "deny"}),
}
#: What the page of a block holds, and the statuses that it comes with.
_BLOCK_PAGES: Final[Mapping[bytes, frozenset[int]]] = {
    b"_cf_chl_opt": frozenset({403, 503}),  # Cloudflare's challenge; /cdn-cgi/challenge-platform/ is on ordinary pages
    b"captcha-delivery.com": frozenset({401, 403}),  # DataDome, statuses as in its reference above
    b"px-captcha": frozenset(
        {403}
    ),  # HUMAN: docs.humansecurity.com/applications-and-accounts/docs/supported-features-fce
    _IMPERVA: frozenset({403}),
}
#: Imperva sends its page with a 200, too; no other page that says this is so short.
_BARE_PAGE_BYTES: Final = 2 * 1024
#: Challenge pages are short, and name themselves early.
_LOOKED_AT_BYTES: Final = 64 * 1024
_TOO_MANY_REQUESTS: Final = 429
_RATE_LIMITED: Final = "429 Too Many Requests"
#: The first wait after a 429 without ``Retry-After``, which is what nginx sends.
_DEFAULT_WAIT_S: Final = 5.0


def why_blocked(status: int, headers: Mapping[str, str], body: bytes) -> str | None:
    """Say how a site told us to stop, in words for the task's detail; None where it didn't.

    Args:
        status: of the answer.
        headers: all of them, lower-case names.
        body: decoded.
    """
    for name, values in _CHALLENGE_HEADERS.items():
        said = headers.get(name)
        if said is not None and (not values or said.strip().lower() in values):
            return f"a challenge page ({name}: {said[:40]})"
    for mark, statuses in _BLOCK_PAGES.items():
        if status in statuses and mark in body[:_LOOKED_AT_BYTES]:
            return f"a challenge page ({mark.decode()})"
    if len(body) <= _BARE_PAGE_BYTES and _IMPERVA in body:
        return f"a challenge page ({_IMPERVA.decode()})"
    return _RATE_LIMITED if status == _TOO_MANY_REQUESTS else None


def raise_if_blocked(url: str, status: int, headers: Mapping[str, str], body: bytes, *, now: float) -> None:
    """Raise ``TaskFailed`` for a challenge or a rate limit. The root recognizes a rate limit by its wait."""
    why = why_blocked(status, headers, body)
    if why is None:
        return
    wait_s = retry_after(headers, now=now)
    if wait_s is None and why == _RATE_LIMITED:
        wait_s = _DEFAULT_WAIT_S
    raise TaskFailed(Reason.BLOCKED, f"{url[:300]} answered with {why}", retry_after_s=wait_s)


def retry_after(headers: Mapping[str, str], *, now: float) -> float | None:
    """How long the site asks to be left alone, seconds.

    Args:
        headers: lower-case names; ``retry-after`` is a number of seconds or a date, which is read against the
            answer's own ``date`` where there is one, so that a wrong clock on either side doesn't matter.
        now: Unix seconds, for answers without a date.
    """
    said = headers.get("retry-after", "").strip()
    if not said:
        return None
    try:
        wait_s = float(said) if said.isascii() and said[0].isdigit() else _date(said) - _answered_at(headers, now)
    except (ValueError, OverflowError):
        return None
    return heeded(wait_s)


def heeded(wait_s: float) -> float | None:
    """What is heeded of a wait that somebody asks for, seconds; None where it isn't one."""
    return min(max(wait_s, 0.0), MAX_RETRY_AFTER_S) if math.isfinite(wait_s) else None


def _answered_at(headers: Mapping[str, str], now: float) -> float:
    try:
        return _date(headers.get("date", ""))
    except ValueError:
        return now


def _date(text: str) -> float:
    moment = email.utils.parsedate_to_datetime(text)
    return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()
