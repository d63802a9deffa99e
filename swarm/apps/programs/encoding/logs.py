"""The forwarding of log records from a call to its caller's handlers.

Each logger that has handlers in the caller gets one forwarding handler in the child. Propagation, ``basicConfig`` and
the handler of last resort therefore behave as after a fork.
"""

from __future__ import annotations

import json
import logging
import os
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from swarm.apps.programs.encoding.loggers import ROOT, find_logger, name_handler
from swarm.content.transcripts import LOG_VARIABLE
from swarm.errors import MalformedInput
from swarm.system.text.terminal import escape_output, is_terminal

#: The fields of a record that the caller sets itself.
_OWN_FIELDS: Final = frozenset({"args", "exc_info", "relativeCreated", *dir(logging.LogRecord)})
#: The description that was last applied to each logger of this process.
_applied: Final[dict[str, object]] = {}


class _Fields(msgspec.Struct):
    """The fields on whose types handlers rely."""

    name: str
    msg: str
    levelno: int
    created: float
    exc_text: str | None
    stack_info: str | None


def forward_logging(description: Mapping[str, Any]) -> None:
    """Give this child its caller's levels and handlers. This does nothing unless its output is relayed."""
    if LOG_VARIABLE not in os.environ:
        return
    logging.disable(description["disable"])
    for name, settings in description["loggers"].items():
        logger = logging.getLogger(name)
        is_new = _applied.get(name) != settings
        _applied[name] = settings
        if is_new or name != ROOT:  # imports set the levels of their own loggers, and initializers that of the root
            logger.setLevel(settings["level"])
        logger.propagate = settings["propagate"]
        logger.disabled = settings["disabled"]
        if settings["handlers"] and (is_new or not any(isinstance(one, _Forwarder) for one in logger.handlers)):
            logger.handlers = [_Forwarder(name, settings["handlers"], settings["handler_level"])]


class _Forwarder(logging.Handler):
    """The substitute for the handlers that one logger has in the caller."""

    def __init__(self, logger: str, replaced: list[str], level: int) -> None:
        super().__init__(level)
        self._logger: Final = logger
        self._replaced: Final = replaced
        self._descriptor: Final = int(os.environ[LOG_VARIABLE])

    def emit(self, record: logging.LogRecord) -> None:
        # A later import may have created the caller's handlers here too. They follow this one in the list.
        handlers = logging.getLogger(self._logger).handlers
        handlers[:] = [handler for handler in handlers if name_handler(handler) not in self._replaced]
        try:
            line = self._encode(record)
            while line:
                line = line[os.write(self._descriptor, line) :]
            os.read(self._descriptor, 1)  # this keeps the order of records and printed lines
        except Exception:  # noqa: BLE001 -- as in every handler, a bad record must not fail the program
            self.handleError(record)

    def _encode(self, record: logging.LogRecord) -> bytes:
        fields = {name: _make_plain(value) for name, value in vars(record).items() if name not in _OWN_FIELDS}
        fields["msg"] = record.getMessage()
        if record.exc_info and not record.exc_text:
            fields["exc_text"] = logging.Formatter().formatException(record.exc_info)
        is_filtered = bool(logging.getLogger(record.name).filters)
        return json.dumps([self._logger, is_filtered, fields]).encode() + b"\n"


def emit_record(line: bytes, selects: Callable[[bool], bool]) -> None:
    """Pass a worker's record to this process's handlers, or raise ``MalformedInput``.

    ``selects`` is told whether a handler writes to a terminal, and returns whether it gets the record.
    """
    try:
        name, is_filtered, fields = json.loads(line)
        origin = find_logger(msgspec.convert(fields, _Fields).name)
        logger = find_logger(name)
    except (ValueError, TypeError, RecursionError, msgspec.ValidationError) as exc:
        raise MalformedInput("a log record is invalid") from exc
    record = logging.makeLogRecord({key: value for key, value in fields.items() if key not in _OWN_FIELDS})
    verdict: object = bool(is_filtered) or origin is None or origin.filter(record)
    if logger is None or not verdict:
        return
    if isinstance(verdict, logging.LogRecord):  # since Python 3.12, a filter can replace the record
        record = verdict
    for handler in logger.handlers:
        is_shown = _writes_to_terminal(handler)
        if record.levelno >= handler.level and selects(is_shown):
            handler.handle(_escape_record(record) if is_shown else record)


def _escape_record(record: logging.LogRecord) -> logging.LogRecord:
    texts = {name: escape_output(value) for name, value in vars(record).items() if isinstance(value, str)}
    return logging.makeLogRecord(vars(record) | texts)


def _writes_to_terminal(handler: logging.Handler) -> bool:
    console = getattr(handler, "console", None)  # Rich's handler has no stream
    return is_terminal(getattr(handler, "stream", None) or getattr(console, "file", None))


def _make_plain(value: object) -> object:
    """Return a value if JSON preserves it, and otherwise its text."""
    if value is None or isinstance(value, str | int | float):
        return value
    try:
        return value if json.loads(json.dumps(value)) == value else str(value)
    except (TypeError, ValueError):
        return str(value)
