"""The program of a child process, which imports a worker's task functions and runs one call at a time.

It starts with the socket to the worker as its stdin, and exits when that closes.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import os
import socket
import sys
import traceback
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
import orjson

from swarm.content.call_values import dump_json, from_json, to_json
from swarm.content.calls import RESULT_KEY
from swarm.errors import ConfigurationError, MalformedInput, UnsupportedValue
from swarm.executors.tracebacks import describe_exception
from swarm.functions.definitions import Definition
from swarm.functions.messages import Imported, Offered, Request, Response, Setup
from swarm.functions.modules import import_definitions
from swarm.model import Reason
from swarm.process.frames import encode_frame, read_frame
from swarm.process.platform import kill_group_on_close, set_process_name

if TYPE_CHECKING:
    import asyncio

__all__: list[str] = []

_REQUESTS: Final = msgspec.json.Decoder(Request)


def main(lifeline: int) -> None:
    """Serve calls. ``lifeline`` is the read end of a pipe that closes when the worker exits."""
    kill_group_on_close(lifeline)
    set_process_name("swarm-task")
    connection = _take_connection()
    stream = connection.makefile("rb")
    if (frame := read_frame(stream)) is None:
        return
    try:
        definitions = import_definitions(msgspec.json.decode(frame[0], type=Setup).targets)
    except ConfigurationError as exc:
        _send(connection, Imported(error=_make_encodable(str(exc)), hint=_make_encodable(exc.hint or "")))
        return
    functions = tuple(map(_describe_function, definitions.values()))
    if any(function.is_async for function in functions):
        _get_loop()  # importing asyncio must not count towards a call's timeout
    _send(connection, Imported(functions))
    while (frame := read_frame(stream)) is not None:
        _send(connection, *_run_call(definitions, _REQUESTS.decode(frame[0]), frame[1]))


def _take_connection() -> socket.socket:
    """Move the socket away from stdin, and out of the reach of the processes that a function starts."""
    connection = socket.socket(fileno=os.dup(0))
    with open(os.devnull, "rb") as null:
        os.dup2(null.fileno(), 0)
    # A fork that kept the socket open would hide this process's crash.
    os.register_at_fork(after_in_child=lambda: os.dup2(0, connection.fileno(), inheritable=False))
    sys.stdout.reconfigure(line_buffering=True, errors="backslashreplace")  # type: ignore[union-attr]
    return connection


def _send(connection: socket.socket, message: Imported | Response, body: bytes = b"") -> None:
    for output in (sys.stdout, sys.stderr):  # this process ends by being killed
        with contextlib.suppress(OSError, ValueError, AttributeError):  # a function may close or replace them
            output.flush()
    connection.sendall(encode_frame(msgspec.json.encode(message), body))


def _make_encodable(text: str) -> str:
    return text.encode(errors="replace").decode()


def _describe_function(definition: Definition) -> Offered:
    is_async = inspect.iscoroutinefunction(definition.function)
    return Offered(definition.name, definition.version, definition.is_deterministic, is_async)


def _run_call(definitions: Mapping[str, Definition], request: Request, body: bytes) -> tuple[Response, bytes]:
    """Return the response to a call, and the record of its result."""
    try:
        args, kwargs = _read_arguments(request, body)
    except MalformedInput as exc:
        return Response(Reason.BAD_SPEC, _make_encodable(f"the arguments cannot be decoded: {exc}")), b""
    try:
        result = definitions[request.function].function(*args, **kwargs)
        if inspect.isawaitable(result):
            result = _get_loop().run_until_complete(result)
    except BaseException as exc:  # noqa: BLE001 -- supervision boundary: even sys.exit() fails only the call
        with contextlib.suppress(OSError, ValueError):
            traceback.print_exception(type(exc), exc, exc.__traceback__ and exc.__traceback__.tb_next)
        lacks_module = isinstance(exc, ImportError)
        return Response(Reason.EXECUTOR_ERROR, _describe_error(exc), was_raised=True, lacks_module=lacks_module), b""
    try:
        return Response(), dump_json({RESULT_KEY: to_json(result, "the result")}, "the result") + b"\n"
    except UnsupportedValue as exc:
        return Response(Reason.EXECUTOR_ERROR, _describe_error(UnsupportedValue(f"{exc}; {exc.hint}"))), b""


def _describe_error(error: BaseException) -> str:
    return _make_encodable(describe_exception(error, None, os.environ))


def _read_arguments(request: Request, body: bytes) -> tuple[list[Any], dict[str, Any]]:
    paths = {file: Path(path) for file, path in request.files}
    try:
        document = orjson.loads(body if request.arguments_path is None else Path(request.arguments_path).read_bytes())
        arguments = from_json(document, paths.__getitem__)
    except orjson.JSONDecodeError as exc:
        raise MalformedInput(str(exc)) from exc
    except KeyError:
        raise MalformedInput("they refer to a file that the task does not list") from None
    match arguments:
        case [list(args), dict(kwargs)]:
            return args, kwargs
    raise MalformedInput("expected [ARGS, KWARGS]")


@functools.cache
def _get_loop() -> asyncio.AbstractEventLoop:
    """Return the event loop that all calls share, so that they can also share clients and connections."""
    import asyncio

    return asyncio.new_event_loop()
