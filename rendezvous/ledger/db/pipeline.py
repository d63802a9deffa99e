"""A thin wrapper around libpq's pipeline mode: statements are queued, and results are read on demand.

This costs 8 µs of CPU time per statement, against 50 µs for psycopg's cursors. The writer sends about thirty statements
per group while other roots wait for the write lock.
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
from psycopg.errors import Diagnostic, error_from_result
from psycopg.pq import ExecStatus, Format

_PARAMETER: Final = re.compile(r"%\((\w+)\)s")
#: PostgreSQL type OIDs.
_BYTES, _BIGINT, _TEXT, _FLOAT, _TEXTS, _BIGINTS = 17, 20, 25, 701, 1009, 1016
#: Statements are sent once their values reach this size, so that the server works on them while the next are built.
#: Sending each small one would cost both sides a context switch.
_FLUSH_BYTES: Final = 8_192
_DONE: Final = (ExecStatus.COMMAND_OK, ExecStatus.TUPLES_OK, ExecStatus.PIPELINE_SYNC)


class Reply:
    """The pending result of a statement."""

    __slots__ = ("_pipeline", "result")

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline: Final = pipeline
        self.result: Any = None

    def rows(self) -> list[Any]:
        """Wait for the result and return its rows."""
        return self._pipeline.rows_of(self)

    def row_count(self) -> int:
        """Wait for the result and return the number of affected rows."""
        self._pipeline.sync()
        self._pipeline.wait_for(self)
        return int(self.result.command_tuples or 0)


class Pipeline:
    """A psycopg connection that is in pipeline mode from the first statement until ``finish``. Not thread-safe.

    A statement's error is raised while waiting for its result or a later one. The connection is then unusable.
    """

    def __init__(self, connection: Any) -> None:
        self._pgconn: Final = connection.pgconn
        self._transformer: Final = Transformer(connection)
        self._prepared: Final[dict[tuple[str, Sequence[int]], bytes]] = {}
        self._pending: Final[deque[Reply]] = deque()
        self._poller: Final = select.poll()
        #: True if the server has been asked to flush the results of all statements sent so far.
        self._flush_requested = True
        self._unsent_bytes = 0
        #: The server's warnings that it stopped waiting for the standby. It reports such a commit as successful.
        self._cancelled_waits: Final[list[str]] = []
        connection.add_notice_handler(functools.partial(_record_cancelled_wait, self._cancelled_waits))

    @property
    def is_active(self) -> bool:
        """True if a statement has been sent since the last ``finish``."""
        return bool(self._pgconn.pipeline_status)

    def send(self, text: str, values: Mapping[str, Any] | None = None, *, once: bool = False) -> Reply:
        """Queue a statement without waiting for its result. It is sent at the latest when a result is awaited.

        Args:
            text: SQL with ``%(name)s`` parameters.
            values: the parameter values, by name.
            once: don't prepare the statement. By default, it is prepared on first use.

        Raises:
            psycopg.Error: a value can't be sent.
        """
        if not self._pending:
            self._pgconn.enter_pipeline_mode()  # a no-op if already in pipeline mode
        if once:
            self._pgconn.send_query_params(text.encode(), None)
        else:
            query, names = _number_parameters(text)
            encoded = [_encode_parameter(text, name, values[name]) for name in names] if values else ()
            types = tuple([oid for _, oid in encoded])
            name = self._prepared.get((text, types))
            if name is None:
                name = self._prepared[text, types] = f"s{len(self._prepared)}".encode()
                self._pgconn.send_prepare(name, query, types)
                self._pending.append(Reply(self))
            self._pgconn.send_query_prepared(name, [value for value, _ in encoded], result_format=Format.BINARY)
            self._unsent_bytes += sum([len(value) for value, _ in encoded if value])
        self._flush_requested = False
        if self._unsent_bytes >= _FLUSH_BYTES:
            self._flush()
        reply = Reply(self)
        self._pending.append(reply)
        return reply

    def rows_of(self, reply: Reply) -> list[Any]:
        self.wait_for(reply)
        self._transformer.set_pgresult(reply.result)
        return self._transformer.load_rows(0, reply.result.ntuples, tuple)

    def wait_for(self, reply: Reply) -> None:
        """Wait for the results of a statement and all earlier ones.

        Raises:
            psycopg.Error: a statement or the connection failed.
        """
        if reply.result is None and not self._flush_requested:
            self._pgconn.send_flush_request()
            self._flush_requested = True
        while reply.result is None:
            self._receive()

    def finish(self) -> None:
        """Wait for all results and leave pipeline mode. Statements outside a transaction are committed.

        Raises:
            psycopg.Error: a statement or the connection failed, or the standby may lack a commit.
        """
        self.sync()
        while self._pending:
            self._receive()
        self._pgconn.exit_pipeline_mode()
        if self._cancelled_waits:
            raise OperationalError(self._cancelled_waits[0])

    def sync(self) -> None:
        """Send a sync point. The server only starts its idle timeout after processing one."""
        self._pgconn.pipeline_sync()
        self._flush_requested = True
        self._pending.append(Reply(self))

    def _receive(self) -> None:
        reply, result = self._pending[0], self._next_result()
        if result is None:
            raise OperationalError("the server closed the connection")
        if result.status not in _DONE:
            raise error_from_result(result)
        self._pending.popleft()
        reply.result = result
        if result.status != ExecStatus.PIPELINE_SYNC:
            self._next_result()  # consume the None that terminates each statement's results

    def _next_result(self) -> Any:
        while (has_output := self._flush()) or self._pgconn.is_busy():
            self._poller.register(self._pgconn.socket, select.POLLIN | (select.POLLOUT if has_output else 0))
            self._poller.poll()
            self._pgconn.consume_input()
        return self._pgconn.get_result()

    def _flush(self) -> bool:
        """Send buffered output without blocking. Return True if some remains."""
        self._unsent_bytes = 0
        try:
            return bool(self._pgconn.flush())
        except OperationalError:
            return False  # the connection is closed; the server's last message has the reason


def _record_cancelled_wait(messages: list[str], notice: Diagnostic) -> None:
    # The warning has no SQLSTATE of its own, and its text is translated.
    if notice.severity_nonlocalized == "WARNING" and notice.source_file == "syncrep.c":
        messages.append(str(notice.message_primary))


@functools.cache
def _number_parameters(text: str) -> tuple[bytes, Sequence[str]]:
    """Convert ``%(name)s`` parameters to ``$n``. Return the query and the parameter names in order."""
    names = list(dict.fromkeys(_PARAMETER.findall(text)))
    return _PARAMETER.sub(lambda match: f"${names.index(match[1]) + 1}", text).replace("%%", "%").encode(), names


def _encode_parameter(text: str, name: str, value: Any) -> tuple[bytes | None, int]:
    if value == [] and text.count(f"%({name})s") == text.count(f"ANY(%({name})s)"):
        return b"{}", 0  # only the column shows the type of its items
    return _encode_value(value)


def _encode_value(value: Any) -> tuple[bytes | None, int]:
    """Return a value in text format with its type OID. An OID of 0 lets the server infer the type."""
    if value is None:
        return None, 0
    if isinstance(value, str):
        return _encode_text(value), _TEXT
    if isinstance(value, int):
        return b"%d" % value, _BIGINT
    if isinstance(value, float):
        return repr(value).encode(), _FLOAT
    if isinstance(value, bytes):
        return b"\\x" + value.hex().encode(), _BYTES
    if value and isinstance(value[0], str):
        if "\\" in (text := "".join(value)) or '"' in text:
            value = [item.replace("\\", "\\\\").replace('"', '\\"') for item in value]
        return _encode_text('{"' + '","'.join(value) + '"}'), _TEXTS
    return b"{%b}" % b",".join([b"%d" % item for item in value]), _BIGINTS


def _encode_text(value: str) -> bytes:
    if "\0" in value:  # libpq would truncate the value
        raise DataError("text containing a NUL character can't be stored")
    return value.encode()
