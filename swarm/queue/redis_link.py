"""Redis URLs, connections, timeouts and errors, shared by the queue and the rate limiter.

Errors include the server's address and the cause. Passwords never appear in errors or logs.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import CancelledError, ThreadPoolExecutor
from typing import TYPE_CHECKING, Final, TypeVar
from urllib.parse import SplitResult, parse_qsl, urlencode, urlsplit

import attrs

from swarm.errors import ClosedError, ConfigurationError, QueueUnreachable
from swarm.system.net.error_text import reason_of
from swarm.system.process.extras import install_hint
from swarm.system.process.settings import nearest

if TYPE_CHECKING:
    from redis import Redis

SCHEMES: Final = frozenset({"redis", "rediss", "unix"})
#: A round trip takes 0.1 ms locally, and 0.2 s across a continent.
TIMEOUT_S: Final = 5.0
#: The options of a ``rediss`` URL that name PEM files. They are passed to redis-py.
_TLS_FILES: Final[tuple[str, ...]] = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile")

T = TypeVar("T")


@attrs.frozen(kw_only=True)
class RedisUrl:
    """A parsed Redis URL.

    Args:
        url: the URL for the client, which may contain a password.
        shown: the URL for display, with only the host, port and database.
        options: the query parameters.
    """

    url: str = attrs.field(repr=False)
    shown: str
    options: dict[str, str]


def read_redis_url(text: str, *, known: Collection[str]) -> RedisUrl:
    """Parse ``redis://[[USER]:PASSWORD@]HOST[:PORT][/DB][?option=value]``.

    Args:
        text: the URL. The scheme may also be ``rediss`` for TLS, or ``unix`` for a socket.
        known: the allowed query parameters.

    Raises:
        ConfigurationError: the URL is invalid or has an unknown option.
    """
    parts, port = _split_url(text, known=(*known, *_TLS_FILES))
    if parts.scheme != "unix" and not (parts.path in {"", "/"} or parts.path[1:].isdigit()):
        raise ConfigurationError(
            f"{parts.path[1:]!r} is not a Redis database number",
            hint="set the queue name with ?queue=NAME, as in redis://127.0.0.1:6379/0?queue=pages",
        )
    options = dict(parse_qsl(parts.query, keep_blank_values=True))
    tls_query = _take_tls_files(parts.scheme, options)
    for name in options:
        if name not in known:
            suggestion = nearest(name, known)
            hint = f"did you mean {suggestion}?" if suggestion else f"valid options: {', '.join(sorted(known))}"
            raise ConfigurationError(f"unknown option {name} in the Redis URL", hint=hint)
    host = f"[{parts.hostname}]" if parts.hostname and ":" in parts.hostname else parts.hostname
    address = parts.path if parts.scheme == "unix" else f"{host}:{port}{parts.path.rstrip('/')}"
    return RedisUrl(
        url=f"{parts.scheme}://{parts.netloc}{parts.path}{tls_query}",
        shown=f"{parts.scheme}://{address}",
        options=options,
    )


def _split_url(text: str, *, known: Collection[str]) -> tuple[SplitResult, int]:
    """Return a URL's parts and its port. Errors quote nothing, because any part may be a piece of a password."""
    hint = "example: redis://127.0.0.1:6379/0"
    if "@" in text:
        hint = "percent-encode the password: / is %2F, ? is %3F, # is %23 and [ is %5B"
    error = ConfigurationError("invalid Redis URL", hint=hint)
    try:
        parts = urlsplit(text.strip())
        port = parts.port or 6379
    except ValueError:
        raise error from None
    if parts.scheme == "unix":
        has_address = bool(parts.path) and ":" not in parts.netloc.rpartition("@")[2]
    else:
        has_address = bool(parts.hostname) and "@" not in parts.path
    unknown = "".join(
        name + value for name, value in parse_qsl(parts.query, keep_blank_values=True) if name not in known
    )
    if parts.scheme not in SCHEMES or not has_address or parts.fragment or "@" in unknown:
        raise error
    return parts, port


def _take_tls_files(scheme: str, options: dict[str, str]) -> str:
    """Remove the TLS options, and return them as a query string."""
    files = {name: options.pop(name) for name in _TLS_FILES if name in options}
    for name, path in files.items():
        if scheme != "rediss":
            raise ConfigurationError(f"{name} in the Redis URL requires TLS", hint="start the URL with rediss://")
        if not os.access(path, os.R_OK):
            raise ConfigurationError(f"cannot read {path}", hint=f"set {name} in the Redis URL to a PEM file")
    return f"?{urlencode(files)}" if files else ""


def connect(where: RedisUrl, *, timeout_s: float = TIMEOUT_S) -> Redis:
    """Create a pooled client, which connects on first use and reconnects as needed.

    Raises:
        ConfigurationError: the ``redis`` package is not installed.
    """
    try:
        from redis import Redis
        from redis.backoff import NoBackoff
        from redis.retry import Retry
    except ModuleNotFoundError as exc:
        raise ConfigurationError("the Python package redis is not installed", hint=install_hint("redis")) from exc
    # Never retry implicitly, because the script may already have run. The pool detects and replaces connections that
    # died while idle.
    no_retry = Retry(NoBackoff(), retries=0)
    client: Redis = Redis.from_url(
        where.url, socket_timeout=timeout_s, socket_connect_timeout=timeout_s, retry=no_retry, protocol=2
    )
    return client


class TimeoutExecutor:
    """A thread pool that enforces a total timeout on Redis calls.

    Socket timeouts restart with every byte and do not cover DNS lookups, so each call runs in another thread. On a
    timeout, the client's busy connections are shut down. This ends the call, and also fails any concurrent calls.

    ``close`` releases the threads and the client. Running calls then finish or fail with a connection error, and queued
    calls raise ``ClosedError``.

    Args:
        client: the Redis client.
        where: its URL, for error messages.
        limit_s: the timeout per call, including time spent queued.
        at_once: the maximum number of concurrent calls.
    """

    def __init__(self, client: Redis, where: RedisUrl, *, limit_s: float, at_once: int) -> None:
        self._client: Final = client
        self._where: Final = where
        self._limit_s: Final = limit_s
        self._threads: Final = ThreadPoolExecutor(at_once, thread_name_prefix="redis")

    def run(self, call: Callable[[], T]) -> T:
        """Run a call and return its result.

        Raises:
            QueueUnreachable: the call timed out. The server may or may not have executed it.
            ClosedError: the client was closed before the call started.
        """
        try:
            future = self._threads.submit(call)
        except RuntimeError as exc:
            raise self._closed_error() from exc
        try:
            return future.result(self._limit_s)
        except CancelledError as exc:
            raise self._closed_error() from exc
        except TimeoutError as exc:
            if future.done():  # the call itself raised TimeoutError, or has only just finished
                return future.result()
            future.cancel()
            self._interrupt_calls()
            raise QueueUnreachable(self._where.shown, f"no complete response within {self._limit_s:g} s") from exc

    def close(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)
        self._interrupt_calls()
        self._threads.shutdown()
        self._client.close()

    def _interrupt_calls(self) -> None:
        """Make the running calls fail. redis-py's ``disconnect`` would close their sockets while they use them."""
        for connection in self._client.connection_pool._in_use_connections.copy():
            if (connected := connection._sock) is not None:
                with contextlib.suppress(OSError):
                    socket.socket.shutdown(connected, socket.SHUT_RDWR)  # SSLSocket's method also drops its TLS state

    def _closed_error(self) -> ClosedError:
        return ClosedError(f"the connection to {self._where.shown} was closed")


@contextlib.contextmanager
def translate_errors(where: RedisUrl) -> Iterator[None]:
    """Translate redis-py's exceptions into this project's.

    Raises:
        QueueUnreachable: Redis is unreachable, full, read-only or loading, rejects the password, or sends an invalid
            response.
        ConfigurationError: a key has the wrong type.
    """
    from redis.exceptions import AuthenticationError, RedisError, ResponseError

    try:
        yield
    except AuthenticationError as exc:
        raise QueueUnreachable(
            where.shown, str(exc), hint="include the username and password in the URL; no other queue was used"
        ) from exc
    except ResponseError as exc:
        if "WRONGTYPE" in str(exc):
            raise ConfigurationError(
                f"{where.shown}: {exc}", hint="the key must be a list, set or sorted set; choose another ?queue="
            ) from exc
        raise QueueUnreachable(where.shown, str(exc)) from exc
    except (RedisError, OSError) as exc:
        raise QueueUnreachable(
            where.shown, reason_of(exc), hint="check that Redis is running at this address; no other queue was used"
        ) from exc
    except (ValueError, TypeError, AttributeError, LookupError, OverflowError, RecursionError) as exc:
        # A malformed response can raise any of these, in redis-py's parser or in our own code.
        raise QueueUnreachable(
            where.shown,
            f"invalid response: {reason_of(exc)[:200]}",
            hint="check that this address is a Redis server; the response was ignored",
        ) from exc
