"""Calls of the broker's objects from the program's process.

Each request has its own connection, so threads and forks need no locks. The socket's directory belongs to the user, so
both ends trust the pickles.
"""

from __future__ import annotations

import contextlib
import enum
import functools
import pickle
import socket
from collections.abc import Generator, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final, Self

import msgspec

from swarm.errors import SwarmError
from swarm.system.net.interruption import get_thread_interruption


class Reply(enum.Enum):
    """The first part of each message from the broker."""

    VALUE = enum.auto()
    ERROR = enum.auto()
    #: The number of a new object.
    OBJECT = enum.auto()
    #: A value follows for each item, and then ``END``.
    ITERATOR = enum.auto()
    END = enum.auto()


class Proxy:
    """An object in the broker, such as a ``Client``.

    Attributes:
        has_answered: The broker has started, and has answered some request.
    """

    has_answered = False

    def __init__(self, address: str, number: int) -> None:
        self._address: Final = address
        self._number: Final = number
        self.is_closed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        return functools.partial(self._call, name)

    def close(self) -> None:
        self.is_closed = True
        self._call("close")

    def wake(self) -> None:
        """Make a dormant broker start, without waiting for it."""
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
            connection.connect(self._address)

    def _call(self, name: str, /, *args: Any, **kwargs: Any) -> Any:
        replies = self._exchange((self._number, name, args, kwargs))
        reply, value = next(replies)
        Proxy.has_answered = True
        if reply is Reply.ITERATOR:
            return (item for _, item in replies)
        replies.close()
        return Proxy(self._address, value) if reply is Reply.OBJECT else value

    def _exchange(self, request: object) -> Generator[tuple[Reply, Any], None, None]:
        interruption = get_thread_interruption()
        with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as file:
            connection.settimeout(None)  # the program may have set a default
            try:
                connection.connect(self._address)
                with interruption.calling(functools.partial(_shut_down, connection)):
                    send(connection, request)
                    while (message := pickle.load(file))[0] not in (Reply.END, Reply.ERROR):  # noqa: S301
                        yield message
            except (OSError, EOFError, pickle.UnpicklingError) as exc:
                interruption.check()
                raise SwarmError("the process that connects this program to the swarm has ended") from exc
        if message[0] is Reply.ERROR:
            raise message[1]


def send(connection: socket.socket, message: object) -> None:
    """Send a message, or nothing if it cannot be pickled. Its large strings of bytes are not copied."""
    pieces: list[bytes] = []
    _Pickler(SimpleNamespace(write=pieces.append), pickle.HIGHEST_PROTOCOL).dump(message)
    for piece in pieces:
        connection.sendall(piece)


def _shut_down(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


class _Pickler(pickle.Pickler):
    """A pickler whose pickles name no third-party module, and suit any version of Python."""

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, msgspec.Struct):
            return _build_struct, (type(value), msgspec.structs.asdict(value))
        if isinstance(value, SwarmError):
            return _build_error, (type(value), value.args, vars(value))
        if isinstance(value, BaseException) and type(value).__module__ != "builtins":
            return SwarmError, (repr(value),)
        if isinstance(value, Path):
            return _build_path, (str(value.absolute()),)
        return NotImplemented


def _build_struct(kind: type, fields: Mapping[str, object]) -> object:
    return kind(**fields)


def _build_error(kind: type[SwarmError], args: tuple[object, ...], attributes: Mapping[str, object]) -> SwarmError:
    error = kind.__new__(kind, *args)
    vars(error).update(attributes)
    return error


def _build_path(text: str) -> Path:
    return Path(text)
