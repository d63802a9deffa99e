"""The "Needs attention" section of the overview: problems, and the buttons or commands that fix them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

import attrs

from rendezvous.alerts import watch
from rendezvous.alerts.board import Alert
from rendezvous.api.stalls import WORKER_STALLED
from rendezvous.api.versions import WORKERS_REFUSED
from rendezvous.dashboard.page import page_url
from rendezvous.dashboard.rendering import counted, number, sentence
from rendezvous.ledger.policy.pauses import Pause, Scope
from rendezvous.ledger.readers.hosts import DeadLetters
from swarm.stored_text import read_alert_job
from swarm.wire.workers import DUPLICATE_IDENTITY, FUNCTION_FAILS


@attrs.frozen
class Button:
    """A link that looks like a button."""

    text: str
    to: str


@attrs.frozen(kw_only=True)
class Problem:
    """A condition that needs the operator's attention.

    Args:
        message: A description of the problem.
        since: The Unix time at which it started.
        hint: An explanation or suggested fix.
        buttons: Links to actions or details.
        command: A command that fixes the problem, if no button does.
        is_urgent: False if the condition is deliberate or can wait.
    """

    message: str
    since: float | None = None
    hint: str = ""
    buttons: tuple[Button, ...] = ()
    command: str | None = None
    is_urgent: bool = True


def without_workers(unfinished: int, live: int) -> Iterator[Problem]:
    """Yield a problem if there are unfinished tasks but no workers."""
    if unfinished and not live:
        yield Problem(
            message=f"{number(unfinished)} tasks are waiting, but no workers are online",
            buttons=(Button("Add a worker", page_url("workers", "add")),),
            command="swarm-root invite",
        )


_SITES: Final = Button("Sites", page_url("sites"))
_WORKERS: Final = Button("Workers", page_url("workers"))


def from_alerts(alerts: Sequence[Alert], *, is_running: Callable[[str], bool]) -> Iterator[Problem]:
    """Yield a problem for each active alert. Only running jobs get a pause button."""
    for alert in alerts:
        yield Problem(
            message=sentence(alert.message),
            since=alert.since,
            hint=sentence(alert.hint),
            buttons=tuple(_alert_buttons(alert, is_running)),
            command="swarm-root gc" if alert.code == watch.STORE_FULL else None,
        )


def _alert_buttons(alert: Alert, is_running: Callable[[str], bool]) -> Iterator[Button]:
    if alert.code == watch.BLOCKED:
        yield Button(f"Pause {alert.subject}", page_url("do", "pause-site", host=alert.subject))
        yield Button("View site", page_url("sites", alert.subject))
    elif alert.code == watch.SUCCESS_LOW:
        yield Button("Revoke", page_url("do", "revoke", owner=alert.subject))
        yield Button("View worker", page_url("workers", alert.subject))
    elif alert.code in {WORKER_STALLED, FUNCTION_FAILS, DUPLICATE_IDENTITY.code}:
        yield Button("View worker", page_url("workers", alert.subject))
    elif alert.code in {watch.LEASES_EXPIRED, WORKERS_REFUSED}:
        yield _WORKERS
    elif alert.code == watch.SCHEDULE_FAILED:
        for text, action in (("Run now", "run-schedule"), ("Pause", "pause-schedule")):
            yield Button(text, page_url("do", action, schedule=alert.subject, name=alert.subject))
        yield Button("View schedule", page_url("schedules", alert.subject))
    elif alert.code in {watch.DELIVERY_FAILED, watch.DELIVERY_INCOMPLETE}:
        yield Button("View schedule", page_url("schedules", alert.subject))
    elif alert.code in {watch.QUEUE_OLD, watch.EXPIRED}:
        yield _SITES
        yield _WORKERS
    elif alert.code == watch.DROPPED:
        job = read_alert_job(alert.subject)
        if is_running(job):
            yield Button("Pause job", page_url("do", "pause-job", job=job))
        yield Button("View job", page_url("jobs", job))


def from_pauses(pauses: Sequence[Pause]) -> Iterator[Problem]:
    """Yield a problem for each pause, because pauses last until an operator lifts them."""
    for pause in pauses:
        if pause.scope is Scope.SWARM:
            target, resume_url = "The whole swarm", page_url("do", "resume-swarm")
        elif pause.scope is Scope.HOST:
            target, resume_url = pause.name, page_url("do", "resume-site", host=pause.name)
        else:
            target, resume_url = f"Job {pause.name}", page_url("do", "resume-job", job=pause.name)
        yield Problem(
            message=f"{target} is paused",
            since=pause.since,
            hint=f"{pause.who}: {pause.why}",
            buttons=(Button("Resume", resume_url),),
            is_urgent=pause.scope is Scope.SWARM,
        )


def from_dead_letters(groups: Sequence[DeadLetters], tasks: int) -> Iterator[Problem]:
    """Yield one problem that summarises all failed tasks, if there are any."""
    if groups:
        yield Problem(
            message=f"{number(tasks)} {'task' if tasks == 1 else 'tasks'} failed",
            hint="Review and retry them by reason:",
            buttons=tuple(
                Button(f"{group.reason} ({counted(group.tasks)})", page_url("failed", group.reason)) for group in groups
            ),
            is_urgent=False,
        )
