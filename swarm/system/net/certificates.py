"""TLS trust settings and error detection."""

from __future__ import annotations

import functools
import os
import ssl
import threading
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from swarm.system.net.plain_http import PLAIN_HTTP_VARIABLE, allows_plain_http
from swarm.system.net.urls import is_this_machine

#: The error message when ``speaks_plain_http`` is true.
PLAIN: Final = "the server uses plain HTTP, not HTTPS"
#: OpenSSL's errors for a response that is not TLS. The second is used from version 3.2.
NOT_TLS: Final = frozenset({"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"})
#: The certificate in a root's data directory. It exists only if the root last ran with its own certificate.
ROOT_CERTIFICATE_FILE: Final = "tls.pem"


class WrongSwarmKey(ssl.SSLCertVerificationError):
    """The server's certificate is not signed by the swarm key that the client requires."""

    reason = "CERTIFICATE_VERIFY_FAILED"
    verify_message = "it is not signed by the swarm key"


def find_tls_error(exc: BaseException) -> ssl.SSLError | None:
    """Return the TLS error that caused a connection to fail, if any."""
    cause: BaseException | None = exc
    while cause is not None:  # httpx wraps httpcore wraps ssl
        if isinstance(cause, ssl.SSLError):
            return cause
        cause = cause.__cause__ or cause.__context__
    return None


def speaks_plain_http(exc: BaseException) -> bool:
    """Return whether a connection failed because the server does not use TLS."""
    error = find_tls_error(exc)
    return error is not None and error.reason in NOT_TLS


def plain_hint(url: str) -> str:
    """Return the hint for a root that was contacted over HTTPS but uses plain HTTP."""
    parts = urlsplit(url)
    if is_this_machine(parts.hostname or "") or allows_plain_http():
        return f"try http://{parts.netloc}"
    return (
        "no secret was sent, because plain HTTP is not encrypted\n"
        f"if you trust the network, use http://{parts.netloc} after running:\n"
        f"export {PLAIN_HTTP_VARIABLE}=on"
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
    return _create_context(ca_file, (ssl.get_default_verify_paths(), ca_file and ca_file.read_bytes()))


@functools.lru_cache(maxsize=4)
def _create_context(ca_file: Path | None, _cache_key: object) -> ssl.SSLContext:
    context = LazyTrustContext(ssl.PROTOCOL_TLS_CLIENT, trust_system=True)
    if ca_file is not None:
        context.load_verify_locations(cafile=ca_file)
    return context


class LazyTrustContext(ssl.SSLContext):
    """A client context that loads certifi's CAs when it is first used, because that takes 0.1 s.

    Args:
        trust_system: Also load the system's CAs.
    """

    def __init__(self, _protocol: int, *, trust_system: bool) -> None:
        self._trust_system = trust_system
        self._is_loaded = False
        self._lock = threading.Lock()
        # These are Python 3.13's defaults without VERIFY_X509_STRICT, which rejects CAs that browsers accept.
        self.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN
        if key_log := os.environ.get("SSLKEYLOGFILE"):  # as in ssl.create_default_context
            self.keylog_filename = key_log

    def wrap_socket(self, *args: Any, **kwargs: Any) -> ssl.SSLSocket:
        """Load the CAs if necessary, and wrap a socket."""
        self.load_cas()
        return super().wrap_socket(*args, **kwargs)

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        """Load the CAs if necessary, and wrap a pair of buffers."""
        self.load_cas()
        return super().wrap_bio(*args, **kwargs)

    def load_cas(self) -> None:
        """Load the CAs, unless they are already loaded."""
        with self._lock:
            if self._is_loaded:
                return
            import certifi

            if self._trust_system:
                self.load_default_certs()
            self.load_verify_locations(cafile=certifi.where())
            self._is_loaded = True
