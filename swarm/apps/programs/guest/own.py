"""The code that runs in the processes of the own lane."""

from __future__ import annotations

import contextlib
import enum
import functools
import inspect
import io
import itertools
import logging
import multiprocessing.pool
import os
import pickle
import pkgutil
import select
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures.process import BrokenProcessPool, _ExceptionWithTraceback
from multiprocessing.connection import Connection
from multiprocessing.reduction import ForkingPickler
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

from swarm.apps.programs.encoding.pickling import MAIN, dumps, is_definition
from swarm.apps.programs.forks import DIGEST_LIMITS, SENDING_LIMITS, ForkFailed, call_in_fork
from swarm.apps.programs.guest.batches import add_backend_name
from swarm.apps.programs.guest.layers import CallReader, LayerReader, list_main_namespaces
from swarm.apps.programs.guest.local_recorder import UNRECORDED
from swarm.apps.programs.guest.replies import load_reply
from swarm.apps.programs.guest.shared_objects import is_pickled_by_program, is_unchanged
from swarm.apps.programs.guest.task_pipe import read_task
from swarm.apps.programs.guest.witness import Witness, get_witness
from swarm.apps.programs.resuming.records import TaskKey
from swarm.content.dropin_format import CHANGED, UNCHANGED
from swarm.content.scalars import SCALAR_TYPES

#: A function, its arguments and its keyword arguments.
Invocation = tuple[Callable[..., Any], Sequence[Any], Mapping[str, Any]]
#: The arguments of ``get_witness``, or None if there is no journal.
WitnessArguments = tuple[bytes, int, bool] | None
#: Each reply begins with the number of its task.
NUMBER_BYTES: Final = 8
#: With this number, a process asks for the layers that it lacks. Their first index follows.
LAYERS_REQUEST: Final = 0
#: The attribute that marks a ``PicklingError`` as a call's own. It may come from a nested ``Parallel``.
FROM_CALL: Final = "_swarm_from_call"
#: Writing values that are larger than this for each second of their calls would slow the program down.
_MAX_SAVED_BYTES_PER_S: Final = 200_000_000
_MIN_SAVED_BYTES: Final = 1_000_000
#: Only resuming needs the verdict on a chunk's last group, so that is checked only after this share of its limit.
_CHECK_SHARE: Final = 0.6
#: The attribute that marks a ``MaybeEncodingError`` as describing the list of a task's values.
FROM_VALUES: Final = "_swarm_from_values"
#: Each failure to start delays the next attempt by this much more.
_RETRY_S: Final = 0.1
#: Values of these types need no special pickler.
_PLAIN: Final = SCALAR_TYPES | {bytes}

_NO_SCOPE: Final = contextlib.nullcontext()
_process: Final = SimpleNamespace(layers=LayerReader(-1), link=None, is_executor=False, parent=os.getppid())
os.register_at_fork(after_in_child=lambda: vars(_process).update(parent=os.getppid()))


class Activity(enum.IntEnum):
    """What a process does when it has no task. It shares this, or its task's number, in case it dies."""

    STARTING = 0
    IDLE = -1
    #: It holds the lock of the queue.
    READING = -2


class Chunk(NamedTuple):
    """The calls that a standard pool would send together.

    Attributes:
        items: The argument of each call, or its arguments if ``is_starred``. Without a function, its ``Invocation``.
        scope: Returns the context manager within which each call runs.
    """

    items: Sequence[Any]
    function: Callable[..., Any] | None = None
    is_starred: bool = False
    scope: Any = None

    def get_function(self) -> Any:
        return self.items[0][0] if self.function is None else self.function

    def cut(self, start: int, end: int) -> Chunk:
        return Chunk(self.items[start:end], self.function, self.is_starred, self.scope)

    def get_invocation(self, index: int) -> Invocation:
        item = self.items[index]
        if self.function is None:
            return item[0], tuple(item[1]), {**item[2]}
        return self.function, tuple(item) if self.is_starred else (item,), {}

    def run(self) -> list[Any]:
        function = self.function
        with _NO_SCOPE if self.scope is None else self.scope():
            if function is None:
                return [own(*args, **kwargs) for own, args, kwargs in self.items]
            if self.is_starred:
                return [function(*args) for args in self.items]
            return [function(item) for item in self.items]


class SharedCalls(NamedTuple):
    """Calls of a ``SharedChunk``. Unless they change something, they end at ``stop`` or at the task's limit."""

    parts: Sequence[bytes]
    items: bytes
    is_starred: bool | None
    start: int
    stop: int

    def load(self, reader: CallReader) -> Chunk:
        """Return the rest of the chunk."""
        function, scope, items = _load(reader.load, 0, range(1, len(self.parts)), self.items)
        return Chunk(items[self.start :], None if self.is_starred is None else function, bool(self.is_starred), scope)


class Task(NamedTuple):
    """A group of calls.

    Attributes:
        calls: A chunk, its pickle, or the arguments of ``CallReader`` and those of its ``load`` for each call.
        key: Its name in the journal, or None if it is not recorded.
        limit_s: The time after which no further call starts.
        state: The number of the ``State`` to which its layers belong.
        layers: The number of those that it needs.
    """

    calls: Chunk | bytes | SharedCalls | tuple[Sequence[bytes], Sequence[tuple[int, Sequence[int], bytes]]]
    witness: WitnessArguments
    key: TaskKey | None = None
    limit_s: float | None = None
    state: int = 0
    layers: int = 0


#: The values of the calls that ran, their time, whether this process has appended to a file, the files that they have
#: written, and ``Witnessed.is_opaque``.
Reply = tuple[list[Any], float, bool, list[bytes], bool]


class Setup(NamedTuple):
    """What the processes of a pool have in common.

    Attributes:
        is_pool: It replaces ``multiprocessing.Pool``.
        dill_pickler: See ``Processes``.
        imports_main: New interpreters import the main module, as they usually do.
    """

    initializer: Callable[..., object] | None
    initargs: Sequence[Any]
    max_tasks: int | None
    witness: WitnessArguments
    is_pool: bool
    dill_pickler: Any = None
    imports_main: bool = True


class _Pickle:
    """A value that has been pickled already. It arrives as that value."""

    def __init__(self, data: bytes, loads: Callable[[bytes], object] = pickle.loads) -> None:
        self.data: Final = data
        self.loads: Final = loads

    def __reduce__(self) -> tuple[object, ...]:
        return self.loads, (self.data,)


class _NamingPickler(pickle.Pickler):
    """A pickler for loky's processes, which have only copies of the main module's classes and functions."""

    may_run_hooks = True

    def reducer_override(self, value: Any) -> Any:
        if not self.may_run_hooks and is_pickled_by_program(type(value)):
            raise pickle.PicklingError
        if is_definition(value) and value.__module__ == MAIN and "<" not in value.__qualname__:
            return pkgutil.resolve_name, (f"{MAIN}:{value.__qualname__}",)
        return NotImplemented


def serve(  # noqa: PLR0917 -- a process passes only positional arguments
    queue: Connection, lock: Any, link: Connection, cell: Any, setup: Setup, unused: Iterable[Connection]
) -> None:
    """Run tasks until the queue has an empty message, or the program has ended.

    Args:
        queue: The tasks of all processes.
        lock: Guards it.
        link: This process's connection to the program. Its first message wakes the process.
        cell: The shared memory for this process's ``Activity``, and for whether the pool has been terminated.
        setup: See ``Setup``.
        unused: The program's ends of the connections, which a fork has inherited.
    """
    for connection in unused:
        connection.close()
    _allow_children()
    _process.link = link
    _process.is_executor = not setup.is_pool
    state = cell.create_memoryview().cast("q")
    time.sleep(_RETRY_S * _wait_until_needed(link))
    _open_witness(setup.witness)  # the program is still preparing its first calls
    if setup.initializer is not None:
        _initialize(setup.initializer, setup)
    state[0] = Activity.IDLE
    poller = select.poll()
    poller.register(queue, select.POLLIN)
    with contextlib.suppress(EOFError, ConnectionError):
        for _ in itertools.islice(itertools.count(), setup.max_tasks):
            with lock._semlock:  # a signal's exception in the wrapper's methods would leave it locked
                try:
                    state[0] = Activity.READING
                    poller.poll()
                except BaseException:  # the queue is intact, so another process can continue
                    state[0] = Activity.IDLE
                    raise
                number, message = read_task(queue)
                state[0] = number or Activity.IDLE
            if not message or state[1] or _is_orphan():
                return
            link.send_bytes(number.to_bytes(NUMBER_BYTES) + _answer(message, setup))


def run(task: Task) -> object:
    """Run a task in one of loky's processes, which pickles the reply itself."""
    add_backend_name()
    try:
        return _run(task, _pickle_beside_loky)[0]
    except Exception as exc:
        if isinstance(exc, pickle.PicklingError):
            vars(exc)[FROM_CALL] = True
        if _rejects_own_arguments(exc):
            return _Pickle(_pickle_by_name(_add_traceback(exc)), load_reply)
        raise


def run_in_pool(task: Task) -> object:
    """Run a task in joblib's ``multiprocessing`` pool. Return any exception, because some would end the process."""
    try:
        return run(task)
    except BaseException as exc:  # noqa: BLE001 -- as in joblib
        return _add_traceback(exc)


def pickle_as_standard(value: object, dill_pickler: Any, reducers: Mapping[type, Any] | None = None) -> bytes:
    """Pickle a value as the pool that is replaced would. ``pickle.loads`` can load the result."""
    buffer = io.BytesIO()
    pickler: Any = (dill_pickler or ForkingPickler)(buffer)
    if reducers:
        pickler.dispatch_table = {**pickler.dispatch_table, **reducers, **pickler._extra_reducers}
    pickler.dump(value)
    if dill_pickler is None:
        return buffer.getvalue()
    return pickle.dumps(_Pickle(buffer.getvalue(), dill_pickler.loads), pickle.HIGHEST_PROTOCOL)


def _allow_children() -> None:
    """Let calls start processes. A daemon still says that it is one, so joblib and others start none."""
    current: Any = multiprocessing.current_process()
    if current._config.pop("daemon", False):
        standard = type(current).daemon
        type(current).daemon = standard.getter(lambda process: process is current or standard.fget(process))


def _wait_until_needed(link: Connection) -> int:
    """Return the number of processes in a row that have failed to start before this one."""
    with contextlib.suppress(EOFError, ConnectionError):
        while True:
            with contextlib.suppress(KeyboardInterrupt):  # the program may catch it, and need this process later
                return link.recv_bytes()[0]
    sys.exit()


def _initialize(initializer: Callable[..., object], setup: Setup) -> None:
    try:
        _call(_open_witness(setup.witness), 0, functools.partial(initializer, *setup.initargs), setup.initargs)
    except BaseException:
        if setup.is_pool:
            raise
        logging.getLogger("concurrent.futures").critical("Exception in initializer:", exc_info=True)
        sys.exit()
    finally:
        _flush()
    main, *others = list_main_namespaces()
    for namespace in others:  # a lambda must see what the initializer has stored
        main.update(namespace)


def _answer(message: bytearray, setup: Setup) -> bytes:
    """Return the pickle of a task's reply or of its exception."""
    pickle_values = functools.partial(_pickle_values, setup=setup)
    try:
        task = Task(*pickle.loads(message))  # noqa: S301 -- the program has sent it
        message.clear()  # it may be large
        (values, *details), data = _run(task, pickle_values)
        if data is None and _PLAIN.issuperset(map(type, values)):
            return pickle.dumps((values, *details), pickle.HIGHEST_PROTOCOL)
        return pickle.dumps((_Pickle(data or pickle_values(values)), *details), pickle.HIGHEST_PROTOCOL)
    except BaseException as exc:
        if setup.is_pool and isinstance(exc, SystemExit | KeyboardInterrupt):  # as in the standard class
            raise
        try:
            return pickle_values(_add_traceback(exc))
        except BaseException as other:  # noqa: BLE001 -- a __reduce__ method may raise anything
            return pickle.dumps(_add_traceback(other))
    finally:
        _flush()


def _rejects_own_arguments(error: Exception) -> bool:
    try:
        inspect.signature(type(error).__init__).bind(error, *error.args)
    except (TypeError, ValueError):
        return type(error).__reduce__ in (Exception.__reduce__, OSError.__reduce__)
    return False


def _add_traceback(error: BaseException) -> object:
    """Return an object that arrives as an exception, whose cause has the text of its traceback."""
    trace: Any = error.__traceback__
    while trace is not None and trace.tb_next is not None and trace.tb_frame.f_globals is globals():
        trace = trace.tb_next
    return _ExceptionWithTraceback(error, trace)


def _run(task: Task, pickle_values: Callable[[list[Any]], bytes]) -> tuple[Reply, bytes | None]:
    """Return a task's reply, and the pickle of its values if the journal needed that. An exception ends its chunk."""
    witness = _open_witness(task.witness)
    if task.layers:
        layers = _receive_layers(task)  # the witness would take these bytes for an unknown input
        _call(witness, UNRECORDED, functools.partial(_load_layers, layers))  # a layer may run the initializer
    calls = _load(pickle.loads, task.calls) if isinstance(task.calls, bytes) else task.calls
    if task.key is None and isinstance(calls, SharedCalls):
        calls = calls.load(CallReader(calls.parts))
    started_at = time.monotonic()
    data = None
    written: list[bytes] = []
    if task.key is None and isinstance(calls, Chunk):
        values = _call(witness, UNRECORDED, calls.run)
        took_s = time.monotonic() - started_at
    else:
        values = []
        if witness is not None and task.key is not None:
            witness.start_task(task.key)
        try:
            if isinstance(calls, SharedCalls):
                _run_shared(calls, values, witness, task.limit_s)
            else:
                _run_each(_iter_calls(calls), values, witness, task.limit_s)
        except BaseException:
            if not _PLAIN.issuperset(map(type, values)):  # a standard pool would not pickle the earlier values
                pickle_values = functools.partial(_pickle_in_fork, pickle_values)
            raise
        finally:
            took_s = time.monotonic() - started_at
            if witness is not None and task.key is not None:
                data = _end_task(witness, values, took_s, pickle_values)
                written = witness.written
    if witness is None:
        return (values, took_s, False, written, False), data
    return (values, took_s, witness.files.has_appended, written, witness.is_opaque), data


def _load(load: Callable[..., Any], *args: object) -> Any:
    """Unpickle calls. A failure would end a standard executor's process, and so differs from a call's own exception."""
    try:
        return load(*args)
    except BaseException as exc:
        if _process.is_executor:
            raise BrokenProcessPool(f"the call cannot be unpickled: {exc!r}") from exc
        raise


def _call(witness: Witness | None, index: int, function: Callable[[], Any], arguments: Sequence[object] = ()) -> Any:
    if witness is None:
        return function()
    witness.start_call(index, arguments)
    try:
        return function()
    finally:
        witness.end_call()


def _run_each(calls: Iterator[Any], values: list[Any], witness: Witness | None, limit_s: float | None) -> None:
    deadline = None if limit_s is None else time.monotonic() + limit_s
    for index, (function, scope, args, kwargs) in enumerate(calls, len(values)):
        if witness is not None:
            witness.start_call(index, (function, *args, kwargs))
        try:
            with _NO_SCOPE if scope is None else scope():
                values.append(function(*args, **kwargs))
        finally:
            if witness is not None:
                witness.end_call()
        if (deadline is not None and time.monotonic() > deadline) or _is_orphan():
            return


def _run_shared(calls: SharedCalls, values: list[Any], witness: Witness | None, limit_s: float | None) -> None:
    """Run calls that share objects. If those are checked, the verdict follows the values."""
    reader = CallReader(calls.parts)
    chunk = calls.load(reader)
    rest = _iter_calls(chunk)
    started_at = time.monotonic()
    _run_each(itertools.islice(rest, calls.stop - calls.start), values, witness, limit_s)
    if limit_s is None or (len(values) == len(chunk.items) and time.monotonic() - started_at < _CHECK_SHARE * limit_s):
        return
    may_stop = False
    with contextlib.suppress(ForkFailed):  # pickling must have no effect on this process
        may_stop = call_in_fork(lambda: is_unchanged(reader, len(calls.parts), values), SENDING_LIMITS)
    if may_stop:
        values.append(UNCHANGED)
    elif not _is_orphan():
        _run_each(rest, values, witness, None)
        values.append(CHANGED)


def _iter_calls(calls: Any) -> Iterator[tuple[Any, ...]]:
    if isinstance(calls, Chunk):
        invocations = map(calls.get_invocation, range(len(calls.items)))
        return ((function, calls.scope, args, kwargs) for function, args, kwargs in invocations)
    parts, rows = calls
    reader = CallReader(parts)
    return (_load(reader.load, *row) for row in rows)


def _end_task(
    witness: Witness, values: list[Any], took_s: float, pickle_values: Callable[[list[Any]], bytes]
) -> bytes | None:
    """Record a task, and return the pickle of its values if that was needed."""
    data = None
    if values and not witness.budget.is_spent:
        try:
            data = pickle_values(values)
        except multiprocessing.pool.MaybeEncodingError:  # type: ignore[attr-defined]
            witness.end_task()
            raise  # sending the values would run their hooks again
        except Exception:  # noqa: BLE001, S110 -- sending the values reports it
            pass
    is_kept = data is not None and len(data) < _MIN_SAVED_BYTES + took_s * _MAX_SAVED_BYTES_PER_S
    witness.end_task(data if is_kept else None)
    return data


def _receive_layers(task: Task) -> list[bytes]:
    """Return those of a task's layers that this process has not loaded."""
    if _process.layers.number != task.state:
        _process.layers = LayerReader(task.state)
    reader = _process.layers
    if reader.count >= task.layers:
        return []
    _process.link.send_bytes(LAYERS_REQUEST.to_bytes(NUMBER_BYTES) + reader.count.to_bytes(NUMBER_BYTES))
    return list(_process.link.recv())


def _load_layers(layers: list[bytes]) -> None:
    while layers:
        _process.layers.load_layer(layers.pop(0))  # the task must not keep it in memory


def _pickle_values(values: object, *, setup: Setup) -> bytes:
    """Pickle values as the standard pools do, or else as a worker would, which also accepts lambdas."""
    if type(values) is list and _PLAIN.issuperset(map(type, values)):
        return pickle.dumps(values, pickle.HIGHEST_PROTOCOL)
    try:
        return pickle_as_standard(values, setup.dill_pickler)
    except Exception as exc:  # noqa: BLE001 -- it is raised below
        error = exc
        if setup.is_pool:  # its message shows the values, which the next attempt could change
            shown = values
            if type(values) is list:
                shown = [value for value in values if value is not CHANGED and value is not UNCHANGED]
            error = multiprocessing.pool.MaybeEncodingError(exc, shown)  # type: ignore[attr-defined]
            vars(error)[FROM_VALUES] = type(values) is list
    with contextlib.suppress(Exception):
        return dumps(values)
    raise error


def _pickle_in_fork(pickle_values: Callable[[list[Any]], bytes], values: list[Any]) -> bytes:
    return bytes(call_in_fork(functools.partial(pickle_values, values), DIGEST_LIMITS))


def _pickle_beside_loky(values: list[Any]) -> bytes:
    """Pickle values for the journal. loky pickles them too, and the program's hooks must run only once."""
    try:
        return _pickle_by_name(values, may_run_hooks=False)
    except pickle.PicklingError:
        return _pickle_in_fork(_pickle_by_name, values)


def _pickle_by_name(values: object, *, may_run_hooks: bool = True) -> bytes:
    buffer = io.BytesIO()
    pickler = _NamingPickler(buffer, pickle.HIGHEST_PROTOCOL)
    pickler.may_run_hooks = may_run_hooks
    pickler.dump(values)
    return buffer.getvalue()


def _open_witness(arguments: WitnessArguments) -> Witness | None:
    return None if arguments is None else get_witness(*arguments)


def _is_orphan() -> bool:
    """Return whether the program has been killed. A resumed run would repeat any call that started now."""
    return bool(os.getppid() != _process.parent)


def _flush() -> None:
    """Write what a call has printed. ``terminate`` would lose it."""
    for stream in (sys.stdout, sys.stderr):
        try:  # noqa: SIM105 -- a context manager costs more than an empty flush
            stream.flush()
        except (OSError, ValueError, AttributeError):  # a call may close or replace the streams
            pass
