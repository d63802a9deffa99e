"""Cookie files in the Netscape format of curl and wget, or in the JSON of browser extensions and Playwright."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import msgspec

from swarm.errors import ConfigurationError
from swarm.system.net.urls import canonical, normalize_escapes

#: curl marks HttpOnly cookies with a prefix that looks like a comment.
_HTTP_ONLY: Final = "#HttpOnly_"
_FLAGS: Final = {"TRUE": True, "FALSE": False}
_FIELDS: Final = 7
_JSON_START: Final = re.compile(r"\s*(?:\[\s*[{\]]|\{\s*\")")


class JarCookie(NamedTuple):
    """One line of a cookie file. ``expires_at`` is a Unix time, or at most 0 for a session cookie."""

    domain: str
    includes_subdomains: bool
    path: str
    is_secure: bool
    expires_at: float
    name: str
    value: str


class _JsonCookie(msgspec.Struct, rename="camel"):
    name: str
    value: str
    domain: str
    path: str = "/"
    secure: bool = False
    host_only: bool | None = None
    #: Extensions use the first of these, and Playwright the second.
    expiration_date: float | None = None
    expires: float | None = None


class _JsonJar(msgspec.Struct):
    cookies: list[_JsonCookie]


def is_cookie_jar(lines: Sequence[str]) -> bool:
    """Return True if the lines are from a cookie file, as opposed to a ``Cookie`` header."""
    if _JSON_START.match("".join(lines)):
        return True
    return any((line.startswith("#") and "HTTP Cookie File" in line) or _parse_line(line) for line in lines)


def read_cookie_jar(lines: Sequence[str], *, source: str) -> Iterator[JarCookie]:
    """Yield a file's cookies, or raise ``ConfigurationError`` at a damaged line."""
    if _JSON_START.match(text := "".join(lines)):
        yield from _read_json(text, source=source)
        return
    for number, line in enumerate(lines, 1):
        if cookie := _parse_line(line):
            yield cookie
        elif line.strip() and not line.strip().removeprefix(_HTTP_ONLY).startswith("#"):
            raise ConfigurationError(  # do not print the line, which may contain a secret
                f"--cookie {source}: line {number} is not a valid cookie",
                hint=f"a cookie file has {_FIELDS} tab-separated fields per line, as written by: curl -c FILE",
            )


def _read_json(text: str, *, source: str) -> Iterator[JarCookie]:
    try:
        jar = msgspec.json.decode(text, type=list[_JsonCookie] | _JsonJar)
    except (msgspec.DecodeError, UnicodeError) as exc:
        raise ConfigurationError(
            f"--cookie {source}: cannot read the JSON as a list of cookies: {exc}",
            hint="export the cookies in the Netscape format (cookies.txt)",
        ) from exc
    for cookie in jar.cookies if isinstance(jar, _JsonJar) else jar:
        yield JarCookie(
            domain=cookie.domain.lstrip(".").lower(),
            includes_subdomains=cookie.domain.startswith(".") or cookie.host_only is False,
            path=cookie.path,
            is_secure=cookie.secure,
            expires_at=cookie.expiration_date or cookie.expires or 0,
            name=cookie.name,
            value=cookie.value,
        )


def select_cookies(jar: Sequence[JarCookie], url: str, *, now: float) -> tuple[dict[str, str], Counter[str]]:
    """Return the cookies for a URL's site, and the number of other cookies by the reason for omitting them.

    A job's cookies apply to a whole site. Paths only decide between cookies of the same name.
    """
    from swarm.apps.crawler.web.cookie_rules import CookieUrl, matches_domain, matches_path

    target = CookieUrl.parse(canonical(url) if url else "")
    site = target.host.strip("[]").removeprefix("www.")
    cookies: dict[str, str] = {}
    omitted: Counter[str] = Counter()

    def rank(cookie: JarCookie) -> tuple[bool, int]:
        """Put the most specific cookie for the URL first."""
        return not matches_path(target.path, normalize_escapes(cookie.path)), -len(cookie.path)

    for cookie in sorted(jar, key=rank):
        is_shared = cookie.includes_subdomains and matches_domain(target.host, f".{cookie.domain}")
        if site != cookie.domain.removeprefix("www.") and not is_shared:
            omitted["for other sites"] += 1
        elif 0 < cookie.expires_at <= now:
            omitted["expired"] += 1
        elif cookie.is_secure and not target.is_secure:
            omitted["for HTTPS only"] += 1
        elif cookies.setdefault(cookie.name, cookie.value) != cookie.value:
            omitted["with a repeated name"] += 1
    return cookies, omitted


def _parse_line(line: str) -> JarCookie | None:
    line = line.strip().removeprefix(_HTTP_ONLY)
    # Copying a file from a terminal turns its tabs into spaces.
    fields = line.split("\t") if "\t" in line else line.split(maxsplit=_FIELDS - 1)
    if line.startswith("#") or len(fields) not in (_FIELDS - 1, _FIELDS):  # the value may be empty
        return None
    domain, subdomains, path, secure, expires, name, value, *_ = (*map(str.strip, fields), "")
    try:
        flags = _FLAGS[subdomains.upper()], _FLAGS[secure.upper()]
        expires_at = float(expires or 0)
    except (KeyError, ValueError):
        return None
    host = domain.lstrip(".").lower()
    host = host.partition(":")[0] if host.count(":") == 1 else host  # wget includes the port
    return JarCookie(host, flags[0], path, flags[1], expires_at, name, value)
