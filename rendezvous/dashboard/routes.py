"""The dashboard's route table."""

from __future__ import annotations

from typing import Final

from rendezvous.api.resources import ApiServer
from rendezvous.dashboard import (
    failures,
    history,
    invites,
    jobs,
    network,
    overview,
    rows,
    schedules,
    search,
    sites,
    tasks,
    workers,
)
from rendezvous.dashboard.job_routes import JOB_ACTIONS
from rendezvous.dashboard.operator_actions import OPERATOR_ACTIONS
from rendezvous.dashboard.page import PageRequest, PageRoute, Reply


async def _money(server: ApiServer, request: PageRequest) -> Reply:
    from rendezvous.dashboard import money  # an unpaid root loads no payment code

    return await money.money(server, request)


async def _start(server: ApiServer, request: PageRequest) -> Reply:
    from rendezvous.dashboard import start  # it loads the crawler

    return await (start.start if request.http.method == "POST" else start.form)(server, request)


async def _rules(server: ApiServer, request: PageRequest) -> Reply:
    from rendezvous.dashboard import start

    return await (start.change_rules if request.http.method == "POST" else start.rules_form)(server, request)


#: In navigation order.
PAGES: Final[tuple[PageRoute, ...]] = (
    PageRoute(path="/", handler=overview.overview, live=True, tab="Overview"),
    PageRoute(path="/jobs", handler=jobs.jobs, live=True, tab="Jobs"),
    PageRoute(path="/jobs/{id}", handler=jobs.job, live=True),
    PageRoute(path="/jobs/{id}/rows", handler=rows.rows, application="crawler"),
    PageRoute(path="/jobs/{id}/rows/{shape}", handler=rows.download, application="crawler"),
    PageRoute(path="/jobs/{id}/rules", handler=_rules, application="crawler"),
    PageRoute(path="/jobs/{id}/rules", handler=_rules, application="crawler", method="POST"),
    PageRoute(path="/tasks", handler=tasks.tasks),
    PageRoute(path="/tasks/{id}", handler=tasks.task, live=True),
    PageRoute(path="/start", handler=_start, application="crawler"),
    PageRoute(path="/start", handler=_start, application="crawler", method="POST"),
    *JOB_ACTIONS,
    PageRoute(path="/schedules", handler=schedules.schedules, live=True, tab="Schedules"),
    PageRoute(path="/schedules/{id}", handler=schedules.schedule, live=True),
    *schedules.SCHEDULE_ACTIONS,
    PageRoute(path="/failed", handler=failures.failed, live=True, tab="Failed"),
    PageRoute(path="/failed/{reason}", handler=failures.failed_for),
    PageRoute(path="/failed/{reason}", handler=failures.retry, method="POST"),
    PageRoute(path="/sites", handler=sites.sites, live=True, tab="Sites"),
    PageRoute(path="/sites/{host}", handler=sites.site, live=True),
    PageRoute(path="/workers/add", handler=invites.show_form),
    PageRoute(path="/workers/add", handler=invites.create_invite, method="POST"),
    PageRoute(path="/workers", handler=workers.workers, live=True, tab="Workers"),
    PageRoute(path="/workers/{id}", handler=workers.worker, live=True),
    PageRoute(path="/network", handler=network.network, live=True, tab="Network"),
    PageRoute(path="/money", handler=_money, live=True, tab="Money", is_paid=True),
    PageRoute(path="/history", handler=history.history, live=True, tab="Audit log"),
    PageRoute(path="/search", handler=search.search),
    *OPERATOR_ACTIONS,
)
