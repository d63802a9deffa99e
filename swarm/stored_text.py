"""Parsers of the project's own messages. No other module may base a decision on a message's wording.

Some facts exist only in text that a release has stored or still sends, such as the ``detail`` of a failure. The
wording that is matched here is therefore a data format. Give a new fact a field instead.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

#: The start of a failure message that goes on to name the proxy's address.
PROXY_FAILURE: Final = "cannot reach the proxy"
#: The end of the detail of a duplicate whose URL redirects permanently.
MOVED_DETAIL: Final = " (moved permanently)"
#: The starts of a detail that names the URL under which the baseline of an incremental crawl had a page's rows.
SAME_PAGE_DETAIL: Final = "the baseline has the same page at "
SAME_TEXT_DETAIL: Final = "the baseline has the same text at "
#: The start of a detail that lists the required fields that a page lacks.
MISSING_FIELDS: Final = "nothing found for "
TRACEBACK_SEPARATOR: Final = "; traceback: "
FRAME_SEPARATOR: Final = " > "

_RETURNED_STATUS: Final = re.compile(r" returned HTTP (\d{3})")
_PRIVATE_ADDRESS: Final = re.compile(r" is (?:(?:\S+, )?a [\w -]+ address|a name in a private network)")
_UNCHECKED_PAGES: Final = re.compile(r"earlier pages of worker (0x\w{40}) in doubt: (\d{1,9})")
_TASK_ID: Final = re.compile(r"[0-9a-f-]{36}")
_EXCLUDED_WORKER: Final = re.compile(r"(?:^|; )(worker [^;]+ was excluded from the site: [^;]+)")
_DIFFERING_PAGES: Final = re.compile(r"(?:^|; )pages that differ between workers: (\d+), such as ([^;]+)")
_WORD: Final = re.compile(r"\w(?:[\w./:-]*\w)?")
#: The wording of 0.8.0.
_UNVERIFIED_PAGES: Final = re.compile(r"(?:^|; )pages of worker (.+?) that may not be the site's: (\d+)")
_ANY_STATUS: Final = re.compile(r"\b(?:answered|returned|HTTP) (\d{3})\b")


def describe_excluded_worker(name: str, why: str) -> str:
    return f"worker {name} was excluded from the site: {why}"


def describe_differing_pages(count: int, url: str, excerpts: Iterable[str]) -> str:
    """Count pages, and quote two versions of one. Only words are kept, so a site's text cannot pose as a statement."""
    versions = " and ".join(f'"{" ".join(_WORD.findall(text))}"' for text in excerpts)
    return f"pages that differ between workers: {count}, such as {url[:300].replace(';', '%3B')}: {versions}"


def read_excluded_workers(detail: str) -> list[str]:
    """Return the statements of ``describe_excluded_worker`` in a completed task's detail."""
    return _EXCLUDED_WORKER.findall(detail)


def read_unverified_pages(detail: str) -> list[tuple[int, str]]:
    """Return the number of pages in doubt and an example, for each such statement in a completed task's detail."""
    differing = [(int(count), example) for count, example in _DIFFERING_PAGES.findall(detail)]
    return differing + [(int(count), f"a page of worker {name}") for name, count in _UNVERIFIED_PAGES.findall(detail)]


def read_returned_status(detail: str) -> int | None:
    """Return the status in a detail of the form ``URL returned HTTP 404``."""
    match = _RETURNED_STATUS.search(detail)
    return int(match[1]) if match else None


def read_any_status(detail: str) -> int | None:
    """Return the first HTTP status in a detail, in the wording of any release."""
    match = _ANY_STATUS.search(detail)
    return int(match[1]) if match else None


def add_unchecked_pages(detail: str | None, counts: Iterable[tuple[str, int]]) -> str | None:
    """Extend a task's detail with the number of pages that each worker had completed before it failed a check."""
    notes = [f"earlier pages of worker {worker} in doubt: {count}" for worker, count in counts]
    return "; ".join(filter(None, (detail, *notes))) if notes else detail


def read_unchecked_pages(detail: str) -> list[tuple[str, int]]:
    """Return the counts that ``add_unchecked_pages`` has added."""
    return [(worker, int(count)) for worker, count in _UNCHECKED_PAGES.findall(detail)]


def is_unresolved_host(detail: str) -> bool:
    """Return whether an address was refused because the worker could not resolve its host."""
    return "--allow-unresolved" in detail


def names_private_address(detail: str) -> bool:
    """Return whether a login failed because its host is on this machine or in a private network."""
    return _PRIVATE_ADDRESS.search(detail) is not None


def names_proxy(detail: str) -> bool:
    """Return whether a detail contains the address of a proxy, which may be private."""
    return PROXY_FAILURE in detail


def is_permanent_redirect(detail: str) -> bool:
    """Return whether the URL of a duplicate redirects permanently to the original's."""
    return MOVED_DETAIL in detail


def read_original_task(detail: str) -> str | None:
    """Return the task that a duplicate's detail names as having the same page."""
    match = _TASK_ID.search(detail)
    return match[0] if match else None


def read_baseline_url(detail: str) -> tuple[str | None, bool]:
    """Return the other URL under which the baseline had a page, and whether only their texts are known to match."""
    for prefix in (SAME_PAGE_DETAIL, SAME_TEXT_DETAIL):
        if detail.startswith(prefix):
            return detail.removeprefix(prefix).partition("; ")[0], prefix == SAME_TEXT_DETAIL
    return None, False


def remove_url(detail: str, url: str) -> str:
    """Remove the URL that a failure's detail starts with, to show the detail beside that URL."""
    first, _, rest = detail.partition(" ")
    return rest if first in (url, f"{url}:") else detail


def read_missing_fields(detail: str, required: Iterable[str]) -> list[str]:
    """Return the required fields that a detail lists as missing. Names may contain commas."""
    if not detail.startswith(MISSING_FIELDS):
        return []
    rest = f"{detail.removeprefix(MISSING_FIELDS)}, "
    missing = []
    for name in required:
        if rest.startswith(f"{name}, "):
            missing.append(name)
            rest = rest.removeprefix(f"{name}, ")
    return missing


def split_traceback(detail: str) -> tuple[str, list[str]]:
    """Return the error and the frames of a detail, which may have none."""
    error, found, frames = detail.rpartition(TRACEBACK_SEPARATOR)
    return (error, frames.split(FRAME_SEPARATOR)) if found else (detail, [])


def split_exception(detail: str) -> tuple[str, str, list[str]]:
    """Return the type's name, the message and the frames in the detail of an ``executor_error``.

    The name is empty if the detail does not describe an exception.
    """
    error, frames = split_traceback(detail)
    name, _, message = error.partition(": ")
    return (name, message, frames) if name.isidentifier() else ("", error, frames)


def read_error_reasons(error: str) -> list[str]:
    """Return the codes in a joined row's ``_error``, whose format is ``CODE: DETAIL; CODE: DETAIL``."""
    return [part.partition(":")[0] for part in error.split("; ")] if error else []


def read_rate_limit(message: str) -> str:
    """Return the message of a ``host_paced`` refusal without the time until the next request."""
    return message.partition(";")[0]


def states_delay(message: str, delay_s: float) -> bool:
    """Return whether a refusal's message already gives its delay."""
    return f"{delay_s:.0f} s" in message


def remove_variable_words(message: str) -> str:
    """Remove times, IDs, hosts and URLs, so that messages of the same kind are equal."""
    return re.sub(r"\S*[0-9./]\S*", "", message)


def names_unknown_field(message: str) -> bool:
    """Return whether the decoder of a task's spec rejected a field that it does not know."""
    return "unknown field" in message


def read_revocation_reason(close_reason: str) -> str:
    """Return the operator's reason from a WebSocket close frame, whose format is ``CODE: REASON``."""
    return close_reason.partition(": ")[2].strip()


def read_alert_job(subject: str) -> str:
    """Return the job in the subject of a ``field_dropped`` alert, whose format is ``FIELD of JOB``."""
    return subject.rpartition(" of ")[2]
