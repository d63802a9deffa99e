"""A log filter for errors caused by clients.

aiohttp logs every malformed request as a server error with a full traceback, before authentication or rate limiting.
Anyone could therefore fill the log by sending a few bytes at a time. Server errors are not filtered.
"""

from __future__ import annotations

import logging
from typing import Final

from aiohttp import ClientPayloadError, web
from aiohttp.http_exceptions import HttpProcessingError

_LOGGER_NAME: Final = "aiohttp.server"
#: Invalid HTTP, truncated or undecodable bodies, and disconnects.
_CLIENT_ERRORS: Final = (HttpProcessingError, web.RequestPayloadError, ClientPayloadError, ConnectionError)


def silence_client_errors() -> None:
    """Log client errors at debug level, without tracebacks. Safe to call more than once."""
    logging.getLogger(_LOGGER_NAME).addFilter(_should_log)


def _should_log(record: logging.LogRecord) -> bool:
    exc = record.exc_info[1] if record.exc_info else None
    if not isinstance(exc, _CLIENT_ERRORS):
        return True
    record.exc_info = None
    record.msg, record.args = f"{record.getMessage()}: {type(exc).__name__}", None
    record.levelno, record.levelname = logging.DEBUG, "DEBUG"
    return logging.getLogger().isEnabledFor(logging.DEBUG)
