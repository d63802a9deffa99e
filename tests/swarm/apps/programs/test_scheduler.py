"""The scheduler's decisions, with lanes and a dispatcher whose work the test finishes."""

import functools
import pickle
import time
from concurrent.futures import CancelledError, Future
from concurrent.futures.process import BrokenProcessPool
from types import SimpleNamespace

import attrs
import pytest

from swarm.apps.functions.definitions import define_plain
from swarm.apps.functions.pool.futures import force_cancel, succeed
from swarm.apps.programs.calls import Call, Context, FutureReceiver, Series, SharedChunk
from swarm.apps.programs.job.shipment import Shipment, draft_group
from swarm.apps.programs.lanes.base import Lane, Outcome
from swarm.apps.programs.lanes.job import JobLane
from swarm.apps.programs.pickles.parts import Part
from swarm.apps.programs.placement import Placement
from swarm.apps.programs.reasons import SILENT, NeedsThisMachine
from swarm.apps.programs.receiving.gaps import Gaps
from swarm.apps.programs.receiving.routes import LocalPickledRoute, Outcomes
from swarm.apps.programs.routing import Router
from swarm.apps.programs.scheduler import Scheduler
from swarm.client.results import Result
from swarm.content.dropin_format import CHANGED, UNCHANGED
from swarm.model import Reason, Status


class Route(LocalPickledRoute):
    """A route whose results are lists of functions. Unpacking a value calls its function."""

    def _read_value(self, result, stream):
        return result.meta["entries"]

    def _unpack(self, packed):
        return packed()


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

    def close(self):
        pass


def ignore(*_, **_options):
    pass


def create_job_lane():
    """Return a lane all of whose tasks are late, and the list of those tasks."""
    stragglers = SimpleNamespace(select=lambda _run, tasks, _idle: dict.fromkeys(tasks, ()), record_result=ignore)
    census = SimpleNamespace(size=2, round_trip_s=0.0, recount=ignore, stragglers=stragglers)
    census.is_full = census.lacks_python = census.are_isolated = False
    place = SimpleNamespace(census=census, stream=None, gaps=None)
    recorder = SimpleNamespace(record_sent=ignore, record_delivered=ignore, runs=SimpleNamespace(history=None))
    recorder.record_discarded = ignore
    dispatcher = Dispatcher()
    pool = SimpleNamespace(recorder=recorder, router=Router(Placement.WORKERS))
    return JobLane(place, dispatcher, pool), dispatcher.tasks


def schedule(count):
    """Submit a group of calls to such a lane. Return the scheduler, its tasks and the calls' futures."""
    lane, tasks = create_job_lane()
    scheduler = Scheduler(FakeLane("own"), lane)
    return scheduler, tasks, submit(scheduler, count, is_fixed=True)


def submit(scheduler, count, name="module.function", *, is_fixed=False, chunksize=1, shared=None):
    shipment = Shipment(
        definition=define_plain(ignore),
        route=Route(name=name, is_task=False),
        state=0,
        layers=(),
        updates=(),
        own_modules=(),
        initializer=None,
        max_calls_per_child=None,
        fingerprint=b"",
        witness=None,
    )
    context = Context(name, Part(b"", b"", 0), None, b"", shipment)
    receivers = [FutureReceiver(ignore) for _ in range(count)]
    data = pickle.dumps(((), {}))
    fields = {"index": 0, "is_fixed": is_fixed, "is_alone": False, "size_bytes": 0, "map_key": None}
    fields["shared"] = shared
    calls = [
        Call(context, (), data, None, receiver, chunk=0 if is_fixed else index // chunksize, offset=index, **fields)
        for index, receiver in enumerate(receivers)
    ]
    if shared is not None:
        shared.pending.extend(calls)
    scheduler.reserve(calls)
    scheduler.add(calls)
    return [receiver.future for receiver in receivers]


def complete(task, *entries):
    manifest = SimpleNamespace(worker="worker", outcomes=[SimpleNamespace(took_s=1.0, environment=None)])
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


@pytest.mark.parametrize("is_completed", [True, False])
def test_an_abandoned_task_keeps_its_process_until_the_lane_closes_but_never_counts(is_completed):
    scheduler, (task,), (future,) = schedule(1)
    lane = scheduler._workers
    lane.abandon(*scheduler._lanes[lane])
    assert (task.future.done(), lane.abandoned) == (False, 1)
    if is_completed:
        complete(task, int)
    lane.close()
    assert (task.future.cancelled(), lane.abandoned, future.done()) == (not is_completed, 0, False)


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
    abandoned = 0

    def __init__(self, name, refused=(), *, call_s=0.001):
        self.name = name
        self.refused = refused
        self.call_s = call_s
        self.running = {}
        self.is_closed = False
        self.is_connecting = False
        self.is_isolated = True

    def accepts(self, call):
        return not call.is_staying and call.context.name not in self.refused

    def connect(self):
        self.is_connecting = True

    def take_back(self, group):
        return self.is_isolated and bool(self.running.pop(group))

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
        self.running.pop(group)(
            Outcome(finished=finished, count=len(finished), took_s=len(finished) * self.call_s, **fields)
        )


def drain(*lanes):
    while any(lane.running for lane in lanes):
        for lane in lanes:
            if lane.running:
                lane.finish_first()


def share(count, *, call_s):
    """Return an own lane that has timed its first call, its workers, the scheduler, and the calls' futures."""
    own, workers = FakeLane("own", call_s=call_s), FakeLane("workers", call_s=call_s)
    scheduler = Scheduler(own, workers, is_sharing=True)
    futures = submit(scheduler, count)
    assert (len(own.running), len(workers.running)) == (2, 0)
    own.finish_first()
    return own, workers, scheduler, futures


def list_results(futures):
    return [future.result(0) for future in futures]


def test_workers_begin_with_the_last_calls_and_then_share_the_first():
    own, workers, _, futures = share(100, call_s=1.0)
    workers.finish_first()
    assert futures[-1].result(0) == "workers"
    drain(own, workers)
    assert set(list_results(futures[:10])) == {"own", "workers"}


@pytest.mark.parametrize(("count", "groups"), [(100, 4), (9, 2)])
def test_a_second_long_call_waits_on_a_worker_only_while_many_remain(count, groups):
    _, workers, _, _ = share(count, call_s=60.0)
    workers.finish_first()
    assert len(workers.running) == groups


@pytest.mark.parametrize(("processes", "is_overlapped"), [(1, False), (2, True)])
def test_only_a_pool_of_one_process_waits_for_each_group_of_a_single_worker(processes, is_overlapped):
    own, workers = FakeLane("own"), FakeLane("workers")
    own.size, workers.size = processes, 1
    submit(Scheduler(own, workers), 1000)
    for _ in range(3):
        workers.finish_first()
    assert (len(workers.running) > 1) == is_overlapped


def test_many_workers_get_their_next_groups_together():
    workers = FakeLane("workers", call_s=10.0)
    workers.size = 8
    futures = submit(Scheduler(FakeLane("own"), workers), 101)
    counts = []
    for _ in range(6):
        workers.finish_first()
        counts.append(len(workers.running))
    assert counts == [32, 31, 30, 29, 32, 31]
    drain(workers)
    assert list_results(futures) == ["workers"] * 101


def test_helpers_get_their_next_groups_together_while_every_process_has_one():
    own, workers, _, futures = share(200, call_s=1.0)
    workers.size = 8
    counts = []
    for _ in range(6):
        workers.finish_first()
        counts.append(len(workers.running))
    assert counts == [16, 15, 14, 13, 16, 15]
    drain(own, workers)
    assert set(list_results(futures)) == {"own", "workers"}


def test_helpers_get_each_group_at_once_if_it_is_shorter_than_two_round_trips(monkeypatch):
    monkeypatch.setattr("swarm.apps.functions.pace._MAX_GROUP_S", 1.0)
    monkeypatch.setattr(FakeLane, "round_trip_s", 0.6)
    _, workers, _, _ = share(200, call_s=1.0)
    workers.size = 8
    for _ in range(6):
        workers.finish_first()
        assert len(workers.running) == 16


def test_a_late_group_is_taken_back_while_the_own_lane_is_busy(monkeypatch):
    started_at = time.monotonic()
    own, workers, scheduler, futures = share(100, call_s=1.0)
    workers.finish_first()
    late = min(workers.running, key=lambda group: group.calls[0].chunk)
    late.sent_at -= 60
    monkeypatch.setattr("swarm.apps.programs.scheduler.time", SimpleNamespace(monotonic=lambda: started_at))
    scheduler.poll()
    assert late in workers.running  # the last search was too recent
    monkeypatch.setattr(
        "swarm.apps.programs.scheduler.time", SimpleNamespace(monotonic=lambda: time.monotonic() + 0.25)
    )
    scheduler.poll()
    assert late not in workers.running
    drain(own, workers)
    assert futures[late.calls[0].chunk].result(0) == "own"


def test_one_slow_task_does_not_decide_the_round_trip(monkeypatch):
    lane, tasks = create_job_lane()
    scheduler = Scheduler(FakeLane("own"), lane)
    estimates = []
    for delay_s in [0, *[60] * 6]:  # the first task includes the worker's start, so it never counts
        submit(scheduler, 1, is_fixed=True)
        with monkeypatch.context() as patch:
            patch.setattr(time, "monotonic", functools.partial(float, time.monotonic() + delay_s))
            complete(tasks[-1], int)
        estimates.append(lane.round_trip_s)
    assert (estimates[1], estimates[-1]) == (0.0, 1.0)


@pytest.mark.parametrize(("count", "is_connecting"), [(10, False), (1000, True)])
def test_a_job_is_opened_only_for_enough_work(count, is_connecting):
    own, workers = FakeLane("own", call_s=0.01), FakeLane("workers")
    workers.size = 0
    futures = submit(Scheduler(own, workers, is_sharing=True), count)
    drain(own)
    assert (workers.is_connecting, set(list_results(futures))) == (is_connecting, {"own"})


@pytest.mark.parametrize("is_isolated", [True, False])
def test_an_idle_process_takes_back_only_what_can_have_no_effect(is_isolated):
    own, workers, _, futures = share(20, call_s=1.0)
    workers.is_isolated = is_isolated
    for group in workers.running:
        group.sent_at -= 3600
    while own.running:
        own.finish_first()
        for group in workers.running:
            group.sent_at -= 3600
    assert all(future.done() for future in futures) == is_isolated
    drain(own, workers)
    assert ("workers" in list_results(futures)) != is_isolated


def test_an_idle_process_waits_for_a_long_call_that_is_due():
    own, workers, _, futures = share(5, call_s=60.0)
    for group in workers.running:
        group.sent_at -= 59
    drain(own)
    drain(workers)
    assert list_results(futures) == ["own", "own", "own", "workers", "workers"]


def test_workers_continue_beside_held_groups_and_an_idle_process_takes_those_at_once(monkeypatch):
    monkeypatch.setattr(FakeLane, "held", property(lambda lane: lane.running))
    own, workers, _, futures = share(9, call_s=60.0)
    assert len(workers.running) == 6
    drain(own)
    assert list_results(futures) == ["own"] * 9


def test_the_journal_counts_an_outcome_as_delivered_only_once_it_is_read():
    scheduler, tasks, _ = schedule(2)
    delivered, held = [], []
    scheduler._workers._recorder.record_delivered = lambda key, *_: delivered.append(key)
    scheduler.deliver = lambda readers, *_: held.extend(readers)
    complete(tasks[0], int, str)
    assert delivered == []
    assert [read() for _, read in held] == [(True, 0), (True, "")]
    assert delivered == [("job", 0)]


def test_a_process_that_has_an_abandoned_group_gets_no_other():
    own, workers, _, _ = share(8, call_s=1.0)
    workers.abandoned = 1
    workers.finish_first()
    assert (len(own.running), len(workers.running)) == (2, 1)


def test_the_rest_of_a_fixed_chunk_follows_a_discarded_call():
    def discard():
        raise NeedsThisMachine

    own, workers = FakeLane("own"), FakeLane("workers")
    submit(Scheduler(own, workers), 3, is_fixed=True)
    workers.running.popitem()[1](Outcome(finished={0: discard}, count=1, has_failed=True))
    assert ([len(group.calls) for group in own.running], workers.running) == ([3], {})


def submit_shared(scheduler, count, *, is_divisible, is_metered=False):
    shared = SharedChunk(Series(is_divisible=is_divisible), [], Part(b"", b"", 0), count, False, is_opaque=False)
    shared.is_metered = is_metered
    return submit(scheduler, count, chunksize=count, shared=shared)


@pytest.mark.parametrize(("is_divisible", "sizes"), [(None, [3]), (False, [3]), (True, [1, 1, 1])])
def test_a_chunk_that_shares_objects_is_divided_only_after_a_check(is_divisible, sizes):
    workers = FakeLane("workers")
    submit_shared(Scheduler(FakeLane("own"), workers), 3, is_divisible=is_divisible)
    assert [len(group.calls) for group in workers.running] == sizes


def test_later_calls_of_such_a_chunk_neither_count_nor_run_here_before_the_earlier_ones():
    own, workers = FakeLane("own"), FakeLane("workers")
    futures = submit_shared(Scheduler(own, workers), 3, is_divisible=True)
    first = next(iter(workers.running))
    workers.running[first] = workers.running.pop(first)
    workers.finish_first(0, staying=[0])
    workers.finish_first()
    assert not own.running
    workers.finish_first()
    assert [future.done() for future in futures] == [True, False, False]
    own.finish_first()
    assert [future.result(0) for future in futures] == ["workers", "own", "workers"]


def test_a_paid_task_has_one_call_unless_it_may_have_to_finish_its_chunk():
    workers = FakeLane("workers")
    submit_shared(Scheduler(FakeLane("own"), workers), 4, is_divisible=None, is_metered=True)
    (group,) = workers.running
    assert (len(group.calls), group.limit_s) == (4, 0)
    group.calls[0].shared.record(is_unchanged=True)
    workers.finish_first(1)
    assert [len(group.calls) for group in workers.running] == [1, 1, 1]


def test_a_paid_task_asks_for_a_verdict():
    workers = FakeLane("workers")
    submit_shared(Scheduler(FakeLane("own"), workers), 2, is_divisible=None, is_metered=True)
    (group,) = workers.running
    context = group.calls[0].context
    route = SimpleNamespace(may_pickle=False, gaps=None, encode_arguments=lambda args, _: args)
    shipment = attrs.evolve(context.shipment, route=SimpleNamespace(refresh=lambda: route))
    _, data, *_, limit_s = draft_group(context.function, shipment, group.calls, group.limit_s).arguments
    assert data != pickle.dumps(pickle.loads(data))  # noqa: S301
    assert limit_s is None


@pytest.mark.parametrize("is_superseded", [True, False])
def test_a_later_group_fails_only_if_no_earlier_one_finishes_its_chunk(is_superseded):
    workers = FakeLane("workers")
    scheduler = Scheduler(FakeLane("own"), workers)
    _, second = submit_shared(scheduler, 2, is_divisible=True)
    group, finish = workers.running.popitem()
    finish(BrokenProcessPool())
    if is_superseded:
        group.calls[0].shared.superseded_at = 1
    workers.finish_first()
    assert (second.done(), scheduler.unfinished) == (not is_superseded, 0)


@pytest.mark.parametrize(
    ("entries", "refused", "lane"),
    [
        ([[1], [2], UNCHANGED], None, "workers"),
        ([[1], [2], UNCHANGED], 1, "own"),
        ([[1], [2], CHANGED], 1, "own"),
    ],
)
def test_a_group_that_shares_objects_is_repeated_as_a_whole(monkeypatch, entries, refused, lane):
    ignored = dict.fromkeys(["find_changed_input", "find_held_input", "find_lost_output", "apply"], ignore)
    files = SimpleNamespace(find_obstacle={refused: SILENT}.get, **ignored)
    monkeypatch.setattr(Outcomes, "_files", property(lambda _: files, ignore), raising=False)
    monkeypatch.setattr(Route, "_unpack", lambda *_: "workers")
    scheduler, tasks, _ = schedule(0)
    swarm = scheduler._workers._swarm
    swarm.are_isolated = True
    swarm.gaps = Gaps(scheduler._workers._router, lambda _: True)
    futures = submit_shared(scheduler, 2, is_divisible=None)
    complete(*tasks, *entries)
    drain(scheduler._own)
    assert list_results(futures) == [lane, lane]


def test_an_own_group_never_has_calls_of_two_chunks():
    own = FakeLane("own")
    submit(Scheduler(own), 12, chunksize=4)
    assert [len(group.calls) for group in own.running] == [4, 4, 4]


def test_without_sharing_only_what_workers_refuse_or_discard_runs_here():
    def discard():
        raise NeedsThisMachine

    own, workers = FakeLane("own"), FakeLane("workers", refused={"module.refused"})
    scheduler = Scheduler(own, workers)
    futures = submit(scheduler, 3) + submit(scheduler, 1, "module.refused")
    scheduler.close()
    workers.finish_first(0, staying=[0])
    workers.running.pop(next(iter(workers.running)))(Outcome(finished={0: discard}, count=1))
    drain(own, workers)
    assert list_results(futures) == ["own", "own", "workers", "own"]


def test_groups_grow_and_a_suspect_runs_alone():
    lane = FakeLane("workers")
    futures = submit(Scheduler(FakeLane("own"), lane), 1000)
    while len(next(iter(lane.running)).calls) < 3:
        lane.finish_first()
    suspect = next(iter(lane.running)).calls[1]
    lane.finish_first(1, suspects=[1])
    assert [suspect] in [group.calls for group in lane.running]
    drain(lane)
    assert list_results(futures) == ["workers"] * 1000


def test_the_lanes_close_after_the_last_call():
    lanes = FakeLane("own"), FakeLane("workers", refused={"module.function"})
    scheduler = Scheduler(*lanes)
    submit(scheduler, 2)
    scheduler.close()
    assert not any(lane.is_closed for lane in lanes)
    drain(*lanes)
    assert all(lane.is_closed for lane in lanes)


def test_terminating_ends_the_running_and_the_waiting_calls():
    own, workers, scheduler, futures = share(20, call_s=1.0)
    scheduler.terminate()
    assert all(future.done() for future in futures)
    assert [future.cancelled() for future in futures[5:]] == [True] * 15
    assert (own.is_closed, workers.is_closed) == (True, True)


def test_short_calls_that_share_an_object_are_not_checked_one_by_one():
    own, workers, scheduler, _ = share(3, call_s=0.1)
    drain(own, workers)
    workers.size = 0
    submit_shared(scheduler, 40, is_divisible=True)
    assert [len(group.calls) for group in own.running] == [5]
