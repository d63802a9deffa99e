"""The problems of one page, and the rules for which of them fail it.

A temporary error in a script or data request to the page's own site fails the page, because a retry may complete it.
Other problems are ranked by how likely they are to cost content: most pages load trackers that robots.txt disallows, or
probe for files that do not exist.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from swarm.apps.crawler.browser.feeds import Feeds
from swarm.apps.crawler.browser.model import RENDER_TIMEOUT
from swarm.content.capture import TaskFailed
from swarm.content.login import LOGIN_REQUIRED
from swarm.model import RETRYABLE_REASONS, Reason

MAX_WARNINGS: Final = 10
_MAX_URL_CHARS: Final = 150
#: These would recur: a long poll, or a subdomain that no longer exists. The page's own host has just been resolved.
_LASTING_REASONS: Final = frozenset({RENDER_TIMEOUT, Reason.DNS})


class Severity(enum.Enum):
    """The field of ``RenderedPage`` that a problem belongs in."""

    WARNING = enum.auto()
    DOUBT = enum.auto()
    NOTICE = enum.auto()


class _Failure(NamedTuple):
    error: TaskFailed
    is_data: bool
    #: Any visitor would get this response, so the page is probably built for it.
    is_ordinary: bool


class Problems:
    """The problems and failed requests of the page at ``url``."""

    def __init__(self, url: str) -> None:
        self.feeds = Feeds()
        self._domain = _guess_domain(url)
        self._messages: dict[str, Severity] = {}
        self._failures: dict[str, _Failure] = {}
        self._optional: set[str] = set()

    @property
    def is_unauthorized(self) -> bool:
        """True if the page's own site has asked for a login."""
        return any(one.error.reason == LOGIN_REQUIRED and self._is_own(url) for url, one in self._failures.items())

    def warn(self, message: str) -> None:
        """Record a reason why content may be missing."""
        self._messages[message] = Severity.WARNING

    def add_omission(self, url: str, message: str, severity: Severity = Severity.WARNING) -> None:
        """Record that something was not loaded. ``severity`` applies only if it is on the page's own site."""
        self._messages[message] = severity if self._is_own(url) else Severity.NOTICE

    def add_failure(self, url: str, failure: TaskFailed, *, is_data: bool = True, is_ordinary: bool = False) -> None:
        """Record that a script or data request failed.

        Raises:
            TaskFailed: The page's own site has blocked the request, or its response opts out of the job's purpose.
        """
        if failure.reason in (Reason.BLOCKED, Reason.OPTED_OUT) and self._is_own(url):
            raise failure
        detail = f"the page's request for {shorten_url(url)} failed: {failure.detail.replace(url[:200], 'it')}"
        error = TaskFailed(failure.reason, detail, retryable=failure.retryable)
        self._failures[url] = _Failure(error, is_data, is_ordinary)

    def clear_failure(self, url: str) -> None:
        """Record that a request succeeded, possibly in a retry."""
        self._failures.pop(url, None)

    def mark_optional(self, urls: Iterable[str]) -> None:
        """Record the requests that the site's own scripts do not depend on."""
        self._optional.update(urls)

    def raise_if_temporary(self) -> None:
        """Raise the first failure on the page's own site that a retry may avoid."""
        for url, (failure, *_) in self._failures.items():
            is_temporary = failure.retryable or failure.reason in RETRYABLE_REASONS
            if is_temporary and self._is_own(url) and failure.reason not in _LASTING_REASONS:
                raise failure

    def list_failures(self) -> list[TaskFailed]:
        """Return the failed requests, starting with those to the page's own site."""
        return [failure.error for _, failure in self._sort_failures()]

    def list_messages(self, severity: Severity) -> tuple[str, ...]:
        """Return the descriptions of the problems of one severity."""
        messages = [message for message, rank in self._messages.items() if rank is severity]
        messages += [one.error.detail for url, one in self._sort_failures() if self._rank(url, one) is severity]
        messages = [*dict.fromkeys(messages)]
        if len(messages) > MAX_WARNINGS:
            messages[MAX_WARNINGS - 1 :] = [f"the page had {len(messages) - MAX_WARNINGS + 1} more problems"]
        return tuple(messages)

    def _sort_failures(self) -> list[tuple[str, _Failure]]:
        return sorted(self._failures.items(), key=lambda item: not self._is_own(item[0]))

    def _rank(self, url: str, failure: _Failure) -> Severity:
        if url in self.feeds:
            return Severity.WARNING
        if url in self._optional and not self._is_own(url):
            return Severity.NOTICE
        if failure.is_ordinary or not (failure.is_data or self._is_own(url)):
            return Severity.DOUBT
        return Severity.WARNING

    def _is_own(self, url: str) -> bool:
        return _guess_domain(url) == self._domain


def shorten_url(url: str) -> str:
    """Return a URL for a message. Its query is omitted, because it often contains tokens."""
    return url.partition("?")[0].partition("#")[0][:_MAX_URL_CHARS]


def _guess_domain(url: str) -> str:
    """Return ``example.com`` for ``api.example.com``, and ``example.co.uk`` for ``api.example.co.uk``."""
    labels = (urlsplit(url).hostname or "").split(".")
    if labels[-1].isdigit():
        return ".".join(labels)
    has_second_level = len(labels) > 2 and len(labels[-1]) == 2 and labels[-2] in ("ac", "co", "com", "gov", "org")
    return ".".join(labels[-3 if has_second_level else -2 :])
