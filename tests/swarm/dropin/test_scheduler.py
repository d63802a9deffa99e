"""The scheduler's decisions, with lanes and a dispatcher whose work the test finishes."""

import functools
import pickle
from concurrent.futures import CancelledError, Future
from concurrent.futures.process import BrokenProcessPool
from types import SimpleNamespace

import pytest

from swarm.api.results import Result
from swarm.dropin.lanes.base import Lane, Outcome
from swarm.dropin.lanes.calls import Call, Context, FutureReceiver
from swarm.dropin.lanes.job import JobLane
from swarm.dropin.lanes.routes import LocalPickledRoute
from swarm.dropin.scheduler import Scheduler
from swarm.functions.definitions import define_plain
from swarm.model import Reason, Status
from swarm.pool.futures import force_cancel, succeed


class Route(LocalPickledRoute):
    """A route whose results are lists of functions. Unpacking a value calls its function."""

    def _read_value(self, result, stream):
        return result.meta["entries"]

    def _unpack(self, packed):
        return packed()


class Function:
    source = b""


class Dispatcher:
    def __init__(self):
        self.tasks = []
        self.connected = Future()
        self.connected.set_result(SimpleNamespace(run=SimpleNamespace(job="job")))

    def check_open(self):
        pass

    def add(self, task, wait_s):
        task.task_id = f"task {len(self.tasks)}"
        self.tasks.append(task)

    def cancel(self, task):
        force_cancel(task.future)


def ignore(*_):
    pass


def schedule(count):
    """Submit a group of calls, all of whose tasks are late. Return the scheduler, its tasks and the calls' futures."""
    stragglers = SimpleNamespace(select=lambda _run, tasks, _idle: dict.fromkeys(tasks, ()), record_result=ignore)
    place = SimpleNamespace(size=2, round_trip_s=0.0, stream=None, recount=ignore, stragglers=stragglers)
    recorder = SimpleNamespace(record_sent=ignore, record_delivered=ignore, runs=SimpleNamespace(history=None))
    dispatcher = Dispatcher()
    scheduler = Scheduler([JobLane(place, dispatcher, recorder, {})])
    return scheduler, dispatcher.tasks, submit(scheduler, count, is_fixed=True)


def submit(scheduler, count, name="module.function", *, is_fixed=False):
    context = Context(
        definition=define_plain(ignore),
        route=Route(name=name, is_task=False),
        function=Function(),
        state=0,
        layers=(),
        updates=(),
        own_modules=(),
        initializer=None,
        max_calls_per_child=None,
        fingerprint=b"",
        witness=None,
    )
    receivers = [FutureReceiver(ignore) for _ in range(count)]
    data = pickle.dumps(((), {}))
    fields = {"index": 0, "chunk": 0, "is_fixed": is_fixed, "is_alone": False, "size_bytes": 0, "map_key": None}
    scheduler.add([Call(context, (), data, None, receiver, **fields) for receiver in receivers])
    return [receiver.future for receiver in receivers]


def complete(task, *entries):
    manifest = SimpleNamespace(outcomes=[SimpleNamespace(took_s=1.0)])
    meta = {"entries": list(entries)}
    succeed(task.future, Result(task=task.task_id, urls=(), status=Status.COMPLETED, manifest=manifest, meta=meta))


def test_a_failed_copy_leaves_the_decision_to_the_original():
    scheduler, tasks, (future,) = schedule(1)
    scheduler.poll()
    original, copy = tasks
    succeed(copy.future, Result(task=copy.task_id, urls=(), status=Status.FAILED, reason=Reason.TIMEOUT))
    assert not future.done()
    complete(original, lambda: 42)
    assert future.result(0) == 42


@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt, GeneratorExit])
def test_an_error_during_delivery_fails_only_its_own_call(kind):
    def interrupt():
        raise kind

    _, (task,), (first, second) = schedule(2)
    complete(task, interrupt, lambda: 42)
    assert isinstance(first.exception(0), BrokenProcessPool)
    assert second.result(0) == 42


@pytest.mark.parametrize("is_completed", [True, False])
def test_a_callback_that_raises_leaves_no_other_call_waiting(is_completed):
    def interrupt(_future):
        raise GeneratorExit

    _, (task,), futures = schedule(2)
    futures[0].add_done_callback(interrupt)
    if is_completed:
        complete(task, int, int)
    else:
        task.future.set_exception(BrokenProcessPool())
    assert all(future.done() for future in futures)


class FakeLane(Lane):
    """A lane whose calls return its name."""

    size = 2

    def __init__(self, name, refused=()):
        self.name = name
        self.refused = refused
        self.running = {}
        self.is_closed = False

    def accepts(self, call):
        return call.context.route.name not in self.refused

    def run(self, group, finish):
        self.running[group] = finish

    def cancel(self, group):
        self.running.pop(group)(CancelledError())

    def close(self):
        self.is_closed = True

    def abort(self):
        for group in list(self.running):
            self.cancel(group)

    def finish_first(self, count=None, **fields):
        """Finish the first calls of the oldest group."""
        group = next(iter(self.running))
        finished = dict.fromkeys(range(len(group.calls))[:count], functools.partial(tuple, (True, self.name)))
        self.running.pop(group)(Outcome(finished=finished, count=len(finished), took_s=len(finished) / 1000, **fields))


def drain(*lanes):
    while any(lane.running for lane in lanes):
        for lane in lanes:
            if lane.running:
                lane.finish_first()


def test_calls_go_to_every_lane_with_room():
    lanes = FakeLane("first"), FakeLane("second")
    futures = submit(Scheduler(lanes), 100)
    assert [len(lane.running) for lane in lanes] == [4, 4]
    drain(*lanes)
    assert {future.result(0) for future in futures} == {"first", "second"}


def test_calls_that_a_lane_returns_and_then_refuses_go_to_another():
    first, second = FakeLane("first"), FakeLane("second", refused={"module.other"})
    scheduler = Scheduler([first, second])
    futures = submit(scheduler, 3)
    first.refused = {"module.function"}
    for _ in futures:
        first.finish_first(0)
    futures += submit(scheduler, 1, "module.other")
    drain(first, second)
    assert [future.result(0) for future in futures] == ["second", "second", "second", "first"]


def test_groups_grow_and_a_suspect_runs_alone():
    lane = FakeLane("only")
    futures = submit(Scheduler([lane]), 1000)
    while len(next(iter(lane.running)).calls) < 3:
        lane.finish_first()
    suspect = next(iter(lane.running)).calls[1]
    lane.finish_first(1, suspects=[1])
    assert [suspect] in [group.calls for group in lane.running]
    drain(lane)
    assert [future.result(0) for future in futures] == ["only"] * 1000


def test_the_lanes_close_after_the_last_call():
    lanes = FakeLane("first", refused={"module.function"}), FakeLane("second")
    scheduler = Scheduler(lanes)
    submit(scheduler, 2)
    scheduler.close()
    assert not any(lane.is_closed for lane in lanes)
    drain(*lanes)
    assert all(lane.is_closed for lane in lanes)


def test_terminating_ends_the_running_and_the_waiting_calls():
    lanes = FakeLane("first"), FakeLane("second")
    scheduler = Scheduler(lanes)
    futures = submit(scheduler, 20)
    scheduler.terminate()
    assert all(future.cancelled() for future in futures)
    assert all(lane.is_closed for lane in lanes)
