"""URL canonicalization, which merges only spellings that are certain to be equivalent.

Canonical URLs are stored in tasks, compared for deduplication and rate limiting, and sent to sites verbatim. The rules
are those of RFC 3986 §6.2.2 and §6.2.3, except that backslashes and surrounding whitespace are treated as in browsers.
Query parameters are not reordered, because their order may matter to the site.

Fragments are dropped. The exception is a *hash route*, such as ``#/guide`` or ``#!/guide``, in a job that renders
pages: the page's scripts show different content for each one. A route is never sent to the site.
"""

from __future__ import annotations

import functools
import ipaddress
import re
from typing import Final

import ada_url
import idna

from swarm.errors import MalformedInput

#: The length limit of ``swarm.wire.Url``.
MAX_URL_CHARACTERS: Final = 4096
BASIC_AUTHENTICATION: Final = "for Basic authentication, pass -H 'Authorization: Basic …' with USER:PASSWORD in base64"
DEFAULT_PORTS: Final = {"http": 80, "https": 443}

#: RFC 3986, appendix B, for URLs with an authority; the fragment is dropped.
URL: Final = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://([^/\\?#]*)([^?#]*)(?:\?([^#]*))?(?:#.*)?", re.DOTALL)
AUTHORITY: Final = re.compile(r"(\[[^\[\]]*\]|[^\[\]:]*)(?::([0-9]{0,5}))?")
#: Underscores are not valid in host names, but real sites use them.
HOST_LABEL: Final = re.compile(r"[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?")
#: A fast path for typical URLs, whose path and query are already canonical unless a segment starts with a dot.
PLAIN: Final = re.compile(
    r"(https?)://([a-z0-9.:-]+)(/[A-Za-z0-9\-._~!$&'()*+,;=:@/]*(?:\?[A-Za-z0-9\-._~!$&()*+,;=:@/?]+)?)(?:#[!-~]*)?"
)
#: A bare ``#/`` is the page itself, and a bare ``#!`` is a link that does nothing. A second ``#`` starts an anchor.
_ROUTE: Final = re.compile(r"(?:!/?+|/)[^#]+")
#: A URL with a path that can be put in a request line.
_SENDABLE: Final = re.compile(r"https?://[^/]+/[!-\[\]-~]*")
CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")
NUMBER: Final = re.compile(r"[0-9]+|0x[0-9a-f]*")
MAX_HOST_CHARACTERS: Final = 253
#: Many URLs share a host, which is the slowest part to validate.
HOST_CACHE_SIZE: Final = 1_024

#: Everything is escaped except RFC 3986's unreserved characters and the reserved ones allowed in that component. An
#: apostrophe is legal in a query, but browsers and httpx escape it.
UNRESERVED: Final = frozenset("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~")
TO_ESCAPE_IN_PATH: Final = re.compile(r"%[0-9A-Fa-f]{2}|[^A-Za-z0-9\-._~!$&'()*+,;=:@/]")
TO_ESCAPE_IN_QUERY: Final = re.compile(r"%[0-9A-Fa-f]{2}|[^A-Za-z0-9\-._~!$&()*+,;=:@/?]")


def is_this_machine(host: str) -> bool:
    """Return whether a host is ``localhost`` or a loopback address."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


def with_scheme(text: str) -> str:
    """Give a URL the default scheme: http for loopback hosts, otherwise https."""
    rest = text.rpartition("://")[2]
    host = rest.partition("/")[0]
    bare = host[1:].partition("]")[0] if host.startswith("[") else host.partition(":")[0]
    return f"{'http' if is_this_machine(bare) else 'https'}://{rest}"


def canonical(url: str, *, keep_route: bool = False) -> str:
    """Return the canonical form of an http or https URL. The function is idempotent.

    Args:
        url: An absolute URL.
        keep_route: Keep the fragment if it is a hash route.

    Raises:
        MalformedInput: The URL is invalid, is too long or contains credentials.
    """
    if keep_route and "#" in url:
        return _check_length(canonical(url) + route_of(url))
    if len(url) > MAX_URL_CHARACTERS:
        raise MalformedInput(f"the URL has {len(url)} characters; the limit is {MAX_URL_CHARACTERS}")
    if "/." not in url and (plain := PLAIN.fullmatch(url)):
        scheme, authority, target = plain.groups()
        return f"{scheme}://{_normalize_authority(authority, scheme)}{target}"
    stripped = url.strip(" \t\r\n")
    if CONTROL.search(stripped):
        raise MalformedInput("the URL contains a control character")
    match = URL.fullmatch(stripped)
    if match is None:
        raise MalformedInput("not an absolute URL (https://host/path)")
    scheme, authority, path, query = match.group(1).lower(), match.group(2), match.group(3), match.group(4)
    if scheme not in DEFAULT_PORTS:
        raise MalformedInput(f"unsupported URL scheme {scheme}; use http or https")
    text = f"{scheme}://{_normalize_authority(authority, scheme)}{_normalize_path(path)}"
    if query:
        text += "?" + _escape(query, TO_ESCAPE_IN_QUERY)
    return _check_length(text)


def canonical_with_fragment(url: str) -> str:
    """Return the canonical form of a URL that a user has listed for rendering. Scripts may read any fragment.

    Raises:
        MalformedInput: As for ``canonical``.
    """
    fragment = _escape(url.partition("#")[2].rstrip(" \t\r\n"), TO_ESCAPE_IN_QUERY)
    if not fragment or fragment.startswith(("/", "!")):
        return canonical(url, keep_route=True)
    return _check_length(f"{canonical(url)}#{fragment}")


def sort_parameters(url: str) -> str:
    """Order a URL's parameters by name. Those with the same name keep their order."""
    if "&" not in url:
        return url
    head, mark, query = url.partition("?")
    return head + mark + "&".join(sorted(query.split("&"), key=lambda pair: pair.partition("=")[0]))


def route_of(url: str) -> str:
    """Return the canonical hash route of a URL or link, including the ``#``, or an empty string if it has none.

    Raises:
        MalformedInput: The route contains a lone surrogate.
    """
    match = _ROUTE.match(url.partition("#")[2].rstrip(" \t\r\n"))
    route = _escape(match[0], TO_ESCAPE_IN_QUERY).rstrip("?") if match else ""
    return f"#{route}" if _ROUTE.match(route) else ""


def keep_spelling(url: str, written: str | None) -> str | None:
    """Return the URL to send instead of the canonical ``url`` so that the escapes of a link stay as they were written.

    Returns None if they are the same, or if ``written`` is not a spelling of ``url``.
    """
    if written is None or "%" not in written or not (match := URL.fullmatch(written)):
        return None
    url = url.partition("#")[0]
    spelling = "/".join(url.split("/", 3)[:3]) + match[3] + (f"?{match[4]}" if match[4] else "")
    try:
        is_usable = spelling != url and _SENDABLE.fullmatch(spelling) and canonical(spelling) == url
    except MalformedInput:
        return None
    return spelling if is_usable else None


def _check_length(url: str) -> str:
    if len(url) > MAX_URL_CHARACTERS:
        raise MalformedInput(f"the escaped URL has {len(url)} characters; the limit is {MAX_URL_CHARACTERS}")
    return url


def join_url(base: str, reference: str) -> str:
    """Resolve a link or redirect against ``base`` according to the WHATWG URL Standard.

    Credentials are removed, because browsers send them only after an authentication challenge.

    Raises:
        MalformedInput: The URL is invalid.
    """
    try:
        if "@" not in base and "@" not in reference:
            return str(ada_url.join_url(base, reference))
        url = ada_url.URL(reference, base=base)
    except ValueError as exc:
        raise MalformedInput("the URL has an invalid host or port") from exc
    if url.username or url.password:
        url.username = url.password = ""
    return str(url.href)


def origin_of(url: str) -> str:
    """Return the ``scheme://host[:port]`` of a canonical URL, which is the scope of a robots.txt."""
    return url[: url.index("/", len("https://"))]


def host_of(url: str) -> str:
    """Return a URL's host, with the port unless it is the default. This is the key for rate limits.

    Raises:
        MalformedInput: It is not an http or https URL.
    """
    return canonical(url).split("/", 3)[2]


def is_same_site(one: str, other: str) -> bool:
    """Return whether two canonical URLs have the same host, or one has a subdomain of the other's."""
    first, second = ("." + url.partition("://")[2].partition("/")[0].removeprefix("www.") for url in (one, other))
    return first.endswith(second) or second.endswith(first)


def is_same(one: str, other: str) -> bool:
    """Return whether two URLs are equivalent, ignoring trailing slashes. Invalid URLs never are."""
    if "\\" in one + other:  # parsers disagree on whether it is a slash or part of the host
        return False
    try:
        return canonical(one.rstrip("/")) == canonical(other.rstrip("/"))
    except MalformedInput:
        return False


@functools.lru_cache(maxsize=HOST_CACHE_SIZE)
def _normalize_authority(authority: str, scheme: str) -> str:
    if "@" in authority:
        raise MalformedInput(f"the URL contains a user name or password; {BASIC_AUTHENTICATION}")
    match = AUTHORITY.fullmatch(authority)
    if match is None:
        raise MalformedInput("the URL has an invalid host or port")
    host, port = _normalize_host(match.group(1)), int(match.group(2) or DEFAULT_PORTS[scheme])
    if not 0 < port < 65536:
        raise MalformedInput(f"the URL has invalid port {port}")
    return host if port == DEFAULT_PORTS[scheme] else f"{host}:{port}"


def _normalize_host(host: str) -> str:
    if host.startswith("["):
        try:
            address = ipaddress.IPv6Address(host[1:-1])
        except ValueError as exc:
            raise MalformedInput(f"{host} is not a valid IPv6 address") from exc
        if address.scope_id is not None:
            raise MalformedInput("the URL has an IPv6 zone, which is valid on one machine only")
        return f"[{address.compressed}]"
    name = _encode_idna(host).removesuffix(".")
    labels = name.split(".")
    if len(name) > MAX_HOST_CHARACTERS or not all(map(HOST_LABEL.fullmatch, labels)):
        raise MalformedInput(f"{host[:100]!r} is not a valid host name")
    if NUMBER.fullmatch(labels[-1]):
        # Resolvers also accept 127.1, 0x7f.1 and 2130706433. Rejecting those gives each host a single name.
        try:
            return str(ipaddress.IPv4Address(name))
        except ValueError as exc:
            raise MalformedInput(f"{host[:100]} is not an IPv4 address of four decimal numbers") from exc
    return name


def _encode_idna(host: str) -> str:
    if host.isascii():
        return host.lower()
    try:
        return idna.encode(host, uts46=True).decode("ascii").lower()
    except (idna.IDNAError, UnicodeError) as exc:
        raise MalformedInput(f"{host[:100]!r} is not a valid host name: {exc}") from exc


def normalize_escapes(path: str) -> str:
    """Percent-encode a path as in a canonical URL."""
    return _escape(path, TO_ESCAPE_IN_PATH)


def _normalize_path(path: str) -> str:
    """Normalize escapes before resolving "." and "..", because the dots may be escaped."""
    segments = normalize_escapes(path.replace("\\", "/")).split("/")
    resolved: list[str] = []
    for segment in segments[1:]:
        if segment == "..":
            del resolved[-1:]
        elif segment != ".":
            resolved.append(segment)
    if segments[-1] in (".", ".."):
        resolved.append("")
    return "/" + "/".join(resolved)


def _escape(text: str, to_escape: re.Pattern[str]) -> str:
    """Normalize percent-encoding: escape only where necessary, with uppercase hex digits."""
    try:
        return to_escape.sub(_escape_match, text)
    except UnicodeEncodeError as exc:
        raise MalformedInput("the URL contains a lone surrogate") from exc


def _escape_match(match: re.Match[str]) -> str:
    text = match.group()
    if len(text) == 3:
        character = chr(int(text[1:], 16))
        return character if character in UNRESERVED else text.upper()
    return "".join(f"%{byte:02X}" for byte in text.encode())
