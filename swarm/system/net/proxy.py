"""HTTP and SOCKS5 proxies, and the settings ``HTTP_PROXY``, ``HTTPS_PROXY``, ``ALL_PROXY`` and ``NO_PROXY``.

The environment applies to connections to the root, and to requests to sites unless the job has a proxy of its own.
"""

from __future__ import annotations

import functools
import os
from base64 import b64encode
from collections.abc import Callable, Mapping, Sequence
from typing import Final
from urllib.parse import unquote, unquote_to_bytes, urlsplit

import attrs

from swarm.errors import MalformedInput
from swarm.system.net.urls import is_this_machine

_PROXY_PORTS: Final = {"http": 80, "socks5": 1080}
#: For the user name and for the password. RFC 1929 has one byte for each length.
MAX_SOCKS_LOGIN_BYTES: Final = 255


@attrs.frozen(kw_only=True)
class Proxy:
    """An HTTP or SOCKS5 proxy.

    Args:
        host: The proxy's host.
        port: The proxy's port.
        addresses: Its addresses, once checked by the guard.
        authorization: The ``Proxy-Authorization`` value for an HTTP proxy.
        socks: The user name and password for a SOCKS5 proxy. Both may be empty.
    """

    host: str
    port: int
    addresses: Sequence[str] = ()
    authorization: str | None = attrs.field(default=None, repr=False)
    socks: tuple[str, str] | None = attrs.field(default=None, repr=False)

    @property
    def headers(self) -> list[tuple[str, str]]:
        """The headers that are sent only to the proxy."""
        return [("Proxy-Authorization", self.authorization)] if self.authorization else []


def proxy_of(url: str) -> Proxy:
    """Parse a proxy URL without resolving its host.

    Raises:
        MalformedInput: The URL is invalid. The message does not include it.
    """
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port or _PROXY_PORTS.get(parts.scheme, 0)
    except ValueError:
        host = None
    if not host or parts.scheme not in _PROXY_PORTS or parts.path not in ("", "/") or parts.query or parts.fragment:
        raise MalformedInput(
            "a proxy URL must be http://HOST:PORT or socks5://HOST:PORT, optionally with USER:PASSWORD@ before HOST"
        )
    user, password = parts.username or "", parts.password or ""
    if parts.scheme == "socks5":
        user, password = unquote(user), unquote(password)
        if max(len(user.encode()), len(password.encode())) > MAX_SOCKS_LOGIN_BYTES:
            raise MalformedInput(f"the user or password for a SOCKS5 proxy has more than {MAX_SOCKS_LOGIN_BYTES} bytes")
        return Proxy(host=host, port=port, socks=(user, password))
    credentials = unquote_to_bytes(f"{user}:{password}")  # the proxy may expect another encoding than UTF-8
    authorization = None if credentials == b":" else f"Basic {b64encode(credentials).decode()}"
    return Proxy(host=host, port=port, authorization=authorization)


def list_proxy_variables(environment: Mapping[str, str]) -> list[str]:
    """List the variables that name a proxy."""
    names = ("https_proxy", "HTTPS_PROXY", "http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY")
    return [name for name in names if environment.get(name)]


def find_proxy(url: str) -> str | None:
    """Return the URL of the HTTP proxy for a URL, or None for a direct connection. Loopback is always direct."""
    if not list_proxy_variables(os.environ) or is_this_machine(urlsplit(url).hostname or ""):
        return None
    # Uploads use requests, and all connections to the root have to interpret NO_PROXY in the same way.
    from requests.utils import get_environ_proxies, select_proxy

    proxy: str | None = select_proxy(url, get_environ_proxies(url))
    return _read_http_proxy(proxy) if proxy else None


def describe_ignored_proxy(environment: Mapping[str, str]) -> str | None:
    """Return a warning if a variable that applies names an unsupported proxy. It omits the value, which is secret."""
    names = list_proxy_variables(environment)
    for scheme in ("https", "http"):
        name = next((name for name in names if name.lower() in (f"{scheme}_proxy", "all_proxy")), None)
        if name is not None and _read_http_proxy(environment[name]) is None:
            return f"{name} is ignored because it is not an http:// proxy; for a SOCKS5 proxy, use the job's --proxy"
    return None


def _read_http_proxy(value: str) -> str | None:
    proxy = value if "://" in value else f"http://{value}"
    try:
        return proxy if proxy_of(proxy).socks is None else None
    except MalformedInput:
        return None


def read_proxies() -> Callable[[str], Proxy | None] | None:
    """Return a cached function that selects the proxy for an origin, or None if the environment names no proxy."""

    @functools.lru_cache(maxsize=1_024)
    def select(origin: str) -> Proxy | None:
        return proxy_of(url) if (url := find_proxy(origin)) else None

    return select if list_proxy_variables(os.environ) else None
