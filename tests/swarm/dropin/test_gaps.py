"""The confirmation of workers' exceptions, and the warnings that depend on where calls run."""

import os
from types import SimpleNamespace

import pytest

from swarm.api.results import Result
from swarm.content.call_reports import encode_report
from swarm.content.environment import EnvironmentReport, Kind, Supervision
from swarm.dropin.notices import NOTICES
from swarm.dropin.placement import Placement
from swarm.dropin.receiving.gaps import Gaps
from swarm.dropin.routing import Router
from swarm.model import Reason, Status

FAILURE = Result(task="task", urls=(), status=Status.FAILED, reason=Reason.EXECUTOR_ERROR)


def create_gaps(*, is_isolated=True, is_sharing=False):
    return Gaps(Router(Placement.BOTH if is_sharing else Placement.WORKERS), lambda _: is_isolated)


@pytest.mark.parametrize("is_sharing", [False, True])
def test_an_exception_is_repeated_here_until_its_function_and_type_are_confirmed(is_sharing):
    gaps = create_gaps(is_sharing=is_sharing)
    assert gaps.judge_error("f", 1, FAILURE, ValueError())
    assert gaps.judge_error("f", 2, FAILURE, ValueError())
    gaps.note_own_error("f", [1], ValueError())
    assert bool(gaps.judge_error("f", 3, FAILURE, ValueError())) == is_sharing
    assert gaps.judge_error("f", 4, FAILURE, KeyError())
    assert gaps.judge_error("g", 5, FAILURE, ValueError())
    assert not gaps.router.stopped


def test_a_function_stays_here_once_a_call_has_failed_only_on_a_worker():
    gaps = create_gaps()
    gaps.judge_error("f", 1, FAILURE, ValueError())
    gaps.note_own_success("f", [2])
    assert not gaps.router.stopped
    gaps.note_own_success("f", [1])
    assert gaps.router.stopped == {"f"}


@pytest.mark.parametrize("is_sharing", [False, True])
def test_a_supervised_call_is_repeated_unless_it_has_had_an_effect_or_needs_its_host(is_sharing):
    def can_repeat(index, *observations):
        report = EnvironmentReport("3.11", observations, supervision=Supervision(repeatable_from=1))
        result = Result(task="task", urls=(), status=Status.FAILED, report=encode_report(None, "", environment=report))
        return create_gaps(is_isolated=False, is_sharing=is_sharing).can_repeat(result, index)

    assert (can_repeat(0), can_repeat(1)) == (False, True)
    assert can_repeat(1, (Kind.HOST_PATH, "1/ /only/on/the/host")) == is_sharing


def test_a_call_is_not_repeated_if_that_could_repeat_effects():
    assert create_gaps(is_isolated=False).judge_error("f", 1, FAILURE, ValueError()) is None


def test_a_worker_that_stops_every_call_does_not_keep_its_function_for_ever():
    gaps = create_gaps(is_isolated=False)
    bundle = SimpleNamespace(get_project=lambda _: None, select_lacking=lambda *_: [])
    report = encode_report(None, "", environment=EnvironmentReport("3.11", supervision=Supervision(is_stopped=True)))
    for number in range(1001):
        assert gaps.router.admits_function("stop")
        gaps.judge_task("stop", Result(task=str(number), urls=(), status=Status.FAILED, report=report), bundle, None)
    assert not gaps.router.admits_function("stop")


def test_a_caveat_waits_until_it_is_released(monkeypatch):
    logged = []
    monkeypatch.setattr("swarm.pool.notices.POOL_LOG.warning", lambda _, message: logged.append(message))
    caveat, other = os.urandom(8).hex(), os.urandom(8).hex()
    router = Router(Placement.BOTH)
    router.add_caveat(caveat)
    NOTICES.add(other)
    assert logged == [other]
    router.release_caveats()
    assert logged == [other, f"Results may differ: {caveat}"]
