"""The dashboard's route table."""

from __future__ import annotations

from typing import Final

from rendezvous.dashboard import overview
from rendezvous.dashboard.failures import FAILURES
from rendezvous.dashboard.history import HISTORY
from rendezvous.dashboard.invites import INVITES
from rendezvous.dashboard.job_routes import JOBS
from rendezvous.dashboard.money import MONEY
from rendezvous.dashboard.network import NETWORK
from rendezvous.dashboard.operator_actions import OPERATOR_ACTIONS
from rendezvous.dashboard.page import PageRoute
from rendezvous.dashboard.schedules import SCHEDULES
from rendezvous.dashboard.sites import SITES
from rendezvous.dashboard.workers import WORKERS

#: In navigation order.
PAGES: Final[tuple[PageRoute, ...]] = (
    PageRoute(path="/", handler=overview.overview, live=True, tab="Overview"),
    *JOBS,
    *SCHEDULES,
    *FAILURES,
    *SITES,
    *INVITES,
    *WORKERS,
    *NETWORK,
    *MONEY,
    *HISTORY,
    *OPERATOR_ACTIONS,
)
