"""The observation of sent code's attempts to use a network that its sandbox does not have."""

from __future__ import annotations

import errno
import os
import socket
from typing import Any, Final

from swarm.apps.functions.wrappers import MethodWrapper, Wrapper

#: A sandbox without a network has the worker's ``hosts`` file, which begins with this line.
_MARK: Final = b"# This sandbox has no network.\n"
#: One failure voids an attempt, so more names would only fill the report.
_MAX_NAMES: Final = 5
_MAX_PORTS: Final = 1000


def is_isolated() -> bool:
    """Return whether this process is in a sandbox without a network."""
    try:
        with open("/etc/hosts", "rb") as file:
            return file.readline() == _MARK
    except OSError:
        return False


class NetworkObserver:
    """The hosts and the local ports that this process has failed to reach."""

    def __init__(self) -> None:
        self._hosts: Final[list[str]] = []
        #: A call may poll a port until its own server has started, so a refusal counts only if none ever does.
        self._refused_ports: Final[set[int]] = set()
        self._own_ports: Final[set[int]] = set()

    def install(self) -> list[Wrapper]:
        """Wrap the methods of sockets, and return wrappers for the functions that look up names."""
        for name, on_error, on_result in (
            ("bind", lambda *_: None, self._note_bind),
            ("connect", self._note_connect_error, self._note_connect),
            ("connect_ex", self._note_connect_error, self._note_connect),
            ("sendto", self._note_send_error, None),
        ):
            setattr(socket.socket, name, MethodWrapper(getattr(socket.socket, name), on_error, on_result))
        lookups = (socket.getaddrinfo, socket.gethostbyname, socket.gethostbyname_ex)
        return [Wrapper(lookup, self._note_lookup_error) for lookup in lookups]

    def list_failures(self) -> list[str]:
        if not self._refused_ports:
            return self._hosts
        ports = sorted(self._refused_ports - self._own_ports)[:_MAX_NAMES]
        return [*self._hosts, *(f"localhost:{port}" for port in ports)]

    def _note_bind(self, _result: None, connection: socket.socket, _address: Any) -> None:
        if _is_tcp(connection):
            self._own_ports.add(connection.getsockname()[1])

    def _note_connect_error(self, error: OSError, connection: socket.socket, address: Any) -> None:
        code = errno.ENETUNREACH if isinstance(error, socket.gaierror) else error.errno
        self._note_connect(code, connection, address)

    def _note_connect(self, code: int | None, connection: socket.socket, address: Any) -> None:
        if not _is_tcp(connection):  # connecting a UDP socket sends nothing, and is used to find the local address
            return
        host, port = address[:2]
        if code == errno.EINPROGRESS:  # the loopback interface has already answered
            code = 0 if _is_connected(connection) else errno.ECONNREFUSED
        if not code:
            self._own_ports.add(port)
        elif code == errno.ECONNREFUSED and len(self._refused_ports) < _MAX_PORTS:
            self._refused_ports.add(port)
        elif code == errno.ENETUNREACH:
            self._add_host(host, port)

    def _note_send_error(self, error: OSError, _connection: socket.socket, *args: Any) -> None:
        if isinstance(error, socket.gaierror) or error.errno == errno.ENETUNREACH:
            self._add_host(*args[-1][:2])

    def _note_lookup_error(self, _error: OSError, host: Any, port: Any = None, *args: int, **kwargs: int) -> None:
        options = dict(zip(("family", "type", "proto", "flags"), args, strict=False), **kwargs)
        if host and not options.get("flags", 0) & (socket.AI_NUMERICHOST | socket.AI_PASSIVE):
            self._add_host(host, port)

    def _add_host(self, host: str | bytes, port: object) -> None:
        name = os.fsdecode(host)
        if name == "::1" or name.partition(".")[0] in ("localhost", socket.gethostname()):
            return
        if port:
            name = f"[{name}]:{port}" if ":" in name else f"{name}:{port}"
        if name not in self._hosts and len(self._hosts) < _MAX_NAMES:
            self._hosts.append(name)


def _is_tcp(connection: socket.socket) -> bool:
    return connection.family in (socket.AF_INET, socket.AF_INET6) and connection.type == socket.SOCK_STREAM


def _is_connected(connection: socket.socket) -> bool:
    """Check a connection without clearing its error, which reading ``SO_ERROR`` would do."""
    try:
        connection.getpeername()
    except OSError:
        return False
    return True
