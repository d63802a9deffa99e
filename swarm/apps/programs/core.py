"""The implementation that all drop-ins share. It opens a pool's lanes, and routes each call to one of them."""

from __future__ import annotations

import atexit
import functools
import os
import sys
import threading
import time
import traceback
import weakref
from typing import TYPE_CHECKING, Final, NamedTuple

import attrs

from swarm.apps.functions.pool.processes import PROCESSES_VARIABLE, Processes, close_in_process
from swarm.apps.functions.pool.unread import note_raised
from swarm.apps.programs.calls import Call, Receiver, Series
from swarm.apps.programs.counts import POOLS
from swarm.apps.programs.demand import DEMAND
from swarm.apps.programs.files.kept import remove_expired
from swarm.apps.programs.files.rules import build_layout
from swarm.apps.programs.guest.own import Chunk
from swarm.apps.programs.imitation.library_watch import watch_imports
from swarm.apps.programs.lanes.base import Lane
from swarm.apps.programs.lanes.helpers import HelperLane
from swarm.apps.programs.lanes.own import OwnLane
from swarm.apps.programs.loading import load
from swarm.apps.programs.names import name_function
from swarm.apps.programs.options import Options
from swarm.apps.programs.pickles.globals import Globals
from swarm.apps.programs.placement import (
    LAUNCH,
    Placement,
    choose_placement,
    follow_earlier_run,
    open_hub,
    warn_of_login_node,
)
from swarm.apps.programs.planning import Planner
from swarm.apps.programs.pool import PoolSettings
from swarm.apps.programs.pool_verdict import PoolVerdict
from swarm.apps.programs.preparing import Piece, Preparer, UnsendableCall
from swarm.apps.programs.reasons import ONE_PROCESS, NeedsThisMachine
from swarm.apps.programs.recorder import Recorder, open_runs
from swarm.apps.programs.replay import Replay
from swarm.apps.programs.routing import Router
from swarm.apps.programs.scheduler import Scheduler
from swarm.apps.programs.shortcut import Shortcut
from swarm.errors import ConfigurationError
from swarm.system.platform.files import read_umask

if TYPE_CHECKING:
    from swarm.apps.programs.sending.sender import Sender

#: The calls for each process that may take the shortcut together. An executor's could otherwise be cancelled.
_POOL_WINDOW: Final = 64
_EXECUTOR_WINDOW: Final = 8
#: The clock ends at once, unless it is blocked by the program's input.
_CLOCK_EXIT_S: Final = 0.2


class _Ending(NamedTuple):
    """What becomes of a pool's unfinished calls when the program ends. They outlive their core."""

    is_awaited: bool
    has_job: bool
    finalizer: weakref.finalize[..., Core]
    clock: threading.Thread | None


_schedulers: Final[weakref.WeakKeyDictionary[Scheduler, _Ending]] = weakref.WeakKeyDictionary()


class Core:
    """A pool of pickled calls. They see the program's globals as they are bound when it is created, as in a fork.

    Args:
        processes: The standard pool's arguments.
        options: Ours.
        size: The number of processes that the standard pool would have.
        is_awaited: The program waits for unfinished calls when it ends.
        is_pool: It replaces ``multiprocessing.Pool``, whose processes all start at once.
        has_own_pool: joblib has started the own lane's processes.
        variables: Environment variables that the calls have in place of the program's.

    Attributes:
        is_outdated: The next prepared call needs a ``refresh``. Other calls do not use our copy of the globals.
        is_preparing: The last calls were prepared.
        starts_here: New calls go to the own lane, and the pool looks like a standard one.
    """

    def __init__(
        self,
        processes: Processes,
        options: Options,
        size: int,
        *,
        is_awaited: bool,
        is_pool: bool = False,
        has_own_pool: bool = False,
        variables: dict[str, str] | None = None,
    ) -> None:
        self._variables: Final = variables or {}
        placement = choose_placement(options)
        runs = open_runs(placement, is_resumed=options.resumes)
        is_serial = processes.max_workers == 1
        if options.resumes and runs.has_calls and not is_serial:
            placement = follow_earlier_run(placement, is_own=runs.is_own)
        router = _create_router(placement, is_serial=is_serial, accepts_gaps=options.accepts_gaps)
        placement = router.placement
        if options.places and not LAUNCH.is_local:
            open_hub(options)  # its hosts get ready meanwhile
        self.is_outdated = False
        self.is_preparing = True
        self.starts_here = placement.starts_here
        self._recorder: Final = Recorder(runs, is_resumed=options.resumes)
        layout = build_layout(options.files, options.read, lists_empty=not placement.starts_here)
        umask = read_umask() if options.places else None  # on a Mac, reading it affects other threads
        self._pool: Final = PoolSettings(
            _omit_display_lock(processes), options, placement, layout, self._recorder, router, umask
        )
        self._verdict: PoolVerdict | None = None
        if options.places and LAUNCH.installation is None:  # swarm python ends with a verdict of its own
            self._verdict = PoolVerdict(open_hub(options).list_hosts, router)
        remove_expired()
        self._program = self._read_globals()
        self.own: Final = OwnLane(
            processes, _choose_size(processes, size), self._recorder, self._program, is_pool=is_pool
        )
        self.own.uses_loky |= has_own_pool
        self.own.on_run = functools.cache(functools.partial(warn_of_login_node, options))
        self._preparer: Final = Preparer(self._pool, self.own, self._program)
        self._lock: Final = threading.RLock()
        self._replay: Replay | None = None
        self._error: BaseException | None = None
        #: The calls have something that only the standard pickler can pass.
        self._shares_objects = False
        self._sender: Sender | None = None
        self._helpers: HelperLane | None = None
        self._clock: threading.Thread | None = None
        self._start_own(is_pool=is_pool)  # a fork must not copy the locks of the following threads
        self.scheduler: Final = self._create_scheduler()
        self._holder: Final = _Holder(self._lock, self._program, self._sender or self._helpers, self._pool)
        self.shortcut: Final = Shortcut(
            self.scheduler, self.own, self.own.size * (_POOL_WINDOW if is_pool else _EXECUTOR_WINDOW)
        )
        self._planner: Final = Planner(self.scheduler, self.own, self._preparer, is_resumed=options.resumes)
        self.scheduler.on_idle = self._holder.note_idle
        close_soon = functools.partial(_close_soon, self.scheduler, self._holder)
        finalizer = weakref.finalize(self, close_in_process, os.getpid(), close_soon)
        finalizer.atexit = False
        _schedulers[self.scheduler] = _Ending(is_awaited, self._sender is not None, finalizer, self._clock)
        POOLS.count += 1
        POOLS.own_processes = self.own.size

    @property
    def helping_processes(self) -> int | None:
        """The number of the workers' processes, or None if they cannot help the own lane."""
        return None if self._helpers is None else self._helpers.size

    def refresh(self) -> None:
        """Let later calls see the program's globals as they are now."""
        with self._lock:
            self.is_outdated = False
            self._program = self._read_globals()
            self._preparer.begin(self._program)
            self._holder.hold(self._program)
            self._error = None
            self._shares_objects = False
            self.starts_here = self._pool.placement.starts_here
            if self._sender is not None:
                self._sender.begin(self._program)
            if self._helpers is not None:
                self._helpers.program = self._program

    def release(self) -> None:
        """Let go of the program's globals after the last call. There can be no further ones until ``refresh``."""
        self._error = RuntimeError("cannot schedule new futures after shutdown")
        self.shortcut.close()
        self._holder.is_needed = False
        if not self.scheduler.unfinished:
            self._holder.note_idle()

    def count_processes(self) -> int:
        """Return the number of calls that can run at once. If calls start on workers, this waits until there is one."""
        if self._sender is not None and not self.starts_here:
            self._holder.note_busy()
            try:
                return self._sender.count_processes()
            except ConfigurationError as exc:
                self._stay_here("The pool", exc)
        return self.own.size

    def check_initializer(self) -> None:
        """Start the own lane if the initializer needs this machine. Some programs do all of their work in that."""
        if self._sender is not None and self._pool.processes.initializer is not None:
            try:
                self._sender.check_initializer()
            except NeedsThisMachine as exc:
                self._stay_here(f"{self._pool.initializer_name}()", exc)

    def submit(self, chunk: Chunk, receiver: Receiver, series: Series | None = None, first_index: int = 0) -> None:
        """Schedule the calls that a standard pool would send together. One that cannot be pickled fails by itself.

        Args:
            chunk: The calls.
            receiver: Gets their outcomes, with indexes from ``first_index``.
            series: Their map, which they start if its count is 0. It is None for a lone call.
            first_index: See ``receiver``.

        Raises:
            ConfigurationError: The calls may run only on workers, but have a secret, or no worker can run them.
        """
        note_raised()
        series = series or Series(key=None)
        number = next(self._preparer.chunks)
        self._holder.note_busy()
        start = 0
        while start < len(chunk.items):
            is_prepared, size = self._plan(chunk, start, series)
            piece = Piece(chunk, range(len(chunk.items))[start : start + size], number, receiver, first_index, series)
            try:
                with self._lock:
                    piece, calls, failures = self._build_calls(piece, is_prepared=is_prepared)
                    series.count += len(piece.offsets)
                    destination = self._get_destination()
                    self.scheduler.reserve(calls)
            finally:
                if not self._holder.is_needed and not self.scheduler.unfinished:  # another thread has closed the pool
                    self._holder.note_idle()
            if series.shared is not None:
                series.shared.pending.extend(calls)
            destination.add(calls)
            for index, error in failures.items():
                receiver.finish(index, False, error)
            start += len(piece.offsets)
        series.end_chunk()

    def close(self, *, wait: bool, cancel: bool = False, error: BaseException | None = None) -> None:
        """Accept no more calls. With ``cancel``, cancel those that have not started. ``error`` is the reason."""
        if isinstance(error, KeyboardInterrupt):
            self._recorder.runs.is_interrupted = True
            _interrupt(self.scheduler, error)
        self.release()
        self.scheduler.close(cancel=cancel)
        if wait:
            self.scheduler.wait()
            self._report_idle_hosts()

    def terminate(self) -> None:
        """Stop the unfinished calls. If there are none, the job ends as a success."""
        if isinstance(sys.exception(), KeyboardInterrupt):  # the program may catch it
            self._recorder.runs.is_interrupted = True
        self.scheduler.terminate()
        self.scheduler.wait()
        self.release()
        self._report_idle_hosts()

    def _report_idle_hosts(self) -> None:
        if self._verdict is not None and sys.exception() is None:
            self._verdict.report()
        self._verdict = None

    def _read_globals(self) -> Globals:
        processes = self._pool.processes
        initializer = None if processes.initializer is None else (processes.initializer, processes.initargs)
        program = Globals(
            has_options=not processes.is_loky,  # loky sends no options
            initializer=initializer,
            copies_definitions=processes.is_dill,
        )
        program.environment.update(self._variables)
        return program

    def _start_own(self, *, is_pool: bool) -> None:
        is_fork = self._pool.processes.is_fork
        if self.starts_here and is_fork and not self.own.uses_loky:
            self.own.start(self.own.size)
        is_reforked = self._pool.processes.max_calls_per_child is not None
        if is_fork and self._pool.placement is not Placement.LOCAL_SWARM:
            self._program.keep(is_inherited=True, is_reforked=is_reforked)
        elif self._pool.placement is Placement.BOTH and not self.own.uses_loky:
            self._program.keep(is_inherited=False, is_reforked=False)
        if self.own.uses_loky:
            return
        if self.starts_here and (is_pool or is_fork):
            self.own.wake()
        elif self._pool.placement is Placement.WORKERS and is_fork:
            self.own.start(min(self.own.size, os.cpu_count() or 1))

    def _create_scheduler(self) -> Scheduler:
        workers: Lane | None = None
        if not self.starts_here:
            self._sender = load("swarm.apps.programs.sending.sender").Sender(self._pool, self._program)
            _register_exit_again()
            workers = self._sender.lane
        elif self._pool.placement is Placement.BOTH:
            workers = self._helpers = HelperLane(self._pool, self._program)
        scheduler = Scheduler(self.own, workers, is_sharing=self._helpers is not None)
        if self._sender is not None:
            self._sender.dispatcher.on_poll = scheduler.poll
        else:
            self._clock = threading.Thread(target=scheduler.run_clock, name="pool_clock", daemon=True)
            self._clock.start()
        if self._helpers is not None:
            self._helpers.on_poll = scheduler.poll
            if self._pool.options.places:
                scheduler.on_load = functools.partial(DEMAND.record, open_hub(self._pool.options), self.own.size)
        return scheduler

    def _plan(self, chunk: Chunk, start: int, series: Series) -> tuple[bool, int]:
        """Return whether to prepare a chunk's next calls, and how many to take."""
        if not self.starts_here:
            return True, len(chunk.items)
        is_prepared, size = self._planner.plan(chunk, start, series, can_prepare=not self._shares_objects)
        self.is_preparing = is_prepared
        is_single = chunk.function is None or not series.has_chunks
        if is_single and not (is_prepared or self._shares_objects or self.own.uses_loky):
            self.shortcut.open(chunk.get_function(), name_function(chunk.get_function()))
        return is_prepared, size

    def _build_calls(self, piece: Piece, *, is_prepared: bool) -> tuple[Piece, list[Call], dict[int, Exception]]:
        """Return the piece that was taken, which may be larger, with its calls and their errors."""
        if self._error is not None:
            raise self._error.with_traceback(None)
        series = piece.series
        if self._recorder.is_resumed and not (series.count and series.is_frozen):
            self._recorder.runs.local_tasks.begin_submission(starts_map=series.key is not None and not series.count)
        if is_prepared and not self._shares_objects:
            calls, failures = self._prepare(piece)
            if calls or (failures and not self.starts_here):
                return piece, calls, failures
            piece = piece._replace(offsets=range(piece.offsets.start, len(piece.chunk.items)))
        calls, failures = self._pickle_together(piece)  # the standard pickler may know more types
        if failures and not (is_prepared or self._shares_objects):  # ours knows lambdas
            return self._build_calls(piece, is_prepared=True)
        return piece, calls, failures

    def _get_destination(self) -> Replay | Scheduler:
        if self._recorder.is_resumed and self._replay is None:
            earlier = None if self._sender is None or self.starts_here else self._sender.open_earlier()
            open_earlier = None if self._helpers is None else self._helpers.open_earlier
            self._replay = Replay(self.scheduler, self._recorder, earlier, open_earlier)
        return self._replay or self.scheduler

    def _prepare(self, piece: Piece) -> tuple[list[Call], dict[int, Exception]]:
        """Prepare a piece for workers, or else for the own lane. Return nothing if only the standard pickler can."""
        if self.is_outdated:
            self.refresh()
        subject = f"{name_function(piece.chunk.get_function())}()"
        held_bytes = self.scheduler.held_bytes
        if not self.starts_here:
            try:
                return self._preparer.prepare(piece, self._sender, held_bytes)
            except UnsendableCall as exc:
                self._pool.router.keep_secret(name_function(piece.chunk.get_function()), exc.args[0])
            except (NeedsThisMachine, ConfigurationError) as exc:
                self._stay_here(subject, exc)
        try:
            return self._preparer.prepare(piece, None, held_bytes)
        except NeedsThisMachine as exc:
            self._shares_objects = True
            if self._helpers is not None:
                self._pool.router.keep_pool(subject, exc)
            return [], {}

    def _pickle_together(self, piece: Piece) -> tuple[list[Call], dict[int, Exception]]:
        calls = []
        failures: dict[int, Exception] = {}
        step = len(piece.offsets) if piece.series.has_chunks else 1
        for start in piece.offsets[::step]:
            index = piece.first_index + start
            try:
                calls.append(self._preparer.pickle_together(piece._replace(offsets=range(start, start + step))))
            except Exception as exc:  # noqa: BLE001 -- a __reduce__ method may raise anything
                failures |= dict.fromkeys(range(index, index + step), exc)
        return calls, failures

    def _stay_here(self, subject: str, reason: NeedsThisMachine | ConfigurationError) -> None:
        """Give all later calls to the own lane, or raise the reason if that is not allowed."""
        assert self._sender is not None  # noqa: S101
        try:
            if isinstance(reason, ConfigurationError) and self._sender.is_refused:
                raise reason
            self._pool.router.keep_pool(subject, reason)
        except ConfigurationError:
            self._error = reason  # a later call would lack the globals that were refused
            raise
        warn_of_login_node(self._pool.options)  # the initializer runs before any call
        self.starts_here = True
        if not self.own.uses_loky:
            self.own.wake()


class _Holder:
    """The keeper of a pool's globals, for as long as calls may need them. It outlives its core.

    Attributes:
        is_needed: The pool may get further calls.
    """

    def __init__(
        self, lock: threading.RLock, program: Globals, user: Sender | HelperLane | None, pool: PoolSettings
    ) -> None:
        self._lock: Final = lock
        self._user: Final = user
        self._counts_time: Final = pool.placement is Placement.WORKERS
        self._busy_at: float | None = None
        self.hold(program)

    def hold(self, program: Globals) -> None:
        self._program = program
        self.is_needed = True

    def note_busy(self) -> None:
        self._busy_at = self._busy_at or time.monotonic()

    def note_idle(self) -> None:
        busy_at = self._busy_at
        self._busy_at = None
        if busy_at is not None and self._counts_time:
            POOLS.waited_s += time.monotonic() - busy_at
        # A submission may be waiting for a worker, and then does this itself.
        if not self.is_needed and self._lock.acquire(blocking=False):
            try:
                if not self.is_needed:
                    self._program.release()
                    if self._user is not None:
                        self._user.release()
            finally:
                self._lock.release()


def _omit_display_lock(processes: Processes) -> Processes:
    """Return a pool's arguments for workers. They need no initializer that only guards tqdm's display."""
    if getattr(processes.initializer, "__qualname__", None) == "tqdm.set_lock":
        return attrs.evolve(processes, initializer=None, initargs=())
    return processes


def _create_router(placement: Placement, *, is_serial: bool, accepts_gaps: bool) -> Router:
    """Keep a pool of one process here if that is allowed, because its calls may build on each other."""
    if not (is_serial and placement.falls_back):
        return Router(placement, accepts_gaps=accepts_gaps)
    router = Router(Placement.HERE)
    if placement.starts_here:
        router.record("The pool", ONE_PROCESS, is_explained=False)
    else:
        router.keep_pool("The pool", NeedsThisMachine(ONE_PROCESS))
    return router


def _choose_size(processes: Processes, standard_size: int) -> int:
    if processes.max_workers is None and os.environ.get(PROCESSES_VARIABLE):
        return int(load("swarm.apps.functions.pool.swarms").count_processes(None, os.environ))
    return standard_size


def _close_soon(scheduler: Scheduler, holder: _Holder) -> None:
    holder.is_needed = False
    scheduler.close_soon()


def _interrupt(scheduler: Scheduler, error: KeyboardInterrupt) -> None:
    """Handle Ctrl-C in an executor. As in the standard class, the calls on this machine end by themselves."""
    frames = {frame.f_code.co_qualname for frame, _ in traceback.walk_tb(error.__traceback__)}
    # An interrupted submission may have counted a call that will never run.
    may_hang = frames & {method.__qualname__ for method in (Core.submit, Shortcut.submit, Scheduler._advance)}
    if may_hang or scheduler.awaits_workers:  # the signal does not reach other machines
        scheduler.terminate(spares_own=True)


def _finish_at_exit(*, has_threads: bool = True) -> None:
    """End the pools. While other threads may still use one that needs no job, it is left open, as a standard one is."""
    error = getattr(sys, "last_value", None)
    ending = [
        (scheduler, one)
        for scheduler, one in list(_schedulers.items())
        if one.is_awaited or one.has_job or not has_threads
    ]
    for scheduler, one in ending:
        del _schedulers[scheduler]
        if not one.is_awaited:
            scheduler.terminate()
        elif isinstance(error, KeyboardInterrupt):
            _interrupt(scheduler, error)
    for scheduler, one in ending:
        scheduler.close()
        scheduler.wait()
        # Python flushes the script's open files only if nothing else refers to them.
        if detached := one.finalizer.detach():
            detached[0].release()
        if one.clock is not None:
            one.clock.join(_CLOCK_EXIT_S)


def _ensure_finalizers() -> None:
    """Let Python finalise the script's globals even if one of our threads or caches still has a function of it.

    Python clears the modules that survive its last collection, the newest first, and each from its first name on.
    """
    has_job = "swarm.apps.programs.sending.sender" in sys.modules
    has_threads = POOLS.count > 0 and threading.active_count() > 1
    if not (has_job or has_threads):
        return
    main = sys.modules["__main__"] = sys.modules.pop("__main__")
    namespace = vars(main)
    for name in reversed(list(namespace)):  # a finaliser may use the names that were bound before its object
        namespace[name] = namespace.pop(name)
    namespace["__swarm_main__"] = main  # the module now lives as long as its globals


def finish_first_at_exit() -> None:
    """End the pools before the hooks run that have been registered so far."""
    threading._register_atexit(_finish_at_exit)  # type: ignore[attr-defined]


@functools.cache
def _register_exit_again() -> None:
    """Run our hook before that of the dispatcher, which knows only the calls that have become tasks."""
    finish_first_at_exit()


watch_imports()
finish_first_at_exit()
atexit.register(_ensure_finalizers)
atexit.register(_finish_at_exit, has_threads=False)
os.register_at_fork(after_in_child=_schedulers.clear)
