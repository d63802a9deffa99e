"""The dashboard's route table. The handlers that it does not name are in ``handlers``."""

from __future__ import annotations

from typing import Final

from rendezvous.dashboard import schedules
from rendezvous.dashboard.job_routes import JOB_ACTIONS
from rendezvous.dashboard.operator_actions import OPERATOR_ACTIONS
from rendezvous.dashboard.page import PageRoute

#: In navigation order.
PAGES: Final[tuple[PageRoute, ...]] = (
    PageRoute(path="/", live=True, tab="Overview"),
    PageRoute(path="/jobs", live=True, tab="Jobs"),
    PageRoute(path="/jobs/{id}", live=True),
    PageRoute(path="/jobs/{id}/rows", application="crawler"),
    PageRoute(path="/jobs/{id}/rows/{shape}", application="crawler"),
    PageRoute(path="/jobs/{id}/rules", application="crawler"),
    PageRoute(path="/jobs/{id}/rules", application="crawler", method="POST"),
    PageRoute(path="/tasks"),
    PageRoute(path="/tasks/{id}", live=True),
    PageRoute(path="/start", application="crawler"),
    PageRoute(path="/start", application="crawler", method="POST"),
    *JOB_ACTIONS,
    PageRoute(path="/schedules", handler=schedules.schedules, live=True, tab="Schedules"),
    PageRoute(path="/schedules/{id}", handler=schedules.schedule, live=True),
    *schedules.SCHEDULE_ACTIONS,
    PageRoute(path="/failed", live=True, tab="Failed"),
    PageRoute(path="/failed/{reason}"),
    PageRoute(path="/failed/{reason}", method="POST"),
    PageRoute(path="/sites", live=True, tab="Sites"),
    PageRoute(path="/sites/{host}", live=True),
    PageRoute(path="/workers/add"),
    PageRoute(path="/workers/add", method="POST"),
    PageRoute(path="/workers", live=True, tab="Workers"),
    PageRoute(path="/workers/{id}", live=True),
    PageRoute(path="/network", live=True, tab="Network"),
    PageRoute(path="/money", live=True, tab="Money", is_paid=True),
    PageRoute(path="/history", live=True, tab="Audit log"),
    PageRoute(path="/search"),
    *OPERATOR_ACTIONS,
)
