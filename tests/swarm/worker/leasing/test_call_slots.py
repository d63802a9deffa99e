"""The number of function calls that a worker holds."""

from msgspec.structs import replace

from swarm.wire import MAX_SLOTS, Hello
from swarm.worker.leasing.concurrency import Concurrency
from swarm.worker.leasing.demand import LOOKAHEAD_S
from swarm.worker.leasing.state_machine import StateMachine
from tests.swarm.worker.leasing.test_leasing import Harness, accepted, done, grant

ROOT = {"live_workers": 2}


def start_worker(processes):
    alice = Harness()
    hello = Hello(version="0.1.0", kinds={"fn.one": "1"}, slots=MAX_SLOTS)
    concurrency = Concurrency(requests=MAX_SLOTS, processes=processes)
    alice.machine = StateMachine(boot="boot-one", hello=hello, instance="alice", now=alice.now, concurrency=concurrency)
    return alice


def run_calls(alice, *, call_s, rounds):
    """Act as a root with a backlog, and return the limit in each poll. All calls of a round finish together."""
    limits, numbers = [], range(1, 1)
    for _ in range(rounds):
        request = alice.next_poll()
        limits.append(request.limits.call_slots)
        outcomes = tuple(map(accepted, numbers))
        numbers = range(numbers.stop, numbers.stop + min(limits[-1], request.free))
        grants = tuple(replace(grant(n), task=replace(grant(n).task, kind="fn.one", urls=())) for n in numbers)
        alice.respond(request, grants=grants, outcomes=outcomes, **ROOT)
        alice.advance(call_s)
        for number in numbers:
            assert alice.machine.report(done(number), alice.now)
    return limits, numbers


def test_worker_holds_one_slow_call_per_process_and_still_crawls():
    alice = start_worker(2)
    assert run_calls(alice, call_s=10.0, rounds=4)[0] == [2, 2, 2, 2]
    assert alice.next_poll().free == MAX_SLOTS


def test_limit_grows_with_quick_calls_and_shrinks_when_they_stop():
    alice = start_worker(2)
    limits, last = run_calls(alice, call_s=0.001, rounds=10)
    assert limits == [2, 2, 4, 8, 16, 32, 64, 128, 256, 256]

    alice.exchange(outcomes=tuple(map(accepted, last)), **ROOT)
    alice.advance(LOOKAHEAD_S)
    request, _ = alice.exchange(**ROOT)
    assert request.limits.call_slots == 2
    assert alice.is_idle()
