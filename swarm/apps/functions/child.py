"""The program of a child process, which imports functions and runs one call at a time."""

from __future__ import annotations

import contextlib
import functools
import inspect
import os
import select
import socket
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from swarm.apps.functions.definitions import get_definition
from swarm.apps.functions.exceptions import Describer, make_encodable
from swarm.apps.functions.guest import (
    CODE_DIRECTORY,
    add_remedy,
    enter_bundle,
    get_in_place,
    get_view,
    install_observer,
    is_missing_from_lock,
    names_temporary_file,
)
from swarm.apps.functions.hidden_files import HiddenFiles
from swarm.apps.functions.interpreter import NO_DESCRIPTOR
from swarm.apps.functions.messages import MAX_FILES, Imported, Offered, Privacy, Request, Response, Setup, Stretch
from swarm.apps.functions.modules import import_definitions, import_function
from swarm.apps.functions.paths import check_path, is_signed
from swarm.apps.functions.renewal import RENEWABLE_VARIABLE, fork_for_each_job
from swarm.apps.functions.reporter import Reporter
from swarm.apps.functions.stamps import ImportObserver
from swarm.apps.functions.state import is_setting, stamp_globals, stamp_settings
from swarm.content.call_groups import MAX_AUTOMATIC_BYTES, split_arguments
from swarm.content.call_reports import GAP, Undone
from swarm.content.dropin_format import RUNNER
from swarm.content.environment import MAX_NAME_CHARS, OWN_PYTHON, EnvironmentReport, Kind
from swarm.content.serialization.classes import find_classes
from swarm.content.serialization.codec import Codec, Encoding
from swarm.content.transcripts import LOG_VARIABLE
from swarm.errors import ConfigurationError, MalformedInput, UnsupportedValue
from swarm.executors.tracebacks import describe_exception
from swarm.system.platform.files import is_empty_directory, line_buffer_c_stdout
from swarm.system.platform.processes import kill_group_on_close, lower_priority, set_process_name
from swarm.system.platform.resources import keep_freed_memory
from swarm.system.process.frames import encode_frame, read_frame

if TYPE_CHECKING:
    import asyncio

_Answer = TypeVar("_Answer", Imported, Response)
_Decode = Callable[[bytes], tuple[list[Any], dict[str, Any]]]

#: A shared worker's functions get about a tenth of a core that its owner's programs also want.
NICENESS: Final = 10
#: They flush the buffers that Python does not own.
_flushers: Final[list[Callable[[], object]]] = []
#: A function may close or replace the standard streams.
_OUTPUT_ERRORS: Final = contextlib.suppress(OSError, ValueError, AttributeError)
#: The function of ``swarm each`` starts a supervisor of its own, and a process can have only one.
_COMMAND_MODULE: Final = "swarm.apps.each.running"
_MESSAGES: Final = msgspec.json.Decoder(Setup | Request)


def main(lifeline: int, stop: int, path: list[str], argv: list[str]) -> None:
    """Serve calls in a new interpreter, whose standard input is the socket to the worker."""
    connection = socket.socket(fileno=os.dup(0))
    with open(os.devnull, "rb") as null:
        os.dup2(null.fileno(), 0)
    is_renewable = os.environ.pop(RENEWABLE_VARIABLE, None) is not None
    if stop == NO_DESCRIPTOR:
        lower_priority(NICENESS, retries=not is_renewable)  # a process with threads must not fork
        sys.stdout.reconfigure(line_buffering=True, errors="backslashreplace")  # type: ignore[union-attr]
    else:
        sys.path[:] = path
        sys.argv = argv
    if LOG_VARIABLE in os.environ:
        _flushers.append(line_buffer_c_stdout())
    serve(connection, lifeline, stop, is_renewable=is_renewable)


def serve(
    connection: socket.socket,
    lifeline: int,
    stop: int,
    initializer: Callable[[], object] | None = None,
    *,
    is_renewable: bool = False,
) -> None:
    """Serve calls until the worker or the pool has finished with this process.

    Args:
        connection: The socket to the worker.
        lifeline: The read end of a pipe. When the worker closes the other end, this process's group is killed.
        stop: A descriptor that becomes readable when a local pool closes, or ``NO_DESCRIPTOR`` on any other worker.
        initializer: Called first.
        is_renewable: Once this process has entered its bundle, it forks for each job (``apps.functions.renewal``).
    """
    kill_group_on_close(lifeline)
    set_process_name("swarm-task")
    keep_freed_memory()
    connection.setblocking(True)  # the program may have set a default timeout
    _hide_from_descendants(connection)
    if initializer is not None:
        initializer()
    runner = _Runner()
    stream = connection.makefile("rb")
    poller = select.poll()
    poller.register(connection, select.POLLIN)
    if stop != NO_DESCRIPTOR:
        poller.register(stop, select.POLLIN)
    while stop not in dict(poller.poll()) and (frame := read_frame(stream)) is not None:
        message = _MESSAGES.decode(frame[0])
        if isinstance(message, Setup):
            imported = runner.load(message)
            if is_renewable and message.bundle_path is not None:
                is_renewable = False
                fork_for_each_job(connection.fileno(), get_view(), NICENESS)
            _send(connection, runner.add_stamps(msgspec.structs.replace(imported, pid=os.getpid())))
        else:
            runner.answer(message, frame[1], functools.partial(_send, connection))
        del frame  # it may be large


def _hide_from_descendants(connection: socket.socket) -> None:
    """Keep the processes that a function starts from holding the socket, which would hide this process's crash."""
    connection.set_inheritable(False)
    null = os.open(os.devnull, os.O_RDONLY)
    os.register_at_fork(after_in_child=lambda: os.dup2(null, connection.fileno(), inheritable=False))


def _send(connection: socket.socket, message: Imported | Response, body: bytes = b"") -> None:
    for output in (sys.stdout, sys.stderr):  # this process may end by being killed
        with _OUTPUT_ERRORS:
            output.flush()
    for flush in _flushers:
        flush()
    frame = memoryview(encode_frame(msgspec.json.encode(message), body))
    while frame:  # a supervisor would pause this process at each use of sendall()
        frame = frame[os.write(connection.fileno(), frame) :]


class _Runner:
    """The functions that this process has imported."""

    def __init__(self) -> None:
        self._privacy: Privacy | None = None
        self._own_temporary: tuple[str | None, str | None] | None = None
        self._functions: dict[str, Callable[..., Any]] = {}
        self._classes: dict[str, Mapping[str, type]] = {}
        self._observer: ImportObserver | None = None
        self._stamps: dict[str, str] = {}
        self._has_bundle = False
        #: Only sent code has one.
        self._guest: Reporter | None = None
        self._hidden: Final = HiddenFiles()

    def _add_environment(self, response: Response, request: Request) -> Response:
        has_failed = response.reason is not None
        if request.is_initializer and not has_failed:
            return response
        if self._hidden.missed is not None:
            return _report_hidden(response, request, self._hidden.missed)
        if self._guest is None:
            return response
        report = self._guest.report(has_failed=has_failed, returned=response.files)
        if get_in_place() is not None:
            report = msgspec.structs.replace(report, is_in_place=True)
        if view := get_view():
            response = msgspec.structs.replace(response, changes_path=view.take_changes(), is_crowded=view.is_crowded)
        # Another worker may have the file, and serve this call. Later calls must not inherit its gap.
        lacks_file = response.error is not None and ("builtins", "FileNotFoundError") in response.error.classes
        if lacks_file or self._guest.lacks_variable or self._guest.is_stopped:
            response = msgspec.structs.replace(response, is_crowded=True)
        response = msgspec.structs.replace(response, environment=report)
        return _reject_gap(response, report) if request.rejects_gaps and not has_failed else response

    def add_stamps(self, message: _Answer) -> _Answer:
        stamps = self._observer and self._observer.take()
        return msgspec.structs.replace(message, stamps=stamps) if stamps else message

    def load(self, setup: Setup) -> Imported:
        self._privacy = setup.privacy
        self._use_temporary_directory(None)
        if setup.targets:
            self._observer = ImportObserver()
        if setup.bundle_path is not None and not self._has_bundle:
            self._has_bundle = True
            bundle = Path(os.fsdecode(setup.bundle_path))
            enter_bundle(bundle)
            if all(where.module != _COMMAND_MODULE for where in setup.locations):
                self._guest = install_observer(bundle, is_drop_in=RUNNER in setup.locations)
        try:
            with self._watch_function():
                found = {name: task.function for name, task in import_definitions(setup.targets).items()}
                found |= {f"{where.module}.{where.name}": import_function(where) for where in setup.locations}
        except ConfigurationError as exc:
            report = None if self._guest is None else self._guest.report(has_failed=True)
            return Imported(error=make_encodable(str(exc)), hint=make_encodable(exc.hint or ""), environment=report)
        self._functions |= found
        self._classes |= {name: find_classes(found[name], with_module=self._privacy is None) for name in found}
        functions = tuple(_describe_function(name, function) for name, function in found.items())
        if any(function.is_async for function in functions):
            _get_loop()  # importing asyncio must not count towards a call's timeout
        return Imported(functions, stamps=self._stamp_globals(setup))

    def _stamp_globals(self, setup: Setup) -> dict[str, str]:
        """Return the stamps that some globals had after their import. Other functions may have changed them since."""
        if setup.bundle_path is not None and RUNNER not in setup.locations:
            self._stamps = stamp_globals(Path(os.fsdecode(setup.bundle_path), CODE_DIRECTORY)) | self._stamps
        stamps = {key: self._stamps[key] for key in setup.globals if key in self._stamps}
        if settings := list(filter(is_setting, setup.globals)):  # an initializer may have changed these
            changed = stamp_settings()
            stamps |= {key: changed.get(key, "") for key in settings}
        return stamps

    def answer(self, request: Request, body: bytes, send: Callable[[Response, bytes], None]) -> None:
        """Run a call, or a stretch of a group's calls, and send each response with the record of its result."""
        codec = Codec(
            classes=self._classes[request.function],
            keeps_tuples=request.keeps_tuples,
            sorts_sets=request.encoding is Encoding.JSON_IF_POSSIBLE,
        )
        if request.parts:
            body = _insert_parts(body, request.parts)
        decode = self._build_decoder(codec, request, body)
        self._hidden.watch(request.files)
        stretch = request.stretch or Stretch(0, 1, 0.0)
        try:
            calls = [body] if request.stretch is None else split_arguments(body, stretch.stop)[stretch.start :]
        except MalformedInput as exc:
            send(_reject_arguments(exc), b"")
            return
        del body  # it may be large
        ends_at = time.monotonic() + stretch.limit_s
        size_bytes = 0
        calls.reverse()
        while True:
            response, record = self._run(codec, request, decode, calls)
            response = self.add_stamps(self._add_environment(response, request))
            size_bytes += len(record)
            has_room = size_bytes < MAX_AUTOMATIC_BYTES and time.monotonic() < ends_at
            if not (calls and has_room and _is_ordinary(response, request)):
                send(response, record)
                return
            send(Response(environment=response.environment, continues=True), record)

    def _run(self, codec: Codec, request: Request, decode: _Decode, calls: list[bytes]) -> tuple[Response, bytes]:
        """Remove the last of some calls, and return its response and the record of its result."""
        try:
            args, kwargs = decode(calls.pop())
        except MalformedInput as exc:
            return _reject_arguments(exc), b""
        self._use_temporary_directory(request.temporary_path)
        if self._observer is not None:
            self._observer.begin_call()
        directory = None if request.is_initializer else _get_directory()
        try:
            with self._watch_function():
                result = _call(self._functions[request.function], args, kwargs)
        except BaseException as exc:  # noqa: BLE001 -- supervision boundary: even sys.exit() fails only the call
            response = self._describe_error(exc, Codec(classes=codec.classes))
            return msgspec.structs.replace(response, undone=_restore_directory(directory)), b""
        undone = _restore_directory(directory)
        try:
            encoded = codec.encode_result(None if request.is_initializer else result, request.encoding)
        except UnsupportedValue as exc:
            return Response("executor_error", _summarize(UnsupportedValue(f"{exc}; {exc.hint}"))), b""
        files = tuple(map(os.fsencode, encoded.files))
        has_own_files = self._guest is not None and get_view() is None and get_in_place() is None
        if has_own_files and names_temporary_file(encoded.data):
            undone |= {Undone.FILE}
        if self._has_bundle:
            files = tuple(map(os.path.realpath, files))  # the worker follows no links
        if len(files) > MAX_FILES:
            return Response("executor_error", f"a result can have at most {MAX_FILES:,} files"), b""
        return Response(files=files, undone=undone), encoded.data

    def _watch_function(self) -> contextlib.AbstractContextManager[None]:
        return contextlib.nullcontext() if self._guest is None else self._guest.watch_function()

    def _build_decoder(self, codec: Codec, request: Request, body: bytes) -> _Decode:
        paths = {file: Path(os.fsdecode(path)) for file, path in request.files}
        check = None
        if self._privacy is not None:
            is_same_user = is_signed(request.function, body, request.signature)
            check = functools.partial(check_path, privacy=self._privacy, is_same_user=is_same_user)
        return functools.partial(codec.decode_arguments, locate=paths.__getitem__, check_path=check)

    def _use_temporary_directory(self, path: bytes | None) -> None:
        """Point ``tempfile`` and subprocesses to a call's directory, or back to the program's own."""
        if path is not None:
            self._own_temporary = self._own_temporary or (os.environ.get("TMPDIR"), tempfile.tempdir)
            if tempfile.tempdir != (directory := os.fsdecode(path)):
                _set_temporary_directory(directory, directory)
        elif self._own_temporary is not None:
            _set_temporary_directory(*self._own_temporary)
            self._own_temporary = None

    def _describe_error(self, error: BaseException, codec: Codec) -> Response:
        lacks_module = isinstance(error, ImportError)
        if self._guest is not None:
            add_remedy(error)
            lacks_module = lacks_module and not is_missing_from_lock(error)
        return Response(
            "executor_error",
            _summarize(error),
            error=Describer(codec, self._privacy).describe(error),
            lacks_module=lacks_module,
            traceback="" if self._privacy is None else make_encodable("".join(traceback.format_exception(error))),
        )


def _reject_arguments(error: MalformedInput) -> Response:
    return Response("bad_spec", make_encodable(f"the worker rejects the arguments: {error}"))


def _is_ordinary(response: Response, request: Request) -> bool:
    """Return whether a call has left the worker nothing to do before the next one."""
    if response != Response(environment=response.environment):
        return False
    return request.temporary_path is None or is_empty_directory(request.temporary_path)


def _report_hidden(response: Response, request: Request, path: str) -> Response:
    """Add the gap of a call that has missed a hidden file. Later calls must not inherit it."""
    report = EnvironmentReport(OWN_PYTHON, ((Kind.HIDDEN, make_encodable(path)[:MAX_NAME_CHARS]),))
    response = msgspec.structs.replace(response, environment=report, is_crowded=True)
    return _reject_gap(response, report) if request.rejects_gaps and response.reason is None else response


def _reject_gap(response: Response, report: EnvironmentReport) -> Response:
    """Fail a call whose value its caller is certain to discard. Later calls must not inherit its gap."""
    if Undone.FILE in response.undone:
        cause = "it names a temporary file"
    elif observation := report.find_certain_gap():
        cause = f"the call has a gap ({': '.join(observation)})"
    else:
        return response
    return msgspec.structs.replace(
        response,
        reason=GAP,
        detail=f"the result was discarded, because {cause}",
        files=(),
        environment=msgspec.structs.replace(report, uses=None),  # a failure's report has little room
        is_crowded=True,
    )


def _describe_function(name: str, function: Callable[..., Any]) -> Offered:
    is_async = inspect.iscoroutinefunction(function)
    if (definition := get_definition(function)) is None:
        return Offered(name, None, is_deterministic=False, is_async=is_async)
    return Offered(name, definition.version, definition.is_deterministic, is_async)


def _call(function: Callable[..., Any], args: Sequence[Any], kwargs: dict[str, Any]) -> object:
    result = function(*args, **kwargs)
    return _get_loop().run_until_complete(result) if inspect.isawaitable(result) else result


def _get_directory() -> str | None:
    try:
        return os.getcwd()
    except FileNotFoundError:
        return None


def _restore_directory(path: str | None) -> frozenset[Undone]:
    if path is None or _get_directory() == path:
        return frozenset()
    with contextlib.suppress(OSError):  # the function has removed it
        os.chdir(path)
    return frozenset({Undone.DIRECTORY})


def _insert_parts(body: bytes, parts: tuple[tuple[int, bytes], ...]) -> bytes:
    pieces: list[bytes] = []
    start = 0
    for offset, path in parts:
        pieces += body[start:offset], Path(os.fsdecode(path)).read_bytes()
        start = offset
    pieces.append(body[start:])
    return b"".join(filter(None, pieces))  # a single piece is not copied


def _set_temporary_directory(variable: str | None, cached: str | None) -> None:
    tempfile.tempdir = cached
    if variable is None:
        os.environ.pop("TMPDIR", None)
    else:
        os.environ["TMPDIR"] = variable


def _summarize(error: BaseException) -> str:
    return make_encodable(describe_exception(error, None, os.environ))


@functools.cache
def _get_loop() -> asyncio.AbstractEventLoop:
    """Return the event loop that all calls share, so that they can also share clients and connections."""
    import asyncio

    return asyncio.new_event_loop()
