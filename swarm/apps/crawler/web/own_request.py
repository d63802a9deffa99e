"""A job's request options: method, headers, cookies, body and proxy.

Except for the proxy, options are sent only to the sites they were given for. They are dropped on a redirect to another
site or from https to http. They cannot change the crawler's identity or the encodings that it accepts.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlsplit

import attrs
import msgspec

from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.transfer import Hop, RequestParts
from swarm.content.capture import TaskFailed
from swarm.errors import MalformedInput
from swarm.model import Reason
from swarm.system.net.proxy import proxy_of
from swarm.system.net.urls import canonical, keep_spelling, origin_of
from swarm.wire import RequestOptions
from swarm.wire.fetching import MAX_BODY_BYTES

#: The options of a plain GET.
PLAIN: Final = RequestOptions()

#: RFC 9110's token.
_NAME: Final = re.compile(r"[-!#$%&'*+.^_`|~0-9A-Za-z]{1,256}")
#: Latin-1 without line breaks.
_VALUE: Final = re.compile(r"[\t\x20-\x7e\x80-\xff]*")
#: Browsers send any text in a cookie, other than control characters and the separator.
_COOKIE_TEXT: Final = re.compile(r"[^;\x00-\x08\x0a-\x1f\x7f\ud800-\udfff]*")
_MAX_COOKIE_NAME_CHARS: Final = 256
#: Headers that the downloader controls.
_RESERVED_HEADER: Final = re.compile(
    "accept-encoding|connection|content-length|expect|forwarded|host|if-.*|keep-alive|proxy-.*|range|te|trailer|"
    "transfer-encoding|upgrade|via"
)
#: Headers that would impersonate a browser or a proxy's client.
_IMPERSONATING_HEADER: Final = re.compile("sec-.*|x-forwarded-.*|x-real-ip")
#: Headers that only an exchange may set, because its requester handles cookies, caching and partial responses.
_EXCHANGE_HEADER: Final = re.compile("cookie|if-.*|range")
#: Redirects that browsers follow with GET.
_SEE_OTHER: Final = frozenset({301, 302, 303})
_FORM: Final = "application/x-www-form-urlencoded"


def check_options(options: RequestOptions) -> None:
    """Reject options that are invalid or that a requester may not set.

    Raises:
        MalformedInput: An option is rejected. The message never includes a header's or cookie's value.
    """
    for name, value in options.headers.items():
        if not _NAME.fullmatch(name):
            raise MalformedInput("a header name contains invalid characters")
        if name.lower() == "user-agent":
            raise MalformedInput("the User-Agent header cannot be changed; identify yourself with the contact setting")
        if name.lower() == "cookie" and not options.is_exchange:
            raise MalformedInput("the Cookie header cannot be set; use the cookie option instead")
        if is_reserved_header(name, is_exchange=options.is_exchange):
            raise MalformedInput(f"the {name} header cannot be set")
        if not _VALUE.fullmatch(value) or value != value.strip():
            raise MalformedInput(f"the {name} header contains invalid characters")
    for name, value in options.cookies.items():
        _check_cookie(name, value)
    if options.is_exchange:
        if options.cookies or options.sites:
            raise MalformedInput("an exchange cannot have cookies or sites; set the Cookie header instead")
    elif options.method not in ("GET", "POST"):
        raise MalformedInput(f"only exchange tasks support the {options.method} method")
    elif options.body and options.method != "POST":
        raise MalformedInput(f"a {options.method} request cannot have a body")
    elif len(options.body) > MAX_BODY_BYTES:
        raise MalformedInput(f"the body can be at most {MAX_BODY_BYTES} bytes long")
    if options.sites and options.method != "GET":
        raise MalformedInput(f"sites cannot be set for a {options.method}, which is sent only to its task's site")
    for site in options.sites:
        canonical(site)
    if options.login is not None:
        canonical(options.login.url)
        if not options.login.fields:
            raise MalformedInput("a login needs fields, such as the user name and the password")
        if options.is_exchange or not options.cookie_jar:
            raise MalformedInput("a login needs the cookie jar")
    if options.proxy is not None:
        proxy_of(options.proxy)


def _check_cookie(name: str, value: str) -> None:
    if "=" in name or len(name) > _MAX_COOKIE_NAME_CHARS or not _COOKIE_TEXT.fullmatch(name):
        raise MalformedInput("a cookie name contains invalid characters")
    if not _COOKIE_TEXT.fullmatch(value):
        raise MalformedInput(f"the cookie {name!r} contains invalid characters")


def is_reserved_header(name: str, *, is_exchange: bool = False) -> bool:
    """Return whether requesters are not allowed to set a header."""
    name = name.lower()
    if is_exchange and _EXCHANGE_HEADER.fullmatch(name):
        return False
    return name == "user-agent" or bool(_RESERVED_HEADER.fullmatch(name) or _IMPERSONATING_HEADER.fullmatch(name))


def read_options(values: Mapping[str, Any]) -> RequestOptions:
    """Convert a mapping to validated request options.

    Raises:
        MalformedInput: An option is invalid or not allowed.
    """
    try:
        options = msgspec.convert(values, RequestOptions)
    except msgspec.ValidationError as exc:
        raise MalformedInput(str(exc)) from exc
    check_options(options)
    return options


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
