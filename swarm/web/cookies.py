"""A cookie jar with the host, path and ``Secure`` rules of browsers.

A worker loads it with the job's cookies from a grant, and sends the changes back to the root.
"""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Iterable, Sequence
from email.message import Message
from http import cookiejar
from urllib.request import Request

import msgspec

from swarm.wire import MAX_COOKIE_AGE_S, MAX_COOKIES, Cookie


class _Response:
    """The part of a response that ``http.cookiejar`` reads."""

    def __init__(self, set_cookies: Sequence[str]) -> None:
        self._headers = Message()
        for value in set_cookies:
            self._headers["Set-Cookie"] = value

    def info(self) -> Message:
        return self._headers


class Cookies:
    """The cookies of one task, starting with those ``saved`` by earlier tasks."""

    def __init__(self, saved: Iterable[Cookie] = ()) -> None:
        # A cookie without Domain is for its host only, and no cookie may cover all of co.uk.
        policy = cookiejar.DefaultCookiePolicy
        self._jar = cookiejar.CookieJar(policy(strict_domain=True, strict_ns_domain=policy.DomainStrictNonDomain))
        for cookie in saved:
            self._jar.set_cookie(_from_wire(cookie))
        self._saved = self._snapshot()

    def extract(self, url: str, set_cookies: Sequence[str]) -> None:
        """Apply the ``Set-Cookie`` headers of a response from ``url``."""
        if set_cookies:
            self._jar.extract_cookies(_Response(set_cookies[:MAX_COOKIES]), Request(url))  # type: ignore[arg-type]  # noqa: S310

    def headers_for(self, url: str) -> list[str]:
        """Return the ``Cookie`` header for a request, or an empty list if no cookie applies."""
        if not self._jar:
            return []
        request = Request(url)  # noqa: S310 -- it is never opened
        self._jar.add_cookie_header(request)
        cookie = request.get_header("Cookie", "").strip()
        return [cookie] if cookie else []

    def take_changes(self) -> tuple[Cookie, ...]:
        """Return the cookies that sites have set or deleted since the previous call."""
        saved, self._saved = self._saved, self._snapshot()
        changes = []
        for key, cookie in (saved | self._saved).items():
            with contextlib.suppress(msgspec.ValidationError):  # browsers ignore oversized and malformed cookies too
                if key not in self._saved:
                    if not cookie.is_expired():
                        changes.append(_to_wire(cookie, max_age_s=0))
                elif key not in saved or _has_changed(saved[key], cookie):
                    changes.append(_to_wire(cookie, max_age_s=_remaining_s(cookie)))
        return tuple(changes[:MAX_COOKIES])

    def list_all(self) -> tuple[Cookie, ...]:
        """Return the valid cookies in the jar."""
        self._saved = {}
        return self.take_changes()

    def list_unexpired(self) -> list[cookiejar.Cookie]:
        """Return the current cookies without affecting ``take_changes``."""
        return [cookie for cookie in self._jar if not cookie.is_expired()]

    def _snapshot(self) -> dict[tuple[str, str, str], cookiejar.Cookie]:
        return {(cookie.domain, cookie.path, cookie.name): cookie for cookie in self._jar}


def is_http_only(cookie: cookiejar.Cookie) -> bool:
    """Return whether a cookie is hidden from scripts. ``http.cookiejar`` keeps the site's spelling of the attribute."""
    return any(
        map(cookie.has_nonstandard_attr, ("HttpOnly", "httponly", "httpOnly", "Httponly", "HTTPOnly", "HTTPONLY"))
    )


def _has_changed(old: cookiejar.Cookie, new: cookiejar.Cookie) -> bool:
    # Many sites extend the expiry with every response. That is worth saving only once half the lifetime has passed.
    return (old.value, old.secure) != (new.value, new.secure) or _remaining_s(new) > 2 * _remaining_s(old)


def _remaining_s(cookie: cookiejar.Cookie) -> int:
    if cookie.expires is None:
        return MAX_COOKIE_AGE_S
    return min(max(cookie.expires - int(time.time()), 0), MAX_COOKIE_AGE_S)


def _to_wire(cookie: cookiejar.Cookie, *, max_age_s: float) -> Cookie:
    fields = {name: getattr(cookie, name) for name in ("name", "value", "domain", "path")}
    flags = {"secure": bool(cookie.secure), "http_only": is_http_only(cookie)}
    return msgspec.convert({**fields, **flags, "max_age_s": max_age_s}, Cookie)


def _from_wire(cookie: Cookie) -> cookiejar.Cookie:
    return cookiejar.Cookie(
        version=0,
        name=cookie.name,
        value=cookie.value,
        port=None,
        port_specified=False,
        domain=cookie.domain,
        domain_specified=cookie.domain.startswith("."),
        domain_initial_dot=False,
        path=cookie.path,
        path_specified=True,
        secure=cookie.secure,
        expires=math.ceil(time.time() + cookie.max_age_s),
        discard=False,
        comment=None,
        comment_url=None,
        rest={"HttpOnly": ""} if cookie.http_only else {},
    )
