"""A cookie jar that follows RFC 6265bis.

A worker loads it with the job's cookies from a grant, and sends the changes back to the root.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence

import attrs
import msgspec

from swarm.apps.crawler.web.cookie_rules import (
    CookieUrl,
    StoredCookie,
    identify,
    is_oversized,
    is_sent_to,
    is_shadowing,
    parse_set_cookie,
)
from swarm.content.losses import LossCode, LossLog
from swarm.wire import MAX_COOKIE_AGE_S, MAX_COOKIES, Cookie


class Cookies:
    """The cookies of one task, starting with those ``saved`` by earlier tasks.

    ``agent`` is the User-Agent of all tasks that share the cookies, because sites bind sessions to it.
    Cookies that exceed a limit are counted in ``losses``.
    """

    def __init__(
        self, saved: Iterable[Cookie] = (), *, agent: str | None = None, losses: LossLog | None = None
    ) -> None:
        self.agent = agent
        #: In order of creation.
        self._jar = {identify(cookie): _from_wire(cookie) for cookie in saved}
        self._saved = dict(self._jar)
        self._losses = losses or LossLog()

    def extract(self, url: str, set_cookies: Sequence[str]) -> None:
        """Apply the ``Set-Cookie`` headers of a response from ``url``."""
        if not set_cookies:
            return
        source, now = CookieUrl.parse(url), time.time()
        protected = [] if source.is_secure else [cookie for cookie in self.list_unexpired() if cookie.secure]
        self._losses.add(LossCode.DROPPED_COOKIE, len(set_cookies[MAX_COOKIES:]))
        self._losses.add(LossCode.OVERSIZED_COOKIE, sum(map(is_oversized, set_cookies[:MAX_COOKIES])))
        for header in set_cookies[:MAX_COOKIES]:
            cookie = parse_set_cookie(header, source, now=now)
            if cookie is None or any(is_shadowing(cookie, old) for old in protected):
                continue
            if cookie.expires > now:
                self._jar[identify(cookie)] = cookie
            else:
                self._jar.pop(identify(cookie), None)

    def headers_for(self, url: str) -> list[str]:
        """Return the ``Cookie`` header for a request, or an empty list if no cookie applies."""
        if not self._jar:
            return []
        target = CookieUrl.parse(url)
        cookies = [cookie for cookie in self.list_unexpired() if is_sent_to(cookie, target)]
        cookies.sort(key=lambda cookie: -len(cookie.path))
        pairs = [cookie.name if cookie.value is None else f"{cookie.name}={cookie.value}" for cookie in cookies]
        return ["; ".join(pairs)] if pairs else []

    def take_changes(self) -> tuple[Cookie, ...]:
        """Return the cookies that sites have set or deleted since the previous call."""
        saved, self._saved = self._saved, dict(self._jar)
        changes = []
        for key, cookie in (saved | self._jar).items():
            try:
                if key not in self._jar:
                    changes.append(_to_wire(cookie, max_age_s=0))
                elif key not in saved or _has_changed(saved[key], cookie):
                    changes.append(_to_wire(cookie, max_age_s=_remaining_s(cookie)))
            except msgspec.ValidationError:  # too long for the root: it lasts only for this task
                self._losses.add(LossCode.DROPPED_COOKIE)
        self._losses.add(LossCode.DROPPED_COOKIE, len(changes[MAX_COOKIES:]))
        return tuple(changes[:MAX_COOKIES])

    def list_all(self) -> tuple[Cookie, ...]:
        """Return the valid cookies in the jar."""
        self._saved = {}
        return self.take_changes()

    def list_unexpired(self) -> list[StoredCookie]:
        """Return the current cookies without affecting ``take_changes``."""
        now = time.time()
        return [cookie for cookie in self._jar.values() if cookie.expires > now]


def is_http_only(cookie: StoredCookie) -> bool:
    """Return whether a cookie is hidden from scripts."""
    return cookie.http_only


def _has_changed(old: StoredCookie, new: StoredCookie) -> bool:
    # Many sites extend the expiry with every response. That is worth saving only once half the lifetime has passed.
    return attrs.evolve(old, expires=new.expires) != new or _remaining_s(new) > 2 * _remaining_s(old)


def _remaining_s(cookie: StoredCookie) -> float:
    return min(max(round(cookie.expires - time.time(), 3), 0), MAX_COOKIE_AGE_S)


def _to_wire(cookie: StoredCookie, *, max_age_s: float) -> Cookie:
    return msgspec.convert(attrs.asdict(cookie) | {"max_age_s": max_age_s}, Cookie)


def _from_wire(cookie: Cookie) -> StoredCookie:
    fields = msgspec.structs.asdict(cookie)
    return StoredCookie(expires=time.time() + fields.pop("max_age_s"), **fields)
