"""The limits on how long a paid function's calls wait for its first one."""

import pytest

from swarm.apps.functions.pool.calls import PendingCall
from swarm.apps.functions.pool.sent_code import SentRoute
from swarm.apps.functions.pool.trials import MAX_CALLS, MAX_CHECKS, MAX_RUNNING_CHECKS, Trials


def submit(trials, *functions, bundle="code"):
    """Offer a call of each function, and return those that may be sent."""
    routes = [SentRoute(name=name, is_task=False, is_paid=True, bundle=bundle) for name in functions]
    calls = [PendingCall(number, None, route, None, None, f"t{number}") for number, route in enumerate(routes)]
    return [call for call in calls if trials.admit(call)]


def release(trials):
    return [call for call in trials.take_held() if trials.admit(call)]


@pytest.mark.parametrize(("running", "checks"), [({"t0"}, MAX_RUNNING_CHECKS), (set(), MAX_CHECKS)])
def test_calls_wait_only_so_long_for_one_that_runs_or_does_not_start(running, checks):
    trials = Trials(is_ordered=False)
    submit(trials, "f", "f", "f")
    released = []
    for _ in range(checks):
        trials.check(running)
        released.append(len(release(trials)))
    assert released == [0] * (checks - 1) + [2]


def test_calls_that_fail_end_the_trial():
    trials = Trials(is_ordered=False)
    sent = submit(trials, *"f" * 10)
    for _ in range(MAX_CALLS):
        (call,) = sent
        trials.finish(call, None)
        sent = release(trials)
    assert [call.number for call in sent] == list(range(MAX_CALLS, 10))


@pytest.mark.parametrize(("is_ordered", "sent"), [(False, [0, 2]), (True, [0])])
def test_another_function_waits_only_in_a_pool_with_one_process(is_ordered, sent):
    assert [call.number for call in submit(Trials(is_ordered=is_ordered), "f", "f", "g")] == sent


def test_calls_that_cannot_gain_packages_do_not_wait():
    assert len(submit(Trials(is_ordered=False), "f", "f", bundle=None)) == 2
