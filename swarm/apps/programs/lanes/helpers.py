"""The lane of the workers that help the own lane. Only its threads use the network, so nothing ever waits for it."""

from __future__ import annotations

import atexit
import contextlib
import functools
import math
import queue
import threading
import time
import weakref
from collections.abc import Callable, Collection
from concurrent.futures import CancelledError, Future
from typing import TYPE_CHECKING, Any, Final

import attrs

from swarm.apps.functions.pool.processes import BROKER
from swarm.apps.programs import reasons
from swarm.apps.programs.calls import Call, Receiver
from swarm.apps.programs.lanes.base import Finish, Group, Lane, Outcome, Reader
from swarm.apps.programs.loading import load
from swarm.apps.programs.notices import NOTICES
from swarm.apps.programs.pickles.globals import Globals
from swarm.apps.programs.pool import PoolSettings
from swarm.apps.programs.reasons import NeedsThisMachine
from swarm.errors import ApiUnreachable, ConfigurationError

if TYPE_CHECKING:
    from swarm.apps.programs.job.shipment import Shipment
    from swarm.apps.programs.sending.earlier import EarlierResults
    from swarm.apps.programs.sending.sampler import Sampler
    from swarm.apps.programs.sending.sender import Sender

#: The time after which a root that could not be reached is tried again.
_RETRY_S: Final = 30.0
#: Checking, sending and loading the globals takes about this many times as long as digesting them.
_SENDING_FACTOR: Final = 30
#: The approximate rate of their transfer to a host.
_SENT_BYTES_PER_S: Final = 20_000_000
#: The time between requests for a task that its worker may have started.
_ASKING_S: Final = 0.5
#: Without an answer from the root for this long, such a worker counts as lost.
_LOST_S: Final = 15.0
#: The time for which a program that has finished lets its job close. Otherwise, the job is cancelled.
_EXIT_S: Final = 0.1
#: A copy of a call has this receiver, so that its future can be cancelled until its result arrives.
_NOBODY: Final = Receiver(lambda *_: None)

#: The threads of the lanes that have a job.
_threads: Final[weakref.WeakSet[threading.Thread]] = weakref.WeakSet()


@attrs.define(eq=False)
class _Offer:
    """A group that the workers have, or will get.

    Attributes:
        sent: The copy that the job has.
        is_isolated: Only isolated workers can take that.
        can_take_back: It has had no effect, because its worker is isolated or has not started it.
        answered_at: When the root last said that it has been started, or when that was first asked.
    """

    finish: Finish
    sent: Group | None = None
    is_isolated: bool = False
    can_take_back: bool = True
    answered_at: float | None = None


class HelperLane(Lane):
    """A job that is opened only once it would help. It returns every group that it cannot serve.

    Attributes:
        program: The pool's latest globals.
        on_poll: Called about once a second while there is a job.
    """

    def __init__(self, pool: PoolSettings, program: Globals) -> None:
        self.program = program
        self.on_poll: Callable[[], None] = lambda: None
        self._pool: Final = pool
        self._lock: Final = threading.RLock()
        self._offers: Final[dict[Group, _Offer]] = {}
        #: The groups to send. Any other item only wakes the thread.
        self._unsent: Final[queue.SimpleQueue[Group | None]] = queue.SimpleQueue()
        self._wake: Final = functools.partial(self._unsent.put, None)
        self._thread: threading.Thread | None = None
        self._connected: Final[Future[Sender]] = Future()
        self._sender: Sender | None = None
        self._sampler: Final[Sampler] = load("swarm.apps.programs.sending.sampler").Sampler(pool, self._wake)
        self._held: Final[dict[Group, Outcome]] = {}
        self._is_ready = False
        self._closed: Final = threading.Event()
        #: The last chunk that was submitted before the shared files were listed.
        self._listed_chunk = -1

    @property
    def size(self) -> int:
        return self._sender.lane.size if self._sender is not None and self._is_ready else 0

    @property
    def round_trip_s(self) -> float:
        return 0.0 if self._sender is None else self._sender.lane.round_trip_s

    @property
    def start_s(self) -> float:
        state = self.program.state
        return _SENDING_FACTOR * state.pickling_s + state.size_bytes / _SENT_BYTES_PER_S

    @property
    def abandoned(self) -> int:
        return 0 if self._sender is None else self._sender.lane.abandoned

    @property
    def held(self) -> Collection[Group]:
        return self._held

    def accepts(self, call: Call) -> bool:
        return self._pool.router.admits(call) if self._sender is None else self._sender.lane.accepts(call)

    def connect(self) -> None:
        with self._lock, contextlib.suppress(RuntimeError):  # no thread can start while Python exits
            if self._thread is None and not self._closed.is_set():
                self._thread = threading.Thread(target=self._serve, name="pool_offer", daemon=True)
                self._thread.start()

    def open_earlier(self) -> EarlierResults:
        """Wait for the root, and return the reader of earlier runs' results."""
        self.connect()
        return self._connected.result().open_earlier()

    def run(self, group: Group, finish: Finish) -> None:
        with self._lock:
            self._offers[group] = _Offer(finish)
        self._unsent.put(group)

    def watch(self, group: Group, finish: Finish) -> Finish:
        if self._sender is not None:
            finish = self._sender.lane.watch(group, finish)
        return self._sampler.watch(group, finish)

    def cancel(self, group: Group) -> None:
        offer = self._offers.get(group)
        if offer is not None and self._withdraw(group):
            offer.finish(Outcome())

    def take_back(self, group: Group) -> bool:
        outcome = self._held.get(group)
        if outcome is None or not self._sampler.is_only_call(group):
            return self._withdraw(group)
        # No comparison is possible. The outcome must not be delivered while this thread has the scheduler's lock.
        threading.Thread(target=self._deliver, args=(group, outcome), name="pool_results", daemon=True).start()
        return False

    def _withdraw(self, group: Group) -> bool:
        with self._lock:
            offer = self._offers.get(group)
            if offer is None:  # its outcome is on the way to the scheduler
                return False
            if not offer.can_take_back and not self._is_lost(group, offer):
                return False
            del self._offers[group]
            self._held.pop(group, None)
            if offer.sent is not None and self._sender is not None:
                lane = self._sender.lane
                (lane.abandon if offer.is_isolated else lane.take_back)(offer.sent)
        return True

    def release(self) -> None:
        """Let go of the program's globals, as soon as the thread is not using them."""
        self._wake()

    def poll(self, finished: int, submitted: int, waiting: int) -> None:
        if self._sender is not None and self._is_ready:
            self._sender.lane.poll(finished, submitted, waiting)
            self._wake()  # another pool may have finished a comparison

    def use_idle(self) -> None:
        if self._sender is not None and self._is_ready:
            self._sender.lane.use_idle()

    def close(self) -> None:
        self._closed.set()
        self._wake()
        if self._sender is not None:
            self._sender.lane.close()

    def abort(self) -> None:
        for group, offer in list(self._offers.items()):
            offer.can_take_back = True
            self.cancel(group)
        self.close()

    def _is_lost(self, group: Group, offer: _Offer) -> bool:
        """Begin to ask the root for a task that may have effects, and return whether it has stopped answering."""
        if offer.answered_at is None:
            offer.answered_at = time.monotonic()
            threading.Thread(target=self._ask_for, args=(group, offer), name="pool_recall", daemon=True).start()
        if time.monotonic() - offer.answered_at < _LOST_S:
            return False
        _warn_of_repetition(group, "The root has stopped answering")
        return True

    def _ask_for(self, group: Group, offer: _Offer) -> None:
        assert self._sender is not None  # noqa: S101 -- the group has been sent
        lane = self._sender.lane
        while group in self._offers and offer.sent is not None:
            tasks = [task for task in lane.list_tasks(offer.sent) if task is not None]
            with contextlib.suppress(Exception):  # the job has ended, or will count as lost
                cancelled = lane.get_run().client._cancel_waiting_tasks(tasks) if tasks else []
                if tasks:
                    offer.answered_at = time.monotonic()
                if tasks and len(cancelled) == len(tasks):
                    offer.can_take_back = True
                    return
            time.sleep(_ASKING_S)

    def _serve(self) -> None:
        try:
            sender = self._open()
            self._connected.set_result(sender)
            _threads.add(threading.current_thread())
            sender.count_processes()
            self._is_ready = True
            while not self._closed.is_set():
                if (group := self._unsent.get()) is not None:
                    self._send(sender, group)
                self._sampler.start_samples(sender)
                for held, outcome in self._held.copy().items():
                    if not self._sampler.is_pending(held.name):
                        self._deliver(held, outcome)
                if sender.program.is_released:
                    sender.release()
        except BaseException as exc:  # noqa: BLE001 -- the own lane runs all calls instead
            self._stop(exc)
        if self._sender is not None:
            self._sender.release()
            self._sender.lane.close()
            self._sender.lane.wait()

    def _open(self) -> Sender:
        if BROKER:
            BROKER[0]().wake()  # it starts while this process loads its own part
        while True:
            sender: Sender = load("swarm.apps.programs.sending.sender").Sender(self._pool, self.program)
            sender.dispatcher.on_poll = self.on_poll
            sender.dispatcher.ignore_at_exit()
            self._sender = sender
            if self._closed.is_set():
                sender.dispatcher.close()
            try:
                sender.lane.get_run()
            except ApiUnreachable as exc:
                if self._pool.recorder.is_resumed:  # the earlier results must not wait
                    raise
                NOTICES.add(f"Calls run on this machine until the root answers:\n\t{exc}", key="no root")
                if self._closed.wait(_RETRY_S):
                    raise
            else:
                return sender

    def _send(self, sender: Sender, group: Group) -> None:
        first = group.calls[0]
        if group not in self._offers or first.context.function is None:
            return
        if first.context.globals is not sender.program:
            sender.begin(first.context.globals)
        try:
            for call in group.calls:
                sender.check_call(group.name, (first.context.function, *call.parts), call.data)
        except ConfigurationError as exc:
            self._pool.router.keep_secret(group.name, exc)
            self._finish(group, Outcome(staying=range(len(group.calls))))
            return
        if first.map_key is None and group.calls[-1].chunk > self._listed_chunk:  # own calls may have written files
            self._listed_chunk = self._pool.recorder.last_chunk
            sender.list_files_again()
        try:
            shipment = sender.ship(group.name, first.map_key)
        except (NeedsThisMachine, ConfigurationError) as exc:
            if sender.program.is_released:  # its calls have finished meanwhile
                return
            self._pool.router.keep_pool(f"{group.name}()", exc)
            raise _Explained from exc
        sender.share([first.context.function, *(part for call in group.calls for part in call.parts)])
        self._sampler.note_offer(group, shipment, self._listed_chunk if first.map_key is None else math.inf)
        self._sampler.start_samples(sender)  # it goes first, because the group's outcome has to wait for it
        self._start(sender, group, shipment)

    def _start(self, sender: Sender, group: Group, shipment: Shipment) -> None:
        is_isolated = sender.swarm.census.are_isolated
        context = attrs.evolve(group.calls[0].context, shipment=sender.isolate(shipment) if is_isolated else shipment)
        sent = Group([attrs.evolve(call, context=context, receiver=_NOBODY) for call in group.calls], group.limit_s)
        with self._lock:
            if (offer := self._offers.get(group)) is None:
                return
            offer.sent = sent
            offer.can_take_back = offer.is_isolated = is_isolated
            try:
                sender.lane.run(sent, functools.partial(self._finish, group))
            except Exception:
                offer.sent = None
                offer.can_take_back = True
                raise
        if not is_isolated:
            group.start()

    def _finish(self, group: Group, outcome: Outcome | BaseException) -> None:
        """Deliver an outcome, unless it has values that a comparison may yet prove wrong, and can be repeated."""
        with self._lock:
            may_hold = (
                group in self._offers and self._offers[group].is_isolated and self._sampler.is_pending(group.name)
            )
            if may_hold and isinstance(outcome, Outcome) and outcome.finished and not outcome.has_failed:
                self._held[group] = outcome
                self._wake()  # the comparison may have ended meanwhile
                return
        self._deliver(group, outcome)

    def _deliver(self, group: Group, outcome: Outcome | BaseException) -> None:
        with self._lock:
            offer = self._offers.pop(group, None)
            self._held.pop(group, None)
        if offer is None:
            return
        if offer.is_isolated and self._pool.router.is_spoiled(group.name):
            offer.finish(Outcome(staying=range(len(group.calls))))
        elif isinstance(outcome, Outcome):
            readers = {
                index: functools.partial(self._claim, group.calls[index], read)
                for index, read in outcome.finished.items()
            }
            offer.finish(attrs.evolve(outcome, finished=readers))
        elif isinstance(outcome, ConfigurationError) and not offer.can_take_back:
            offer.finish(outcome)
        else:
            was_requested = isinstance(outcome, CancelledError) and offer.answered_at is not None
            if not (offer.can_take_back or was_requested):
                _warn_of_repetition(group, "The pool's job has ended")
            offer.finish(Outcome(staying=range(len(group.calls))))

    def _claim(self, call: Call, read: Reader) -> tuple[bool, Any]:
        call.receiver.start()
        if not call.is_wanted:  # the scheduler then cancels it
            raise NeedsThisMachine
        return read()

    def _stop(self, error: BaseException) -> None:
        """Stop using the workers, and give back the groups that they have not been sent."""
        self._is_ready = False
        if not self._connected.done():
            self._connected.set_exception(error)
        if not (self._closed.is_set() or isinstance(error, _Explained) or not threading.main_thread().is_alive()):
            self._pool.router.record("The program", reasons.describe_error(error))
            NOTICES.add(reasons.describe_error(error).explain("The program"), key="no workers")
        while not self._closed.is_set():  # the scheduler may be about to offer another one
            for group, offer in list(self._offers.items()):
                if offer.sent is None:
                    self._finish(group, Outcome())
            if self._sender is not None and not self._offers:
                self._sender.release()
                self._sender.lane.close()
            self._unsent.get()


class _Explained(Exception):
    """Workers cannot help, and the program has been told why."""


def _warn_of_repetition(group: Group, cause: str) -> None:
    NOTICES.add(
        f"{cause}, so calls of {group.name}() run again here.\n"
        "Their workers are not isolated, and may have run them too."
    )


@atexit.register
def _let_jobs_close() -> None:
    deadline = time.monotonic() + _EXIT_S
    for thread in list(_threads):
        thread.join(max(0.0, deadline - time.monotonic()))
