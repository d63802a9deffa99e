"""What needs attention, the urgent first, each with the button or the command that mends it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

import attrs

from rendezvous.alerts import watch
from rendezvous.alerts.fields import DROPPED
from rendezvous.dashboard.page import address
from rendezvous.dashboard.rendering import counted, number, sentence
from rendezvous.policy.pauses import Scope

if TYPE_CHECKING:
    from rendezvous.alerts import Alert
    from rendezvous.ledger.readers.hosts import DeadLetters
    from rendezvous.policy.pauses import Pause


@attrs.frozen
class Button:
    """A link that looks like a button."""

    text: str
    to: str


@attrs.frozen(kw_only=True)
class Problem:
    """Something that needs attention.

    Args:
        says: what is wrong.
        since: Unix seconds.
        hint: what it means, or what to do.
        buttons: what mends it, or shows more.
        command: what mends it where no button does.
        is_urgent: False where it was ordered, or can wait.
    """

    says: str
    since: float | None = None
    hint: str = ""
    buttons: tuple[Button, ...] = ()
    command: str | None = None
    is_urgent: bool = True


def without_workers(unfinished: int, live: int) -> Iterator[Problem]:
    """Tasks that nobody is there for."""
    if unfinished and not live:
        yield Problem(
            says=f"{number(unfinished)} tasks wait, and no worker is online",
            hint="Start one on any machine with the link that this command prints.",
            command="swarm-root invite",
        )


_SITES: Final = Button("Sites", address("sites"))
_WORKERS: Final = Button("Workers", address("workers"))


def of_alerts(alerts: Sequence[Alert], *, runs: Callable[[str], bool]) -> Iterator[Problem]:
    """The alerts that last; ``runs`` tells of a job whether there is anything left to pause."""
    for alert in alerts:
        yield Problem(
            says=sentence(alert.message),
            since=alert.since,
            hint=sentence(alert.hint),
            buttons=tuple(_mends(alert, runs)),
            command="swarm-root gc" if alert.code == watch.STORE_FULL else None,
        )


def _mends(alert: Alert, runs: Callable[[str], bool]) -> Iterator[Button]:
    if alert.code == watch.BLOCKED:
        yield Button(f"Pause {alert.subject}", address("do", "pause-site", host=alert.subject))
        yield Button("The site", address("sites", alert.subject))
    elif alert.code == watch.SUCCESS_LOW:
        yield Button("Revoke", address("do", "revoke", owner=alert.subject))
        yield Button("The worker", address("workers", alert.subject))
    elif alert.code == watch.LEASES_EXPIRED:
        yield _WORKERS
    elif alert.code == watch.SCHEDULE_FAILED:
        for text, do in (("Run now", "run-schedule"), ("Pause", "pause-schedule")):
            yield Button(text, address("do", do, schedule=alert.subject, name=alert.subject))
        yield Button("The schedule", address("schedules", alert.subject))
    elif alert.code in {watch.QUEUE_OLD, watch.EXPIRED}:
        yield _SITES
        yield _WORKERS
    elif alert.code == DROPPED:
        job = alert.subject.rpartition(" of ")[2]
        if runs(job):
            yield Button("Pause the job", address("do", "pause-job", job=job))
        yield Button("The job", address("jobs", job))


def of_pauses(pauses: Sequence[Pause]) -> Iterator[Problem]:
    """What is paused: a person did it, and a person ends it."""
    for pause in pauses:
        if pause.scope is Scope.SWARM:
            what, to = "The whole swarm", address("do", "resume-swarm")
        elif pause.scope is Scope.HOST:
            what, to = pause.name, address("do", "resume-site", host=pause.name)
        else:
            what, to = f"The job {pause.name}", address("do", "resume-job", job=pause.name)
        yield Problem(
            says=f"{what} is paused",
            since=pause.since,
            hint=f"{pause.who}: {pause.why}",
            buttons=(Button("Resume", to),),
            is_urgent=pause.scope is Scope.SWARM,
        )


def of_dead_letters(found: Sequence[DeadLetters], tasks: int) -> Iterator[Problem]:
    """Tasks that failed for good, so many in all."""
    if found:
        yield Problem(
            says=f"{number(tasks)} {'task' if tasks == 1 else 'tasks'} failed",
            hint="Review them by reason, and retry where that can help:",
            buttons=tuple(Button(f"{one.reason} {counted(one.tasks)}", address("failed", one.reason)) for one in found),
            is_urgent=False,
        )
