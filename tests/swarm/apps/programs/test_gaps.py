"""The confirmation of workers' exceptions, and the fate of a call with a gap."""

from types import SimpleNamespace

import pytest

from swarm.apps.programs import reasons
from swarm.apps.programs.placement import Placement
from swarm.apps.programs.receiving.findings import TaskFindings
from swarm.apps.programs.receiving.gaps import Gaps
from swarm.apps.programs.routing import MAX_STRIKES, Router
from swarm.client.results import Result
from swarm.content.call_reports import encode_report
from swarm.content.environment import EARLIER_CALL, EnvironmentReport, Kind, Supervision
from swarm.model import Reason, Status

FAILURE = Result(task="task", urls=(), status=Status.FAILED, reason=Reason.EXECUTOR_ERROR)


@pytest.fixture(autouse=True)
def _no_report_at_exit(monkeypatch):
    monkeypatch.setattr("atexit.register", lambda function, *_: function)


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


@pytest.mark.parametrize(
    ("gap", "start"),
    [
        (reasons.describe_difference(Kind.PATH, "rates.json"), "f() needs --read rates.json, because"),
        (reasons.describe_difference(Kind.WRITTEN, "out/1.txt"), "f() needs --files out, because"),
        (reasons.describe_difference(Kind.VARIABLE, "TAXRATE"), "f() needs --env TAXRATE, because"),
        (reasons.NETWORK.about(""), "f() cannot use workers, because it needs the network"),
    ],
)
def test_the_error_for_a_gap_names_its_option_first_and_can_be_accepted(gap, start):
    error = Router(Placement.WORKERS_ONLY).reject("f()", gap)
    assert str(error).startswith(start)
    assert error.hint.partition("--grant")[0].count("--accept-gaps") == 1
    assert Router(Placement.WORKERS_ONLY, accepts_gaps=True).reject("f()", gap) is None


def test_a_function_that_keeps_having_a_gap_is_no_longer_paid_for():
    router = Router(Placement.WORKERS_ONLY)
    for _ in range(MAX_STRIKES):
        assert not router.errors
        router.reject("f()", reasons.NETWORK.about(""))
    assert list(router.errors) == ["f()"]


def test_a_doubt_fails_no_call_and_hides_no_gap():
    assert Router(Placement.WORKERS_ONLY).reject("f()", reasons.PARTIAL_REPORT) is None
    for first in (EARLIER_CALL, 0):
        assert (
            TaskFindings({first: reasons.NETWORK, 1: reasons.TEMPORARY_LEFTOVER}, set()).find_gap(1) is reasons.NETWORK
        )
