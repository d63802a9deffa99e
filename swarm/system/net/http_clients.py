"""Synchronous HTTP clients that any thread can close while others are sending requests.

httpx closes sockets regardless of who is reading from them. Each request therefore borrows a client of its own, and the
clients are closed only when the last request has returned.
"""

from __future__ import annotations

import contextlib
import logging
import socket
import threading
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from swarm.system.net.interruption import Interruption, get_thread_interruption
from swarm.system.process.portable import call_after_fork

if TYPE_CHECKING:
    import httpx

CreateClient = Callable[[], "httpx.Client"]
OnConnect = Callable[[socket.socket], object]

_is_own_request: Final = ContextVar("is_own_request", default=False)
_pools: Final[weakref.WeakSet[HttpClients]] = weakref.WeakSet()


class _Loan:
    """A client for one request at a time, and the means to interrupt that request."""

    def __init__(self, client: httpx.Client, on_connect: OnConnect | None) -> None:
        self.client: Final = client
        self._on_connect = on_connect
        #: A duplicate of the client's socket, which httpcore replaces or closes without notice.
        self._socket: socket.socket | None = None
        self._lock = threading.RLock()
        self.is_interrupted = False
        client.event_hooks["request"].append(self._add_trace)

    def interrupt(self) -> None:
        with self._lock:
            self.is_interrupted = True
            if self._socket is not None:
                with contextlib.suppress(OSError):  # the server has closed the connection
                    self._socket.shutdown(socket.SHUT_RDWR)

    def disconnect(self) -> None:
        with self._lock:
            self.interrupt()
            self._replace_socket(None)

    def close(self) -> None:
        self._replace_socket(None)
        self.client.close()

    def _replace_socket(self, duplicate: socket.socket | None) -> None:
        with self._lock:
            if self._socket is not None:
                self._socket.close()
            self._socket = duplicate
            if self.is_interrupted:
                self.interrupt()

    def _add_trace(self, request: httpx.Request) -> None:
        request.extensions["trace"] = self._trace  # a custom transport would disable the environment's proxies
        request.extensions["on_connect"] = self._adopt_socket  # for swarm.system.net.loopback

    def _trace(self, event: str, info: Mapping[str, Any]) -> None:
        if event.endswith(".connect_tcp.complete"):
            self._adopt_socket(info["return_value"].get_extra_info("socket"))

    def _adopt_socket(self, connected: socket.socket) -> None:
        if self._on_connect is not None:
            self._on_connect(connected)
        self._replace_socket(connected.dup())


class HttpClients:
    """A thread-safe pool of ``httpx.Client`` objects.

    Attributes:
        closed: Set by ``close``.
    """

    def __init__(self) -> None:
        self.closed: Final = Interruption()
        self._forget_clients()
        _pools.add(self)

    def _forget_clients(self) -> None:
        self.closed.forget_callbacks()
        self._lock = threading.RLock()  # a finaliser may close the pool at any point of a request
        self._idle: defaultdict[CreateClient, list[_Loan]] = defaultdict(list)
        self._borrowed = 0

    def close(self) -> None:
        """Interrupt the requests in progress, which raise ``ClosedError``, and close the connections."""
        self.closed.set()
        self._close_if_idle()

    @contextlib.contextmanager
    def borrow(self, create: CreateClient, *, on_connect: OnConnect | None = None) -> Iterator[httpx.Client]:
        """Lend a client that ``create`` has made, for requests to one server.

        Args:
            create: Makes another client if none is idle.
            on_connect: Configures each of that client's sockets.

        Raises:
            ClosedError: The pool is closed, or the current thread's ``ThreadGroup`` is stopped.
        """
        import httpx

        stopped = get_thread_interruption()
        with self._lock:
            self.closed.check()
            loan = self._idle[create].pop() if self._idle[create] else _Loan(create(), on_connect)
            self._borrowed += 1
        token = _is_own_request.set(True)
        try:
            loan.is_interrupted = False
            with self.closed.calling(loan.interrupt), stopped.calling(loan.interrupt):
                yield loan.client
        except httpx.HTTPError:
            loan.disconnect()
            self.closed.check()
            stopped.check()
            raise
        finally:
            _is_own_request.reset(token)
            with self._lock:
                self._idle[create].append(loan)
                self._borrowed -= 1
            self._close_if_idle()

    def _close_if_idle(self) -> None:
        with self._lock:
            if self.closed.is_set and not self._borrowed:
                while self._idle:
                    for loan in self._idle.popitem()[1]:
                        loan.close()


def _disconnect_fork() -> None:
    """Give a forked process connections of its own. Sharing them would mix its responses with its parent's."""
    for pool in _pools:
        pool._forget_clients()


def _is_worth_logging(_record: logging.LogRecord) -> bool:
    """Hide the line that httpx logs for each of these requests, unless the application asks for debug messages."""
    return not _is_own_request.get() or logging.getLogger("httpx").isEnabledFor(logging.DEBUG)


call_after_fork(_disconnect_fork)
logging.getLogger("httpx").addFilter(_is_worth_logging)
