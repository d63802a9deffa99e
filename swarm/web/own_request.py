"""What a job's requests carry of its own: method, headers, cookies, a body; a proxy.

All but the proxy is for the sites that it was given for: a redirect to another one loses it, and so does one from https
to http. Nothing of it can make us somebody else: who we are, and what we can read, is ours to say.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import unquote, urlsplit

import msgspec

from swarm.errors import MalformedInput
from swarm.model import Reason
from swarm.urls.canonical import canonical
from swarm.web.capture import TaskFailed
from swarm.web.cookies import Cookies
from swarm.web.transfer import Hop, Proxy, Sent
from swarm.wire import RequestOptions

__all__ = ["PLAIN", "OwnRequest", "check_options", "proxy_of", "read_options"]

#: A request that has nothing of its own.
PLAIN: Final = RequestOptions()

#: RFC 9110's token.
_NAME: Final = re.compile(r"[-!#$%&'*+.^_`|~0-9A-Za-z]{1,256}")
#: No line ends, nothing that isn't one byte.
_VALUE: Final = re.compile(r"[\t\x20-\x7e\x80-\xff]*")
_COOKIE_VALUE: Final = re.compile(r"[\x21-\x3a\x3c-\x7e]*")
#: What the transfer says, or asks for since it can read it.
_OURS: Final = re.compile(
    "accept-encoding|connection|content-length|expect|forwarded|host|if-.*|keep-alive|proxy-.*|range|te|trailer|"
    "transfer-encoding|upgrade|via"
)
#: What browsers say of themselves, and proxies of whom they speak for.
_OF_OTHERS: Final = re.compile("sec-.*|x-forwarded-.*|x-real-ip")
#: After these a browser asks by GET.
_SEE_OTHER: Final = frozenset({301, 302, 303})
_FORM: Final = "application/x-www-form-urlencoded"
_PROXY_PORTS: Final = {"http": 80, "socks5": 1080}
#: Of each: RFC 1929 has one byte for the length.
MAX_SOCKS_LOGIN_BYTES: Final = 255


def check_options(options: RequestOptions) -> None:
    """Refuse what can't be sent, and what isn't the requester's to say.

    Raises:
        MalformedInput: the message names the header or cookie, never its value.
    """
    for name, value in options.headers.items():
        if not _NAME.fullmatch(name):
            raise MalformedInput("a header whose name has characters that none can have")
        if name.lower() == "user-agent":
            raise MalformedInput("the header User-Agent says who we are; the contact in it says who you are")
        if name.lower() == "cookie":
            raise MalformedInput("the header Cookie: give cookies as such")
        if _OURS.fullmatch(name.lower()) or _OF_OTHERS.fullmatch(name.lower()):
            raise MalformedInput(f"the header {name} isn't a requester's to say")
        if not _VALUE.fullmatch(value) or value != value.strip():
            raise MalformedInput(f"the header {name} has characters that can't be sent")
    for name, value in options.cookies.items():
        if not (_NAME.fullmatch(name) and _COOKIE_VALUE.fullmatch(value)):
            raise MalformedInput("a cookie with characters that none can have")
    if options.body and options.method != "POST":
        raise MalformedInput(f"a {options.method} has no body")
    if options.sites and options.method != "GET":
        raise MalformedInput(f"a {options.method} is for the sites of its tasks; leave out sites")
    for site in options.sites:
        canonical(site)
    if options.proxy is not None:
        proxy_of(options.proxy)


def read_options(asked: Mapping[str, Any]) -> RequestOptions:
    """Options by their names, checked.

    Raises:
        MalformedInput: they can't be sent, or aren't the requester's to say.
    """
    try:
        options = msgspec.convert(asked, RequestOptions)
    except msgspec.ValidationError as fault:
        raise MalformedInput(str(fault)) from fault
    check_options(options)
    return options


def proxy_of(url: str) -> Proxy:
    """Read the address of a proxy, which isn't looked up yet.

    Raises:
        MalformedInput: it isn't one; the message doesn't repeat it.
    """
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port or _PROXY_PORTS.get(parts.scheme, 0)
    except ValueError:
        host = None
    if not host or parts.scheme not in _PROXY_PORTS or parts.path not in ("", "/") or parts.query or parts.fragment:
        raise MalformedInput(
            "a proxy's address is http://HOST:PORT or socks5://HOST:PORT, with USER:PASSWORD@ before HOST"
        )
    user, password = unquote(parts.username or ""), unquote(parts.password or "")
    if parts.scheme == "socks5":
        if max(len(user.encode()), len(password.encode())) > MAX_SOCKS_LOGIN_BYTES:
            raise MalformedInput(f"the user or password for a SOCKS5 proxy has more than {MAX_SOCKS_LOGIN_BYTES} bytes")
        return Proxy(host=host, port=port, socks=(user, password))
    known = f"{user}:{password}"
    authorization = None if known == ":" else f"Basic {b64encode(known.encode()).decode()}"
    return Proxy(host=host, port=port, authorization=authorization)


class OwnRequest:
    """What the requests for one page carry, from hop to hop.

    Args:
        options: the job's; checked.
        url: of the page.
        cookies: those that sites have set on the way; they win over the job's.
    """

    def __init__(self, options: RequestOptions, url: str, cookies: Cookies) -> None:
        self._options = options
        self._sites = options.sites or (url,)
        self._cookies = cookies
        self._method, self._body = options.method, options.body

    def of(self, url: str, headers: Mapping[str, str]) -> Sent:
        """What is sent to a canonical URL.

        Args:
            url: of the next hop.
            headers: those that the fetcher sends, too.
        """
        if self._options is PLAIN or not any(_is_for(site, url) for site in self._sites):
            return Sent(headers=headers)
        set_since = {pair.partition("=")[0] for cookies in self._cookies.of(url) for pair in cookies.split("; ")}
        own = [f"{name}={value}" for name, value in self._options.cookies.items() if name not in set_since]
        sent = {**self._options.headers, **headers}
        if not self._body:
            sent = {name: value for name, value in sent.items() if name.lower() != "content-type"}
        elif not any(name.lower() == "content-type" for name in sent):
            sent["Content-Type"] = "application/json" if self._body.lstrip()[:1] in (b"{", b"[") else _FORM
        return Sent(method=self._method, headers=sent, cookies=tuple(own), body=self._body)

    def follow(self, hop: Hop, target: str) -> None:
        """An answer leads on.

        Raises:
            TaskFailed: ``bad_redirect``: a POST would go to another site.
        """
        if self._method == "GET":
            return
        if hop.status in _SEE_OTHER or hop.location is None:
            self._method, self._body = "GET", b""
        elif not any(_is_for(site, target) for site in self._sites):
            raise TaskFailed(Reason.BAD_REDIRECT, f"a {self._method} is redirected to another site, {target[:200]}")


def _is_for(site: str, url: str) -> bool:
    """Whether a URL is of a site: its host, with and without ``www.``, and its port; never http after https."""
    one, other = urlsplit(canonical(site)), urlsplit(url)
    if (one.hostname or "").removeprefix("www.") != (other.hostname or "").removeprefix("www."):
        return False
    return one.port == other.port and (one.scheme == other.scheme or (other.scheme == "https" and one.port is None))
