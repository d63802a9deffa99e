"""Tests of the overview's "Needs attention" section."""

from __future__ import annotations

import pytest

from rendezvous.alerts.board import Alert
from rendezvous.dashboard import problems
from rendezvous.ledger.policy.pauses import Pause, Scope


@pytest.mark.parametrize(
    ("code", "subject", "to"),
    [
        ("worker_success_low", "0xabc", "do/revoke?owner=0xabc"),
        ("host_blocks", "tea.example:8080", "do/pause-site?host=tea.example%3A8080"),
        ("field_dropped", "price of 0190-7", "do/pause-job?job=0190-7"),
        ("schedule_failed", "daily", "schedules/daily"),
        ("duplicate_identity", "0xabc", "workers/0xabc"),
        ("queue_old", "", "workers"),
    ],
)
def test_alert_links_to_its_fix(code: str, subject: str, to: str) -> None:
    alert = Alert(code=code, subject=subject, message="it is bad", hint="look", since=5.0)
    (problem,) = problems.from_alerts([alert], is_running=lambda job: True)

    assert to in [button.to for button in problem.buttons]
    assert (problem.message, problem.since, problem.is_urgent) == ("It is bad", 5.0, True)


def test_finished_job_has_no_pause_button() -> None:
    alert = Alert(code="field_dropped", subject="price of 0190-7", message="it is bad", hint="look", since=5.0)
    (problem,) = problems.from_alerts([alert], is_running=lambda job: False)

    assert [button.to for button in problem.buttons] == ["jobs/0190-7"]


def test_missing_workers_are_a_problem_only_with_queued_tasks() -> None:
    (problem,) = problems.without_workers(unfinished=3, live=0)
    assert problem.command == "swarm-root invite"
    assert not list(problems.without_workers(unfinished=0, live=0))
    assert not list(problems.without_workers(unfinished=3, live=1))


def test_each_pause_has_a_resume_button() -> None:
    pauses = [Pause(scope=scope, name=name, who="bob", why="x", since=1.0) for scope, name in
              ((Scope.SWARM, ""), (Scope.HOST, "tea.example"), (Scope.JOB, "0190"))]  # fmt: skip
    listed = list(problems.from_pauses(pauses))

    assert [button.to for problem in listed for button in problem.buttons] == [
        "do/resume-swarm",
        "do/resume-site?host=tea.example",
        "do/resume-job?job=0190",
    ]
    assert [problem.is_urgent for problem in listed] == [True, False, False]
