"""The cookie rules of RFC 6265bis, as pure functions.

The worker's jar, the root's store and imported cookie files all apply them. Hosts are lowercase ASCII, without a port.
"""

from __future__ import annotations

import functools
import re
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, NamedTuple, Self

import attrs

from swarm.system.net.urls import is_this_machine, normalize_escapes
from swarm.wire import MAX_COOKIE_AGE_S, Cookie

if TYPE_CHECKING:
    from publicsuffixlist import PublicSuffixList

#: The RFC's limits on a cookie's name and value together, and on the value of an attribute.
MAX_PAIR_BYTES: Final = 4_096
MAX_ATTRIBUTE_BYTES: Final = 1_024
#: Stored cookies append this to a host without a dot.
DOTLESS_SUFFIX: Final = ".local"

_BLANKS: Final = " \t"
_CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_URL: Final = re.compile(r"(\w+)://(\[[^\]]*\]|[^/:?#]*)[^/?#]*([^?#]*)")
_MAX_AGE: Final = re.compile(r"-?[0-9]+")
_DATE_DELIMITER: Final = re.compile(r"[\t\x20-\x2f\x3b-\x40\x5b-\x60\x7b-\x7e]+")
_MONTHS: Final = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
#: Each token of a date is the first of these parts that it matches and that is still missing.
_DATE_PARTS: Final = {
    "time": re.compile(r"[0-9]{1,2}:[0-9]{1,2}:[0-9]{1,2}(?![0-9])"),
    "day": re.compile(r"[0-9]{1,2}(?![0-9])"),
    "month": re.compile("|".join(_MONTHS)),
    "year": re.compile(r"[0-9]{2,4}(?![0-9])"),
}
_FIRST_YEAR: Final = 1601


class CookieUrl(NamedTuple):
    """The parts of a URL that decide which cookies it may set and receive."""

    host: str
    path: str
    #: As in browsers, a loopback host is secure without TLS.
    is_secure: bool

    @classmethod
    def parse(cls, url: str) -> Self:
        """Split a canonical URL."""
        match = _URL.match(url)
        scheme, host, path = match.groups() if match else ("", "", "")
        return cls(host.lower(), path or "/", scheme.lower() == "https" or is_this_machine(host.strip("[]")))


@attrs.frozen(kw_only=True)
class StoredCookie:
    """A cookie in a jar. Its fields are those of ``swarm.wire.Cookie``, and ``expires`` is a Unix time.

    A cookie without a name has its text in ``name``, and no ``value``.
    """

    name: str
    value: str | None = attrs.field(repr=False)
    domain: str
    path: str
    expires: float
    secure: bool = False
    http_only: bool = False


def identify(cookie: Cookie | StoredCookie) -> tuple[str, str, str]:
    """Return a key that is equal for cookies that replace each other."""
    return cookie.domain, cookie.path, "" if cookie.value is None else cookie.name


def parse_set_cookie(header: str, url: CookieUrl, *, now: float) -> StoredCookie | None:
    """Parse a ``Set-Cookie`` header from ``url``. Return None if a browser would ignore it."""
    name, value = _split_pair(header)
    if _CONTROL.search(header) or not (name or value) or is_oversized(header):
        return None
    attributes = _parse_attributes(header.split(";")[1:])
    domain = _choose_domain(attributes.get("domain", "").removeprefix(".").lower(), url.host)
    if domain is None:
        return None
    path = attributes.get("path", "")
    cookie = StoredCookie(
        name=name or value,
        value=value if name else None,
        domain=domain,
        # Requests use canonical URLs, whose escapes may differ from those in the site's own links.
        path=normalize_escapes(path) if path.startswith("/") else url.path.rpartition("/")[0] or "/",
        expires=_choose_expiry(attributes, now=now),
        secure="secure" in attributes,
        http_only="httponly" in attributes,
    )
    if cookie.secure and not url.is_secure:
        return None
    if not cookie.secure and attributes.get("samesite", "").lower() == "none":
        return None
    return cookie if _satisfies_prefix(cookie, has_path="path" in attributes) else None


def is_oversized(header: str) -> bool:
    """Return whether a ``Set-Cookie`` header exceeds the limit on a cookie's name and value."""
    return len(header) > MAX_PAIR_BYTES and sum(map(len, _split_pair(header))) > MAX_PAIR_BYTES


def _split_pair(header: str) -> tuple[str, str]:
    name, equals, value = (part.strip(_BLANKS) for part in header.partition(";")[0].partition("="))
    return (name, value) if equals else ("", name)


def _parse_attributes(texts: list[str]) -> dict[str, str]:
    """Return the last valid value of each attribute, by lowercase name."""
    attributes = {}
    for text in texts:
        name, _, value = (part.strip(_BLANKS) for part in text.partition("="))
        name = name.lower()
        if len(value) > MAX_ATTRIBUTE_BYTES:
            continue
        if (name == "max-age" and not _MAX_AGE.fullmatch(value)) or (name == "expires" and parse_date(value) is None):
            continue
        attributes[name] = value
    return attributes


def _choose_domain(attribute: str, host: str) -> str | None:
    """Return a cookie's stored domain, or None if the host may not set this ``Domain`` attribute."""
    if attribute and matches_domain(host, f".{attribute}"):
        return f".{attribute}"
    return to_stored_host(host) if attribute in ("", host) else None


def _choose_expiry(attributes: dict[str, str], *, now: float) -> float:
    if "max-age" in attributes:
        return now + min(max(int(attributes["max-age"]), 0), MAX_COOKIE_AGE_S)
    date = parse_date(attributes.get("expires", ""))
    return now + MAX_COOKIE_AGE_S if date is None else min(date, now + MAX_COOKIE_AGE_S)


def _satisfies_prefix(cookie: StoredCookie, *, has_path: bool) -> bool:
    """Check the conditions of the ``__Secure-`` and ``__Host-`` prefixes."""
    name = cookie.name.lower()
    if not name.startswith(("__secure-", "__host-")):
        return True
    if cookie.value is None or not cookie.secure:
        return False
    return name.startswith("__secure-") or (has_path and cookie.path == "/" and not cookie.domain.startswith("."))


def parse_date(text: str) -> float | None:
    """Return the Unix time of an ``Expires`` attribute, or None if it is invalid."""
    parts: dict[str, str] = {}
    for token in _DATE_DELIMITER.split(text.lower()):
        for name, pattern in _DATE_PARTS.items():
            if name not in parts and (match := pattern.match(token)):
                parts[name] = match[0]
                break
    if len(parts) < len(_DATE_PARTS):
        return None
    year = int(parts["year"])
    if year < 100:
        year += 1900 if year >= 70 else 2000
    hour, minute, second = map(int, parts["time"].split(":"))
    try:
        date = datetime(year, _MONTHS.index(parts["month"]) + 1, int(parts["day"]), hour, minute, second, tzinfo=UTC)
    except ValueError:
        return None
    return date.timestamp() if year >= _FIRST_YEAR else None


def is_sent_to(cookie: StoredCookie, url: CookieUrl) -> bool:
    """Return whether an unexpired cookie belongs in a request."""
    if cookie.secure and not url.is_secure:
        return False
    return matches_path(url.path, cookie.path) and matches_domain(url.host, cookie.domain)


def is_shadowing(new: StoredCookie, old: StoredCookie) -> bool:
    """Return whether a cookie could hide a ``Secure`` one, which an insecure URL must not be able to do."""
    if not old.secure or identify(new)[2] != identify(old)[2] or not matches_path(new.path, old.path):
        return False
    shorter, longer = sorted((f".{cookie.domain.lstrip('.')}" for cookie in (new, old)), key=len)
    return longer.endswith(shorter)


def matches_path(path: str, cookie_path: str) -> bool:
    """Return whether a path is a cookie's path, or below it."""
    return path == cookie_path or path.startswith(cookie_path.removesuffix("/") + "/")


def matches_domain(host: str, domain: str) -> bool:
    """Return whether a host receives the cookies of a stored domain, whose leading dot includes subdomains."""
    if not domain.startswith("."):
        return domain == to_stored_host(host)
    return f".{host}".endswith(domain) and domain[1:] in list_shared_domains(host)


def to_stored_host(host: str) -> str:
    """Return the stored domain of the cookies that are only for this host."""
    return host if "." in host else host + DOTLESS_SUFFIX


@functools.lru_cache(maxsize=1_024)
def list_shared_domains(host: str) -> tuple[str, ...]:
    """List the domains under which a host can share cookies: itself and its parents, down to the registrable domain.

    An IP address or a public suffix, such as ``co.uk`` or ``github.io``, has none.
    """
    labels = host.split(".")
    if len(labels) == 1 or labels[-1].isdigit() or host.startswith("["):
        return ()
    registrable = _load_public_suffixes().privatesuffix(host)
    if registrable is None:
        return ()
    return tuple(".".join(labels[start:]) for start in range(len(labels) - registrable.count(".")))


@functools.cache
def _load_public_suffixes() -> PublicSuffixList:
    """Parse the bundled list on first use, which takes about 70 ms."""
    from publicsuffixlist import PublicSuffixList

    return PublicSuffixList()
