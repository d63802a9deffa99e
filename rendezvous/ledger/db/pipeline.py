"""Statements for PostgreSQL, sent one after another and answered when somebody asks: libpq's pipeline mode.

psycopg's cursors do the same for any program, at 50 µs of processor time a statement; here it is 8. The ledger's writer
sends some thirty a group, while other roots wait for their turn.
"""

from __future__ import annotations

import functools
import re
import select
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any, Final

from psycopg import DataError, OperationalError
from psycopg.adapt import Transformer
from psycopg.errors import error_from_result
from psycopg.pq import ExecStatus, Format

__all__ = ["Pipeline", "Reply"]

_PARAMETER: Final = re.compile(r"%\((\w+)\)s")
#: PostgreSQL's own numbers of types.
_BYTES, _BIGINT, _TEXT, _FLOAT, _TEXTS, _BIGINTS = 17, 20, 25, 701, 1009, 1016
_DONE: Final = (ExecStatus.COMMAND_OK, ExecStatus.TUPLES_OK, ExecStatus.PIPELINE_SYNC)


class Reply:
    """What a statement will be answered with."""

    __slots__ = ("_pipeline", "result")

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline: Final = pipeline
        self.result: Any = None

    def rows(self) -> list[Any]:
        """Its rows, once they are here."""
        return self._pipeline.rows_of(self)

    def touched(self) -> int:
        """How many rows it touched, once that is known."""
        self._pipeline.sync()
        self._pipeline.wait_for(self)
        return int(self.result.command_tuples or 0)


class Pipeline:
    """A connection of psycopg's, in pipeline mode from a statement to ``finish``. Not for several threads.

    A fault comes out where the answer of its statement, or of a later one, is waited for; the connection is of no use
    then.
    """

    def __init__(self, connection: Any) -> None:
        self._server: Final = connection.pgconn
        self._values: Final = Transformer(connection)
        self._prepared: Final[dict[tuple[str, Sequence[int]], bytes]] = {}
        self._waiting: Final[deque[Reply]] = deque()
        self._socket: Final = select.poll()
        #: Whether the server was asked to send what it has for all that it got.
        self._asked = True

    def send(self, text: str, values: Mapping[str, Any] | None = None, *, once: bool = False) -> Reply:
        """Send a statement.

        Args:
            text: with parameters like ``%(name)s``.
            values: by name.
            once: it won't come again; any other is prepared at its first time, and kept.

        Raises:
            psycopg.Error: a value can't be sent.
        """
        if not self._waiting:
            self._server.enter_pipeline_mode()  # where it isn't in it
        if once:
            self._server.send_query_params(text.encode(), None)
        else:
            query, names = _numbered(text)
            encoded = [_encoded(values[name]) for name in names] if values else ()
            types = tuple([oid for _, oid in encoded])
            name = self._prepared.get((text, types))
            if name is None:
                name = self._prepared[text, types] = f"s{len(self._prepared)}".encode()
                self._server.send_prepare(name, query, types)
                self._waiting.append(Reply(self))
            self._server.send_query_prepared(name, [value for value, _ in encoded], result_format=Format.BINARY)
        self._asked = False
        self._flush()
        reply = Reply(self)
        self._waiting.append(reply)
        return reply

    def rows_of(self, reply: Reply) -> list[Any]:
        """The rows of a statement."""
        self.wait_for(reply)
        self._values.set_pgresult(reply.result)
        return self._values.load_rows(0, reply.result.ntuples, tuple)

    def wait_for(self, reply: Reply) -> None:
        """Wait until a statement is answered, and with it all before it.

        Raises:
            psycopg.Error: one of them failed, or the connection did.
        """
        if reply.result is None and not self._asked:
            self._server.send_flush_request()
            self._asked = True
        while reply.result is None:
            self._receive()

    def finish(self) -> None:
        """Wait until all that was sent is done, and what isn't in a transaction is committed.

        Raises:
            psycopg.Error: something of it failed, or the connection did.
        """
        self.sync()
        while self._waiting:
            self._receive()
        self._server.exit_pipeline_mode()

    def sync(self) -> None:
        """Have the server count how long the session is idle, once it has done what was sent."""
        self._server.pipeline_sync()
        self._asked = True
        self._waiting.append(Reply(self))

    def _receive(self) -> None:
        """Take the next result."""
        reply, result = self._waiting[0], self._next_result()
        if result is None:
            raise OperationalError("the server hung up")
        if result.status not in _DONE:
            raise error_from_result(result)
        self._waiting.popleft()
        reply.result = result
        if result.status != ExecStatus.PIPELINE_SYNC:
            self._next_result()  # nothing, which ends a statement's results

    def _next_result(self) -> Any:
        while (left := self._flush()) or self._server.is_busy():
            self._socket.register(self._server.socket, select.POLLIN | (select.POLLOUT if left else 0))
            self._socket.poll()
            self._server.consume_input()
        return self._server.get_result()

    def _flush(self) -> bool:
        """Send what the connection takes now; whether there is more."""
        try:
            return bool(self._server.flush())
        except OperationalError:
            return False  # the server hung up: what it said last says why


@functools.cache
def _numbered(text: str) -> tuple[bytes, Sequence[str]]:
    """A statement as the server reads it, and the names of its parameters in their order."""
    names = list(dict.fromkeys(_PARAMETER.findall(text)))
    return _PARAMETER.sub(lambda found: f"${names.index(found[1]) + 1}", text).replace("%%", "%").encode(), names


def _encoded(value: Any) -> tuple[bytes | None, int]:
    """A value as text, and the number of its type; 0 is for the server to find out."""
    if value is None:
        return None, 0
    if isinstance(value, str):
        return _text(value), _TEXT
    if isinstance(value, int):
        return b"%d" % value, _BIGINT
    if isinstance(value, float):
        return repr(value).encode(), _FLOAT
    if isinstance(value, bytes):
        return b"\\x" + value.hex().encode(), _BYTES
    if value and isinstance(value[0], str):
        quoted = [each.replace("\\", "\\\\").replace('"', '\\"') for each in value]
        return _text('{"' + '","'.join(quoted) + '"}'), _TEXTS
    return b"{%b}" % b",".join([b"%d" % each for each in value]), _BIGINTS


def _text(value: str) -> bytes:
    if "\0" in value:  # libpq would end the value there
        raise DataError("a text with a NUL can't be kept")
    return value.encode()
