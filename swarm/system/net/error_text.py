"""Short, readable descriptions of connection errors."""

from __future__ import annotations

import errno
import socket
import ssl
from collections.abc import Iterator
from typing import Final

from swarm.system.net.certificates import PLAIN, speaks_plain_http
from swarm.system.process.portable import describe_errno

BODY_LIMIT_HINT: Final = (
    "raise the request size limit of the proxy in front of the root (client_max_body_size in nginx)"
)


def reason_of(exc: BaseException) -> str:
    """Describe the underlying cause of a connection error.

    HTTP clients wrap errors several times and add noise such as object addresses. Users recognize the original message
    from the system call, the resolver or TLS.
    """
    if speaks_plain_http(exc):
        return PLAIN
    for cause in _causes(exc):
        if isinstance(cause, ssl.SSLCertVerificationError):
            return f"the certificate is not trusted: {cause.verify_message}"
        if _is_timeout(cause):
            return "timed out"
        if isinstance(cause, OSError):
            # Event loops add the address to strerror. TLS and resolver error codes are not errno values.
            has_errno = cause.errno in errno.errorcode and not isinstance(cause, (ssl.SSLError, socket.gaierror))
            if has_errno and cause.errno is not None:
                return describe_errno(cause.errno)
            if cause.strerror:
                return cause.strerror
    return str(exc) or type(exc).__name__


def is_untrusted(exc: BaseException) -> bool:
    """Return whether a connection failed certificate verification."""
    return any(isinstance(cause, ssl.SSLCertVerificationError) for cause in _causes(exc))


def is_network_error(exc: BaseException) -> bool:
    """Return whether an error comes from a socket, the resolver or a timeout, rather than from a response."""
    return is_timeout(exc) or any(isinstance(cause, OSError) for cause in _causes(exc))


def is_timeout(exc: BaseException) -> bool:
    """Return whether an error was caused by a timeout."""
    return any(map(_is_timeout, _causes(exc)))


def _is_timeout(exc: BaseException) -> bool:
    return isinstance(exc, TimeoutError) or type(exc).__name__ == "TooSlowError"  # not a TimeoutError in trio


def _causes(exc: BaseException) -> Iterator[BaseException]:
    """Yield an exception and its chain of causes, following the first member of an exception group."""
    cause: BaseException | None = exc
    while cause is not None:
        yield cause
        first_member = cause.exceptions[0] if isinstance(cause, BaseExceptionGroup) else None
        cause = (
            first_member or cause.__cause__ or cause.__context__
        )  # httpcore suppresses the context and has no message
