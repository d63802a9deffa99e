"""The rule that plain HTTP stays on loopback, for roots, workers and clients alike.

A root takes HTTPS and plain HTTP on the same port, so an ``http://`` URL can be upgraded without asking the network.
"""

from __future__ import annotations

import os
from typing import Final
from urllib.parse import urlsplit

from swarm.system.net.urls import is_this_machine

PLAIN_HTTP_VARIABLE: Final = "SWARM_PLAIN_HTTP"


def allows_plain_http() -> bool:
    """Return whether the user has opted out of encryption, as behind a proxy or in a container network."""
    return os.environ.get(PLAIN_HTTP_VARIABLE, "").strip().lower() in {"on", "yes", "true", "1"}


def to_https(url: str) -> str:
    """Return the HTTPS URL with the same host and port."""
    parts = urlsplit(url)
    if parts.scheme != "http":
        return url
    netloc = parts.netloc if parts.port else f"{parts.netloc.removesuffix(':')}:80"
    return parts._replace(scheme="https", netloc=netloc).geturl()


def is_plain_loopback(url: str) -> bool:
    """Return whether a URL is plain HTTP on this machine, where no certificate identifies the server."""
    parts = urlsplit(url)
    return parts.scheme == "http" and is_this_machine(parts.hostname or "")


def secure_url(url: str) -> str:
    """Return the URL to connect to, which is plain HTTP only on loopback or if the user has opted out."""
    try:
        if is_this_machine(urlsplit(url).hostname or "") or allows_plain_http():
            return url
        return to_https(url)
    except ValueError:  # nothing can connect to a malformed URL, and the caller reports that
        return url
