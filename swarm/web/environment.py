"""Proxy settings from the environment: ``HTTP_PROXY``, ``HTTPS_PROXY``, ``ALL_PROXY`` and ``NO_PROXY``.

They apply to connections to the root. Requests to sites use only their job's proxy, so that every worker takes the
same route.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from urllib.parse import urlsplit

from swarm.errors import MalformedInput
from swarm.urls.canonical import is_this_machine

__all__: list[str] = []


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

    from swarm.web.own_request import proxy_of

    proxy: str | None = select_proxy(url, get_environ_proxies(url))
    if not proxy:
        return None
    proxy = proxy if "://" in proxy else f"http://{proxy}"
    try:
        return proxy if proxy_of(proxy).socks is None else None
    except MalformedInput:
        return None
