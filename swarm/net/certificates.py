"""TLS trust settings and error detection for connections to the root."""

from __future__ import annotations

import functools
import ssl
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from swarm.urls.canonical import is_this_machine

__all__ = ["PLAIN", "plain_hint", "speaks_plain_http", "trust_certificates", "write_ca_bundle"]

#: The error message when ``speaks_plain_http`` is true.
PLAIN: Final = "the server uses plain HTTP, not HTTPS"
#: OpenSSL's errors for a response that is not TLS. The second is used from version 3.2.
NOT_TLS: Final = frozenset({"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"})


def speaks_plain_http(exc: BaseException) -> bool:
    """Return whether a connection failed because the server does not use TLS."""
    cause: BaseException | None = exc
    while cause is not None:  # httpx wraps httpcore wraps ssl
        if isinstance(cause, ssl.SSLError):
            return cause.reason in NOT_TLS
        cause = cause.__cause__ or cause.__context__
    return False


def plain_hint(url: str) -> str:
    """Return the hint for a root that was contacted over HTTPS but uses plain HTTP."""
    parts = urlsplit(url)
    safe = parts.hostname is not None and is_this_machine(parts.hostname)
    return f"try http://{parts.netloc}" + (
        "" if safe else ", but only on a trusted network: the API key is not encrypted"
    )


def write_ca_bundle(path: Path, ca_file: Path) -> None:
    """Write certifi's certificates and those of ``ca_file`` to one file, for libraries that need a path.

    Raises:
        OSError: A file cannot be read or written.
    """
    import certifi

    path.write_bytes(Path(certifi.where()).read_bytes() + b"\n" + ca_file.read_bytes())


def trust_certificates(ca_file: Path | None = None) -> ssl.SSLContext:
    """Return a TLS context that trusts the system's and certifi's CAs, and those in ``ca_file``.

    Raises:
        OSError: ``ca_file`` cannot be read or contains no certificate.
    """
    if ca_file is None:
        return _cached_context(ssl.get_default_verify_paths())
    context = _create_context()
    context.load_verify_locations(cafile=str(ca_file))
    return context


@functools.lru_cache(maxsize=1)  # loading certificates takes 0.1 s
def _cached_context(_cache_key: ssl.DefaultVerifyPaths) -> ssl.SSLContext:
    return _create_context()


def _create_context() -> ssl.SSLContext:
    import certifi

    context = ssl.create_default_context()
    context.load_verify_locations(cafile=certifi.where())
    return context
