"""Interruption of blocking requests from another thread.

A blocked thread is woken by shutting its socket down, never by closing it. The number of a closed descriptor is soon
reused, and OpenSSL would go on to read from and write to whichever file has it.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Final, Self, TypeVar

from swarm.errors import ClosedError

#: Looking up a name and connecting cannot be interrupted. A thread that is blocked there exits later, by itself.
JOIN_TIMEOUT_S: Final = 1.0

T = TypeVar("T")


class Interruption:
    """A signal that ends the requests and waits that are registered with it, and refuses later ones."""

    def __init__(self) -> None:
        self.is_set = False
        self._callbacks: list[Callable[[], object]] = []

    def set(self) -> None:
        # There is no lock, because finalisers call this. A callback that the copy misses sees the flag instead.
        self.is_set = True
        for callback in self._callbacks.copy():
            callback()

    def forget_callbacks(self) -> None:
        """Drop the callbacks of other threads. In a forked process, they would interrupt the parent's requests."""
        self._callbacks = []

    def check(self) -> None:
        """Raise ``ClosedError`` if the signal is set."""
        if self.is_set:
            raise ClosedError("the client is closed")

    @contextlib.contextmanager
    def calling(self, callback: Callable[[], object]) -> Iterator[None]:
        """Call a function if the signal is set during the context. Raise ``ClosedError`` if it is set already."""
        callbacks = self._callbacks
        callbacks.append(callback)
        try:
            self.check()
            yield
        finally:
            callbacks.remove(callback)

    def sleep(self, delay_s: float) -> None:
        """Sleep, and raise ``ClosedError`` as soon as this signal is set or the current thread is stopped."""
        woken = threading.Event()
        with self.calling(woken.set), get_thread_interruption().calling(woken.set):
            woken.wait(delay_s)
        self.check()
        get_thread_interruption().check()


class _ThreadState(threading.local):
    def __init__(self) -> None:
        self.interruption = Interruption()


_current: Final = _ThreadState()


def get_thread_interruption() -> Interruption:
    """Return the signal that stops the current thread. Only a ``ThreadGroup`` and ``interrupted_by`` set it."""
    return _current.interruption


@contextlib.contextmanager
def interrupted_by(signal: Interruption) -> Iterator[None]:
    """Let a signal end the current thread's requests and waits during the context, as stopping the thread would."""
    outer = _current.interruption
    inner = Interruption()
    with outer.calling(inner.set), signal.calling(inner.set):
        _current.interruption = inner
        try:
            yield
        finally:
            _current.interruption = outer


class ThreadGroup:
    """Background threads that send requests. Once the group is stopped, their requests raise ``ClosedError``."""

    def __init__(self) -> None:
        self.stopped: Final = Interruption()
        self._threads: list[threading.Thread] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self, target: Callable[[], object], name: str) -> None:
        """Run a function in a new thread, which does not keep the program from exiting."""
        thread = threading.Thread(target=self._run, args=(target,), name=name, daemon=True)
        thread.start()
        self._threads = [*filter(threading.Thread.is_alive, self._threads), thread]

    def submit(self, target: Callable[[], T], name: str) -> Future[T]:
        """Run a function like ``start``, and return a future for its outcome."""
        future: Future[T] = Future()

        def run() -> None:
            try:
                future.set_result(target())
            except BaseException as exc:  # noqa: BLE001 -- the future raises it
                future.set_exception(exc)

        self.start(run, name)
        return future

    def stop(self) -> None:
        """Interrupt the threads, and wait for them to exit."""
        self.stopped.set()
        deadline = time.monotonic() + JOIN_TIMEOUT_S
        for thread in self._threads:
            if thread is not threading.current_thread():
                thread.join(max(0.0, deadline - time.monotonic()))

    def _run(self, target: Callable[[], object]) -> None:
        _current.interruption = self.stopped
        with contextlib.suppress(ClosedError):
            target()
