"""The function that a worker's child runs for each group of a drop-in's calls."""

from __future__ import annotations

import builtins
import contextlib
import functools
import io
import logging
import multiprocessing
import os
import pickle
import random
import sys
import tempfile
import time
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from importlib.machinery import SourceFileLoader
from types import CodeType, ModuleType, SimpleNamespace
from typing import Any, Final

import msgspec

from swarm.apps.functions.guest import get_in_place, get_result_key, get_view, get_watcher
from swarm.apps.functions.inputs import read_arguments
from swarm.apps.functions.wrappers import is_library
from swarm.apps.programs.encoding.errors import attach_copy, describe_error
from swarm.apps.programs.encoding.logs import forward_logging
from swarm.apps.programs.encoding.pickling import MAIN, dumps
from swarm.apps.programs.encoding.results import pack_result
from swarm.apps.programs.encoding.settings import apply_settings, apply_warning_filters
from swarm.apps.programs.guest.batches import BatchGlobals, open_scope
from swarm.apps.programs.guest.layers import PROCESS, CallReader, LayerReader, Source

# Tasks name these steps as members of this module.
from swarm.apps.programs.guest.layers import check_global as check_global  # noqa: PLC0414
from swarm.apps.programs.guest.layers import import_submodule as import_submodule  # noqa: PLC0414
from swarm.apps.programs.guest.layers import run_script as run_script  # noqa: PLC0414
from swarm.apps.programs.guest.layers import set_global as set_global  # noqa: PLC0414
from swarm.apps.programs.guest.randomness import Randomness
from swarm.apps.programs.guest.shared_objects import is_returned, is_unchanged, runs_program_hooks
from swarm.apps.programs.guest.witness import announce_use, get_witness
from swarm.content.dropin_format import CHANGED, CLEARANCE_PREFIX, ERROR, UNCHANGED, pin
from swarm.content.environment import MACHINE_VARIABLES, Clearance
from swarm.content.serialization.files import File
from swarm.content.transcripts import LOG_VARIABLE
from swarm.system.platform.files import open_write_counter

#: A group ends once its results and its output have this size.
_MAX_GROUP_BYTES: Final = 4_000_000
_NUMBERS: Final = frozenset({int, float, bool, type(None)})

#: How the standard pool would start its processes: as in ``multiprocessing``, or ``loky``. A first layer sets it.
start_method: str | None = None


class _Loader(LayerReader):
    """The layers of one ``State`` that this process has loaded, and the program's settings."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.settings: Mapping[str, Any] = {}
        self._filters: list[Any] = []
        self._globals: BatchGlobals | None = None
        self._chunk = -1

    def load(self, layers: Sequence[Source], chunk: int, load_call: Callable[[], Any]) -> Any:
        """Load the new layers, and then a call. What the modules print on import has been printed by the program."""
        if self._globals is not None and (chunk != self._chunk or len(layers) > self.count):
            self._globals.restore()
        self._chunk = chunk
        if len(layers) <= self.count:
            with get_watcher().watch_loading():
                return load_call()
        random_state = random.getstate()
        added = [rule for rule in warnings.filters if self.count and rule not in self._filters]
        with _hide_output(), _discard_changes(), get_watcher().watch_imports():
            for layer in layers[self.count :]:
                self.load_layer(layer, _guard_imports)
            loaded = load_call()
        if start_method == "fork":  # it would have undone a module's seed
            random.setstate(random_state)
        elif start_method == "loky":
            self._globals = BatchGlobals()
        self._filters = apply_warning_filters(self.settings, added)
        if "logging" in self.settings:
            forward_logging(self.settings["logging"])
        return loaded


def _guard_imports() -> None:
    if start_method == "fork":
        get_watcher().guard_imports()


def _discard_changes() -> contextlib.AbstractContextManager[None]:
    if in_place := get_in_place():
        in_place.check_paths()
    view = get_view()
    return contextlib.nullcontext() if view is None else view.discard_changes()


_process: Final = SimpleNamespace(loader=_Loader(-1))


class _Group(CallReader):
    """The loader of a group's calls, and the keeper of their results. See ``run`` for the arguments."""

    def __init__(
        self, parts: Sequence[Source], calls: bytes, limit_s: float | None, count_written: Callable[[], int | None]
    ) -> None:
        super().__init__(parts)
        file = io.BytesIO(calls)
        self.rows: Final = pickle.load(file)  # noqa: S301 -- the requester's own
        sharing: tuple[int, bool, float | None] = (0, False, limit_s)
        if calls.startswith(pickle.PROTO, file.tell()):
            sharing = pickle.load(file)  # noqa: S301
        self._shared_parts, self._needs_verdict, limit_s = sharing
        clearance = None
        if file.read(len(CLEARANCE_PREFIX)) == CLEARANCE_PREFIX:
            clearance = msgspec.json.decode(file.readline(), type=Clearance)
        get_watcher().begin_task(clearance, is_divisible=not self._shared_parts)
        self._is_unchanged = False
        #: The values of calls that share objects, by their index.
        self._values: Final[dict[int, object]] = {}
        #: The indexes of those that the program's own code pickles, and their packed forms once all calls have run.
        self._postponed: Final[list[int]] = []
        self._packed: Final[dict[int, object]] = {}
        self.results: Final[list[object]] = []
        self.is_sent: Final = LOG_VARIABLE in os.environ
        self._deadline: Final = None if limit_s is None else time.monotonic() + limit_s
        self._size_bytes = 0
        self._count_written: Final = count_written
        self._written_bytes = count_written()
        self._directory = os.curdir
        with contextlib.suppress(OSError):  # it has been removed
            self._directory = os.getcwd()

    @property
    def is_lost(self) -> bool:
        """True if the failure of the running call leaves no result that could count without it."""
        return not self.results or (get_watcher().is_stopped and bool(self._shared_parts))

    def prepare_next(self) -> bool:
        """Separate the last call from the next one. Return False if that should go to another task."""
        has_file = False
        if type(self.results[-1]) not in _NUMBERS:  # the next call may change the same object
            data = pickle.dumps(self.results[-1], pickle.HIGHEST_PROTOCOL)
            has_file = File.__module__.encode() in data  # or the same file
            self.results[-1] = pickle.loads(data)  # noqa: S301
            self._size_bytes += len(data)
        with contextlib.suppress(OSError, ValueError, AttributeError):  # a call may close or replace the streams
            if self.is_sent:
                self._mark_output()
            os.chdir(self._directory)
        if self._deadline is None or self._postponed:
            return True
        if time.monotonic() < self._deadline and self._size_bytes < _MAX_GROUP_BYTES and not has_file:
            return True
        return bool(self._shared_parts) and not self._check_shared()

    def keep(self, value: object, pack: Callable[[object], object]) -> object:
        """Return a call's packed value. If later calls may change the value, ``conclude`` replaces that."""
        if not self._shared_parts or type(value) in _NUMBERS:
            return pack(value)
        self._values[len(self.results)] = value
        if not runs_program_hooks(value):
            return pack(value)
        self._postponed.append(len(self.results))  # as in the standard pools, its hooks run once, after the last call
        return None

    def add_error(self, error: BaseException) -> bool:
        """Note the failure of a later call, and return whether the group goes on."""
        if get_watcher().is_stopped:  # the call counts as one that has not run
            return False
        self.results.append({ERROR: describe_error(error, is_sent=self.is_sent)})
        if (view := get_view()) is not None and view.fault is not None:
            return False
        return self.is_sent  # on the local swarm, it would run again if a later call crashed

    def pack_postponed(self, pack: Callable[[object], object]) -> None:
        for index in self._postponed[len(self._packed) :]:
            self._packed[index] = pack(self._values[index])

    def conclude(self, pack: Callable[[object], object]) -> list[str]:
        """Bring the results up to date that refer to shared objects, and return the verdict on those, if any."""
        if not self._shared_parts:
            return []
        self.pack_postponed(pack)  # the last call may have failed
        if not self._check_shared() and is_returned(self, self._shared_parts, list(self._values.values())):
            for index in self._values.keys() - self._packed.keys():
                self._packed[index] = pack(self._values[index])
        for index, packed in self._packed.items():
            self.results[index] = packed
        return [UNCHANGED if self._is_unchanged else CHANGED]

    def _check_shared(self) -> bool:
        """Return whether the shared objects are unchanged. After the first check, the group ends or runs to its end."""
        if self._needs_verdict:
            self._needs_verdict = False
            with _hide_output():
                self._is_unchanged = is_unchanged(self, self._shared_parts, list(self._values.values()))
        return self._is_unchanged

    def _mark_output(self) -> None:
        """End a call's output with its index. That waits for the worker, so a call that wrote nothing skips it."""
        sys.stdout.flush()
        sys.stderr.flush()
        written_bytes = self._count_written()
        if written_bytes is None or written_bytes != self._written_bytes:
            self._size_bytes += (written_bytes or 0) - (self._written_bytes or 0)
            descriptor = int(os.environ[LOG_VARIABLE])
            os.write(descriptor, b"%d\n" % (len(self.results) - 1))
            os.read(descriptor, 1)
            self._written_bytes = self._count_written()


@pin
def run(  # noqa: PLR0917 -- every task would repeat the keywords
    parts: Sequence[Source],
    calls: bytes,
    state: int,
    layers: Sequence[Source],
    own_modules: Sequence[str] | None,
    may_pickle: bool,
    limit_s: float | None,
    updates: Sequence[Source] = (),
    witnessed: tuple[bytes, int, bool, str, int] | None = None,
    reports_randomness: bool = False,
    may_sign: bool = True,
    submitted_ns: int = 0,
    umask: int | None = None,
) -> list[object]:
    """Run a group of calls, and return the packed result or the exception of each one that ran.

    An exception of the first call fails the task, so a completed task always has a call that succeeded.

    Args:
        parts: The function, and then the large arguments.
        calls: A pickled list of each call's chunk, the positions of its parts, and its arguments. If they share
            objects, a second pickle has the number of the parts with those, whether to check them, and ``limit_s``. The
            results then end with a verdict. A ``Clearance`` may follow, and then the number of the task's format.
        state: The number of the ``State`` to which the layers belong.
        layers: The program's globals. A fork of the program needs none.
        own_modules: The modules whose classes a result may have, or None to discard the results.
        may_pickle: The caller unpickles results.
        limit_s: The time after which no further call starts, or None if the program has chosen the group.
        updates: The changes to the shared files since their snapshot.
        witnessed: On the local swarm and in place, the arguments of ``get_witness``, and the task's job and number.
        reports_randomness: All calls are the same one. A further result says whether it draws unseeded numbers.
        may_sign: A host that has a key may return signed pickles. Only the hosts of ``--on`` get this option.
        submitted_ns: For added hosts, the time of the last call's submission, on the caller's monotonic clock.
        umask: For the same hosts, the program's umask.
    """
    get_watcher().start()
    PROCESS.has_run = True
    if view := get_view():
        view.recorder.begin_task()
        view.adopt_umask(umask)
        view.update(updates)
    if _process.loader.number != state:
        _process.loader = _Loader(state)
    is_initializer = own_modules is None
    pack = functools.partial(_pack, own_modules or (), may_pickle, may_sign)
    with open_write_counter() as count_written, _watch(witnessed, is_initializer=is_initializer) as watch_call:
        group = _Group(parts, calls, limit_s, count_written)
        if view is not None:
            view.begin_task(submitted_ns, [data for _, _, data in group.rows])
        randomness = Randomness(is_wanted=reports_randomness)
        for index, call in enumerate(group.rows):
            if index and not group.prepare_next():
                break
            get_watcher().select_call(index)
            try:
                load_call = functools.partial(group.load, *call)
                function, scope, args, kwargs = _process.loader.load(layers, call[0], load_call)
                with watch_call(index, (function, *args, kwargs)), randomness.watch(), open_scope(scope):
                    value = function(*args, **kwargs)
                    # The standard pools discard the result of an initializer.
                    value = None if is_initializer else group.keep(value, pack)
                    if index == len(group.rows) - 1:  # the files that hooks use must be recorded too
                        group.pack_postponed(pack)
                    value = _detach(value)
                group.results.append(value)
            except BaseException as exc:
                attach_copy(exc, pack)
                if group.is_lost:
                    raise
                if not group.add_error(exc):
                    break
    verdict = group.conclude(pack)
    return [*group.results, *randomness.list_verdicts(), *verdict]


def _detach(value: object) -> object:
    """Copy a result, because an array may map a shared file, which is about to be restored."""
    if type(value) in _NUMBERS or (view := get_view()) is None or not view.layout.shared:
        return value
    return view.copy_result(value)


def _pack(own_modules: Sequence[str], may_pickle: bool, may_sign: bool, value: object) -> object:
    key = get_result_key() if may_sign else ""
    return pack_result(value, own_modules, may_pickle=may_pickle, dumps=dumps, key=key)


@contextlib.contextmanager
def _watch(
    witnessed: tuple[bytes, int, bool, str, int] | None, *, is_initializer: bool
) -> Iterator[Callable[[int, Any], contextlib.AbstractContextManager[None]]]:
    """Yield a function that takes a call's index, and its function and arguments, and returns its recording."""
    view = get_view()
    in_place = get_in_place()
    witness = None

    @contextlib.contextmanager
    def watch_call(index: int, call: Any) -> Iterator[None]:
        recording: contextlib.AbstractContextManager[None] = contextlib.nullcontext()
        if witness is not None:
            recording = witness.watch_call(index, call)
        elif view is not None and view.layout.shared:
            recording = view.record_changes(None if is_initializer else index, read_arguments(*call))
        with recording, get_watcher().watch_call(None if witness is None else witness.files):
            yield

    if witnessed is None or view is not None:
        yield watch_call
        return
    journal, started_ns, is_resumed, job, number = witnessed
    if in_place is None:
        witness = get_witness(journal, started_ns, is_resumed)
    else:
        task = None if is_initializer else (job, number)
        is_supervised = get_watcher().set_listener(functools.partial(announce_use, in_place.records, task))
        witness = get_witness(in_place.records, started_ns, is_resumed, is_remote=True, is_supervised=is_supervised)
    with contextlib.nullcontext() if is_initializer else witness.watch_task((job, number)):
        yield watch_call


@pin
def begin(settings: Mapping[str, Any]) -> None:
    """Make this process resemble a fork of the program."""
    _prepare_process()
    _process.loader.settings = settings
    apply_settings(settings)
    if "optimize" in settings:
        _optimize_imports(settings["optimize"])


def change_variables_in_place(changes: Mapping[str, str | None]) -> None:
    """Apply ``VariableChanges.in_place``. Only the hosts of ``--on`` get this step."""
    is_in_place = get_in_place() is not None
    for name, value in changes.items():
        if value is None and (is_in_place or name not in MACHINE_VARIABLES):  # an added host has inherited it too
            os.environ.pop(name, None)
        elif value is not None and is_in_place:
            os.environ[name] = value
    tempfile.tempdir = None  # it caches TMPDIR


@functools.cache
def _optimize_imports(level: int) -> None:
    """Compile the program's modules as ``-O`` does. Packages keep their bytecode, because compiling them is slow."""
    get_code = SourceFileLoader.get_code

    def get_optimized(loader: SourceFileLoader, name: str) -> CodeType | None:
        if is_library(loader.path) or name.partition(".")[0] == "swarm":
            return get_code(loader, name)
        return compile(loader.get_data(loader.path), loader.path, "exec", dont_inherit=True, optimize=level)

    SourceFileLoader.get_code = get_optimized  # type: ignore[method-assign, assignment]


@functools.cache
def _prepare_process() -> None:
    sys.modules[MAIN] = ModuleType(MAIN)
    vars(sys.modules[MAIN])["__builtins__"] = builtins
    multiprocessing.set_start_method("fork", force=True)  # no other kind of process would have the main module
    process: Any = multiprocessing.current_process()
    process._identity = (random.randrange(1, 1_000_000),)  # noqa: S311 -- it only has to differ between machines
    process.name = f"SwarmWorker-{process._identity[0]}"


@contextlib.contextmanager
def _hide_output() -> Iterator[None]:
    with contextlib.ExitStack() as restore, open(os.devnull, "wb") as null:
        restore.callback(logging.disable, logging.root.manager.disable)
        logging.disable()
        for descriptor, stream in ((1, sys.stdout), (2, sys.stderr)):
            stream.flush()
            copy = os.dup(descriptor)
            restore.callback(os.close, copy)
            restore.callback(os.dup2, copy, descriptor)
            restore.callback(stream.flush)
            os.dup2(null.fileno(), descriptor)
        yield
