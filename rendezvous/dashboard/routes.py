"""The dashboard's route table."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from rendezvous.dashboard import (
    schedules,
)
from rendezvous.dashboard.job_routes import JOB_ACTIONS
from rendezvous.dashboard.operator_actions import OPERATOR_ACTIONS
from rendezvous.dashboard.page import PageRoute
from swarm.system.process.lazy import lazy_function


def _load(handler: str) -> Callable[..., Any]:
    return lazy_function(f"rendezvous.dashboard.{handler}")


#: In navigation order.
PAGES: Final[tuple[PageRoute, ...]] = (
    PageRoute(path="/", handler=_load("overview:overview"), live=True, tab="Overview"),
    PageRoute(path="/jobs", handler=_load("jobs:jobs"), live=True, tab="Jobs"),
    PageRoute(path="/jobs/{id}", handler=_load("jobs:job"), live=True),
    PageRoute(path="/jobs/{id}/rows", handler=_load("rows:rows")),
    PageRoute(path="/jobs/{id}/rows/{shape}", handler=_load("rows:download")),
    PageRoute(path="/jobs/{id}/rules", handler=_load("start:rules_form")),
    PageRoute(path="/jobs/{id}/rules", handler=_load("start:change_rules"), method="POST"),
    PageRoute(path="/tasks", handler=_load("tasks:tasks")),
    PageRoute(path="/tasks/{id}", handler=_load("tasks:task"), live=True),
    PageRoute(path="/start", handler=_load("start:form")),
    PageRoute(path="/start", handler=_load("start:start"), method="POST"),
    *JOB_ACTIONS,
    PageRoute(path="/schedules", handler=schedules.schedules, live=True, tab="Schedules"),
    PageRoute(path="/schedules/{id}", handler=schedules.schedule, live=True),
    *schedules.SCHEDULE_ACTIONS,
    PageRoute(path="/failed", handler=_load("failures:failed"), live=True, tab="Failed"),
    PageRoute(path="/failed/{reason}", handler=_load("failures:failed_for")),
    PageRoute(path="/failed/{reason}", handler=_load("failures:retry"), method="POST"),
    PageRoute(path="/sites", handler=_load("sites:sites"), live=True, tab="Sites"),
    PageRoute(path="/sites/{host}", handler=_load("sites:site"), live=True),
    PageRoute(path="/workers/add", handler=_load("invites:show_form")),
    PageRoute(path="/workers/add", handler=_load("invites:create_invite"), method="POST"),
    PageRoute(path="/workers", handler=_load("workers:workers"), live=True, tab="Workers"),
    PageRoute(path="/workers/{id}", handler=_load("workers:worker"), live=True),
    PageRoute(path="/network", handler=_load("network:network"), live=True, tab="Network"),
    PageRoute(path="/money", handler=_load("money:money"), live=True, tab="Money", is_paid=True),
    PageRoute(path="/history", handler=_load("history:history"), live=True, tab="Audit log"),
    PageRoute(path="/search", handler=_load("search:search")),
    *OPERATOR_ACTIONS,
)
