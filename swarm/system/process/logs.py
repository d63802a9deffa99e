"""Logging with structlog, to standard error. Output is JSON except on a terminal, and secrets are redacted.

Event names use the past tense (``task_completed``) and data goes in keys. Records from the ``logging`` module are
written to the same stream, subject to ``LIBRARY_LEVELS``.

Nothing is configured at import time. Entry points call ``configure``, or ``configure_unless_done`` when embedded in
another application. Library functions call ``configure_fallback``, which does not touch ``logging``.
The root and the worker call ``configure_screen`` on a terminal, to show sentences instead of events.
"""

from __future__ import annotations

import contextlib
import datetime
import enum
import functools
import io
import json as json_module
import logging
import math
import sys
import time
import uuid
from collections import deque
from collections.abc import Callable, Mapping, MutableMapping
from contextvars import ContextVar
from typing import Any, Final, NoReturn, TextIO

import msgspec
import structlog

from swarm.system.process.screen import Screen
from swarm.system.text.terminal import escape_line, escape_text, unwrap

#: Minimum levels for noisy libraries. libp2p warns about every DHT request and dead peer, and its host, dialers,
#: multiplexer and relay log every disconnect as an error. httpx logs every request. zeroconf warns with a traceback
#: when an address disappears.
LIBRARY_LEVELS: Final[Mapping[str, int]] = {
    "alembic": logging.WARNING,
    "libp2p": logging.ERROR,
    "libp2p.host.basic_host": logging.CRITICAL,
    "libp2p.network.auto_connector": logging.CRITICAL,
    "libp2p.network.health.monitor": logging.CRITICAL,
    "libp2p.network.swarm": logging.CRITICAL,
    "libp2p.protocol_muxer.multiselect_client": logging.CRITICAL,
    "libp2p.relay": logging.CRITICAL,
    "libp2p.stream_muxer.yamux.yamux": logging.CRITICAL,
    "libp2p.transport.tcp.tcp": logging.CRITICAL,
    "httpx": logging.WARNING,
    "httpcore": logging.WARNING,
    "trio-websocket": logging.WARNING,
    "urllib3": logging.WARNING,
    "zeroconf": logging.ERROR,
    "asyncio": logging.WARNING,
}

#: Libraries whose log records remote peers can trigger. Each of their loggers is rate-limited, so that a misbehaving
#: peer cannot fill the disk.
RATE_LIMITED_LIBRARIES: Final = ("libp2p", "zeroconf")
MAX_LIBRARY_LINES: Final = 10
LIBRARY_WINDOW_S: Final = 60.0

#: A value is redacted if its key contains one of these words or equals one of the names below. ``key_id`` is not.
_SECRET_WORDS: Final = frozenset(
    {"authorization", "cookie", "cookies", "invite", "password", "passwd", "psk", "secret", "seed", "token"}
)
_SECRET_NAMES: Final = frozenset({"api_key", "eth_key", "private_key", "key"})
_REDACTED: Final = "…"


_current_task: ContextVar[tuple[str, int] | None] = ContextVar("work", default=None)


class working_on:
    """A context manager that adds a task ID and fence to log lines, at a tenth of the cost of structlog's own."""

    __slots__ = ("_task", "_token")

    def __init__(self, task: str, fence: int) -> None:
        self._task = (task, fence)

    def __enter__(self) -> None:
        self._token = _current_task.set(self._task)

    def __exit__(self, *_: object) -> None:
        _current_task.reset(self._token)


def _add_task_context(_: Any, __: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    task = _current_task.get()
    if task is not None:
        event.setdefault("task_id", task[0])
        event.setdefault("fence", task[1])
    return event


class LineBudget:
    """A rate limit for log lines that untrusted peers can trigger.

    Args:
        lines: The maximum number of lines in any period of ``per_s`` seconds.
        clock: A monotonic clock, in seconds.
    """

    def __init__(self, lines: int, *, per_s: float, clock: Callable[[], float] = time.monotonic) -> None:
        self._lines = lines
        self._per_s = per_s
        self._clock = clock
        self._written: deque[float] = deque(maxlen=lines)
        self._suppressed = 0

    def take(self) -> int | None:
        """Return None if this line must be suppressed, and otherwise the number suppressed since the last one."""
        now = self._clock()
        if len(self._written) == self._lines and now - self._written[0] < self._per_s:
            self._suppressed += 1
            return None
        self._written.append(now)
        suppressed, self._suppressed = self._suppressed, 0
        return suppressed


class _RateLimitFilter(logging.Filter):
    """A filter that rate-limits the loggers of ``RATE_LIMITED_LIBRARIES``."""

    def __init__(self) -> None:
        super().__init__()
        self._budgets: dict[str, LineBudget] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        """Drop records over the limit, and add their count to the next record that passes."""
        if record.name.partition(".")[0] not in RATE_LIMITED_LIBRARIES:
            return True
        budget = self._budgets.setdefault(record.name, LineBudget(MAX_LIBRARY_LINES, per_s=LIBRARY_WINDOW_S))
        suppressed = budget.take()
        if suppressed:
            record.held_back = suppressed
        return suppressed is not None


@functools.lru_cache(maxsize=1024)
def is_secret_name(name: str) -> bool:
    """Return whether a value with this name must be redacted."""
    words = name.lower().replace("-", "_")
    return words in _SECRET_NAMES or not _SECRET_WORDS.isdisjoint(words.split("_"))


def configure(
    *, level: str = "info", json: bool | None = None, stream: TextIO | None = None, libraries: bool = True
) -> None:
    """Configure logging for this process. Calling it again replaces the configuration.

    Args:
        level: The minimum level: debug, info, warning or error.
        json: Whether to write JSON lines. Defaults to True unless ``stream`` is a terminal.
        stream: The output stream. Defaults to standard error.
        libraries: Whether to include records from the ``logging`` module.
    """
    stream = unwrap(sys.stderr if stream is None else stream)
    _install(stream, level, *_processors(stream, json=json), libraries=libraries)


def _install(
    stream: TextIO,
    level: str,
    shared: list[structlog.typing.Processor],
    renderer: list[structlog.typing.Processor],
    *,
    libraries: bool,
) -> None:
    # Bypass ``logging`` for our own lines. There is one per task, and ``logging`` would cost a fifth of a small task.
    structlog.configure(
        processors=[*shared, *renderer],
        logger_factory=lambda *_: _LineWriter(stream),
        wrapper_class=structlog.make_filtering_bound_logger(logging.getLevelNamesMapping()[level.upper()]),
        cache_logger_on_first_use=True,
    )
    if libraries:
        _capture_stdlib_logging(stream, level, shared, renderer)
    quieten_libraries()


def configure_screen(screen: Screen, describe: Callable[[Mapping[str, Any]], str | None], *, level: str) -> None:
    """Configure logging for a program that shows a screen.

    If standard error is a terminal, events are printed on the screen: in full at the debug level, and otherwise as the
    sentences that ``describe`` returns.
    """
    if sys.stderr is None or not sys.stderr.isatty():
        configure(level=level)
        return
    shared, _ = _processors(sys.stderr, json=False)
    render_in_full = structlog.dev.ConsoleRenderer(colors=False, exception_formatter=structlog.dev.plain_traceback)

    def show(logger: Any, method: str, event: MutableMapping[str, Any]) -> str:
        if level == "debug":
            screen.say(render_in_full(logger, method, _escape_values(logger, method, event)), wrap=False)
        elif (sentence := describe(event)) is not None:
            screen.say(sentence)
            if traceback := event.get("exception"):
                screen.say(traceback, wrap=False)
        return ""

    # ``show`` has printed the event, so the lines that the loggers would write are discarded.
    _install(_Discard(), level, shared, [structlog.processors.format_exc_info, show], libraries=True)


def configure_unless_done(level: str) -> None:
    """Configure logging unless the host application has already done so.

    By default, structlog would write every level to standard output. If the application has a ``logging`` handler,
    library records go only to that handler.
    """
    uses_fallback = any(isinstance(processor, _FallbackWriter) for processor in structlog.get_config()["processors"])
    if uses_fallback or not structlog.is_configured():
        configure(level=level, libraries=not logging.getLogger().handlers)


def configure_fallback(level: str) -> None:
    """Send this project's log lines to standard error until structlog is configured.

    The ``logging`` module is not touched, and any later structlog configuration takes precedence.
    """
    if not structlog.is_configured():
        stream = unwrap(sys.stderr)
        shared, renderer = _processors(stream, json=None)
        # Set only processors, so that an application that replaces them removes this fallback entirely.
        structlog.configure(processors=[_LevelFilter(level), *shared, *renderer, _FallbackWriter(stream)])


def _processors(
    stream: TextIO, *, json: bool | None
) -> tuple[list[structlog.typing.Processor], list[structlog.typing.Processor]]:
    """Return the shared processors and the rendering processors."""
    shared: list[structlog.typing.Processor] = [
        structlog.contextvars.merge_contextvars,
        _add_task_context,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        _redact_secrets,
    ]
    if not stream.isatty() if json is None else json:
        return shared, [structlog.processors.format_exc_info, structlog.processors.JSONRenderer(serializer=_as_json)]
    return shared, [structlog.processors.format_exc_info, _escape_values, _console_renderer(stream)]


def _capture_stdlib_logging(
    stream: TextIO,
    level: str,
    shared: list[structlog.typing.Processor],
    renderer: list[structlog.typing.Processor],
) -> None:
    """Format records from the ``logging`` module like our own lines."""
    handler = logging.StreamHandler(stream)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=[*shared, _wrap_library_record],
            processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, *renderer],
        )
    )
    handler.set_name("swarm")
    handler.addFilter(_RateLimitFilter())
    root = logging.getLogger()
    for old in [existing for existing in root.handlers if existing.get_name() == "swarm"]:
        root.removeHandler(old)
    root.addHandler(handler)
    root.setLevel(level.upper())


def quieten_libraries() -> None:
    """Apply ``LIBRARY_LEVELS``. Call this again after importing libp2p, which disables propagation on its logger."""
    for name, level in LIBRARY_LEVELS.items():
        logger = logging.getLogger(name)
        logger.setLevel(level)
        logger.propagate = True


def _console_renderer(stream: TextIO) -> structlog.typing.Processor:
    """Return a terminal renderer whose tracebacks omit local variables, which may contain keys."""
    return structlog.dev.ConsoleRenderer(colors=stream.isatty(), exception_formatter=structlog.dev.plain_traceback)


class _LineWriter:
    """A structlog logger that ignores write errors, so that a closed pipe does not stop the program."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def msg(self, line: str) -> None:
        """Write a line with a single call, so that threads do not interleave."""
        with contextlib.suppress(OSError, ValueError):  # closed stream or full disk
            self._stream.write(line + "\n")
            self._stream.flush()

    debug = info = warning = error = critical = msg


class _Discard(io.StringIO):
    def write(self, text: str) -> int:
        return len(text)


class _LevelFilter:
    """A processor that drops events below a level."""

    def __init__(self, level: str) -> None:
        self._levels = logging.getLevelNamesMapping()
        self._level = self._levels[level.upper()]

    def __call__(self, _: Any, method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
        if self._levels.get(method.upper(), self._level) < self._level:
            raise structlog.DropEvent
        return event


class _FallbackWriter:
    """A final processor that writes the line itself, used until structlog is configured."""

    def __init__(self, stream: TextIO) -> None:
        self._lines = _LineWriter(stream)

    def __call__(self, _: Any, __: str, line: Any) -> NoReturn:
        self._lines.msg(line)
        raise structlog.DropEvent


def _as_json(event: Any, **_: Any) -> str:
    """Serialize an event. msgspec would reveal the fields that an object keeps out of its ``repr``."""
    line = json_module.dumps(_drop_non_finite(event), ensure_ascii=False, separators=(",", ":"), default=_convert_value)
    return line if line.isprintable() else escape_line(line)


def _drop_non_finite(value: object) -> object:
    """Replace NaN and infinity, which JSON lacks, with None."""
    if isinstance(value, dict):
        return {name: _drop_non_finite(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [_drop_non_finite(item) for item in value]
    return None if isinstance(value, float) and not math.isfinite(value) else value


def _convert_value(value: object) -> object:
    if isinstance(value, enum.Enum | datetime.date | uuid.UUID):
        return msgspec.to_builtins(value)
    return repr(value)


def _escape_values(_: Any, __: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Escape strings for a terminal. Other values are shown with ``repr``, which escapes them."""
    for name, value in event.items():
        if isinstance(value, str):
            event[name] = escape_text(value) if name == "exception" else escape_line(value)
    return event


def _redact_secrets(_: Any, __: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    for name in event:
        if name != "event" and is_secret_name(name):
            event[name] = _REDACTED
    return event


def _wrap_library_record(logger: Any, _: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Log a library's message as ``library_logged`` with the text in ``said``, so that event names stay a fixed set."""
    event["said"] = event.pop("event")
    record = event.get("_record")
    event["library"] = record.name if record is not None else getattr(logger, "name", "?")
    if suppressed := getattr(record, "held_back", 0):
        event["held_back"] = suppressed
    event["event"] = "library_logged"
    return event
