"""A job's request options: method, headers, cookies, body and proxy.

Except for the proxy, options are sent only to the sites they were given for. They are dropped on a redirect to another
site or from https to http.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from urllib.parse import urlsplit

import attrs

from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.transfer import Hop, RequestParts
from swarm.content.capture import TaskFailed
from swarm.model import Reason
from swarm.system.net.urls import canonical, keep_spelling, origin_of
from swarm.wire import RequestOptions

#: The options of a plain GET.
PLAIN: Final = RequestOptions()

#: Redirects that browsers follow with GET.
_SEE_OTHER: Final = frozenset({301, 302, 303})
_FORM: Final = "application/x-www-form-urlencoded"


class RequestBuilder:
    """A builder for the requests of one redirect chain.

    Args:
        options: The job's validated options.
        url: The first URL.
        cookies: The cookies set by sites, which override the job's.
        referrer: The page that links to the URL. Its origin is sent as the ``Referer``, unless the options set one.
        spelling: The first URL as it was written.
        accept: The ``Accept`` header, unless the options set one.
    """

    def __init__(
        self,
        options: RequestOptions,
        url: str,
        cookies: Cookies,
        *,
        referrer: str | None = None,
        spelling: str | None = None,
        accept: str | None = None,
    ) -> None:
        self._accept = accept
        self._referrer = referrer and origin_of(canonical(referrer)) + "/"
        self._spelling = keep_spelling(url, spelling)
        self._options = options
        self._sites = options.sites or (url,)
        self._cookies = cookies
        self._method, self._body = options.method, options.body

    def build(self, url: str, headers: Mapping[str, str]) -> RequestParts:
        """Build the request for the next hop.

        Args:
            url: The hop's canonical URL.
            headers: Additional headers from the fetcher.
        """
        parts = self._apply_options(url, headers)
        if self._accept and "accept" not in map(str.lower, parts.headers):
            parts = attrs.evolve(parts, headers={"Accept": self._accept, **parts.headers})
        if self._referrer and "referer" not in map(str.lower, parts.headers):
            is_downgrade = self._referrer.startswith("https:") and url.startswith("http:")
            if not is_downgrade:
                parts = attrs.evolve(parts, headers={**parts.headers, "Referer": self._referrer})
        return attrs.evolve(parts, spelling=self._spelling) if self._spelling else parts

    def _apply_options(self, url: str, headers: Mapping[str, str]) -> RequestParts:
        if self._options.is_exchange:
            return RequestParts(method=self._method, headers=self._options.headers, body=self._body, is_exchange=True)
        if self._options is PLAIN or not any(is_same_site(site, url) for site in self._sites):
            return RequestParts(headers=headers)
        jar_names = {
            pair.partition("=")[0] for cookies in self._cookies.headers_for(url) for pair in cookies.split("; ")
        }
        job_cookies = [_format_cookie(*pair) for pair in self._options.cookies.items() if pair[0] not in jar_names]
        merged = {**self._options.headers, **headers}
        if not self._body:
            merged = {name: value for name, value in merged.items() if name.lower() != "content-type"}
        elif not any(name.lower() == "content-type" for name in merged):
            merged["Content-Type"] = "application/json" if self._body.lstrip()[:1] in (b"{", b"[") else _FORM
        return RequestParts(method=self._method, headers=merged, cookies=tuple(job_cookies), body=self._body)

    def follow(self, hop: Hop, target: str) -> None:
        """Update the request for a redirect.

        Raises:
            TaskFailed: With reason ``bad_redirect``, if a POST would be sent to another site.
        """
        self._spelling = hop.location_spelling
        if self._method == "GET":
            return
        if hop.status in _SEE_OTHER or hop.location is None:
            self._method, self._body = "GET", b""
        elif not any(is_same_site(site, target) for site in self._sites):
            raise TaskFailed(Reason.BAD_REDIRECT, f"a {self._method} is redirected to another site, {target[:200]}")


def _format_cookie(name: str, value: str) -> str:
    """Return a cookie as browsers send it: in UTF-8, although headers are written as Latin-1."""
    pair = f"{name}={value}" if name else value
    return pair.encode().decode("latin-1")


def is_same_site(site: str, url: str) -> bool:
    """Return whether a URL has a site's host (ignoring ``www.``) and port, and is no downgrade to http."""
    allowed, target = urlsplit(canonical(site)), urlsplit(url)
    if (allowed.hostname or "").removeprefix("www.") != (target.hostname or "").removeprefix("www."):
        return False
    return allowed.port == target.port and (
        allowed.scheme == target.scheme or (target.scheme == "https" and allowed.port is None)
    )
