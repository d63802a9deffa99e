"""The handlers of the dashboard's pages. The first request imports them, so that a root starts sooner."""

from __future__ import annotations

from typing import Final

from rendezvous.dashboard import (
    failures,
    history,
    invites,
    jobs,
    network,
    overview,
    rows,
    search,
    sites,
    tasks,
    workers,
)
from rendezvous.dashboard.page import Handler, PageRoute

_HANDLERS: Final[dict[tuple[str, str], Handler]] = {
    ("GET", "/"): overview.overview,
    ("GET", "/jobs"): jobs.jobs,
    ("GET", "/jobs/{id}"): jobs.job,
    ("GET", "/jobs/{id}/rows"): rows.rows,
    ("GET", "/jobs/{id}/rows/{shape}"): rows.download,
    ("GET", "/tasks"): tasks.tasks,
    ("GET", "/tasks/{id}"): tasks.task,
    ("GET", "/failed"): failures.failed,
    ("GET", "/failed/{reason}"): failures.failed_for,
    ("POST", "/failed/{reason}"): failures.retry,
    ("GET", "/sites"): sites.sites,
    ("GET", "/sites/{host}"): sites.site,
    ("GET", "/workers/add"): invites.show_form,
    ("POST", "/workers/add"): invites.create_invite,
    ("GET", "/workers"): workers.workers,
    ("GET", "/workers/{id}"): workers.worker,
    ("GET", "/network"): network.network,
    ("GET", "/history"): history.history,
    ("GET", "/search"): search.search,
}


def find_handler(route: PageRoute) -> Handler:
    """Return the handler of an entry in the route table."""
    if route.handler is not None:
        return route.handler
    if route.path == "/money":
        from rendezvous.dashboard import money  # an unpaid root loads no payment code

        return money.money
    if route.path in ("/start", "/jobs/{id}/rules"):
        from rendezvous.dashboard import start  # it loads the crawler

        if route.path == "/start":
            return start.start if route.method == "POST" else start.form
        return start.change_rules if route.method == "POST" else start.rules_form
    return _HANDLERS[route.method, route.path]
