"""The scheduler's decisions, with a dispatcher whose tasks the test finishes."""

import pickle
from concurrent.futures import Future
from concurrent.futures.process import BrokenProcessPool
from types import SimpleNamespace

import pytest

from swarm.api.results import Result
from swarm.dropin.calls import Call, Context, FutureReceiver
from swarm.dropin.groups import Scheduler
from swarm.dropin.routes import LocalPickledRoute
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
    place = SimpleNamespace(size=2, stream=None, recount=ignore, stragglers=stragglers)
    recorder = SimpleNamespace(record_sent=ignore, record_delivered=ignore, runs=SimpleNamespace(history=None))
    dispatcher = Dispatcher()
    scheduler = Scheduler(place, dispatcher, recorder)
    context = Context(
        definition=define_plain(ignore),
        route=Route(name="module.function", is_task=False),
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
    fields = {"index": 0, "chunk": 0, "is_fixed": True, "is_alone": False, "size_bytes": 0, "map_key": None}
    scheduler.add([Call(context, (), data, None, receiver, **fields) for receiver in receivers])
    return scheduler, dispatcher.tasks, [receiver.future for receiver in receivers]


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
