"""The validation of a job's request options, which cannot change the crawler's identity or the encodings it accepts."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from swarm.errors import MalformedInput
from swarm.system.net.proxy import proxy_of
from swarm.system.net.urls import canonical
from swarm.wire import RequestOptions
from swarm.wire.fetching import MAX_BODY_BYTES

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
