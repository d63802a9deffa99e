"""The families of the applications, for tests and simulations that have no running root."""

from __future__ import annotations

import time
from typing import Any

from rendezvous.api.families.base import Family
from rendezvous.api.families.steps import Families
from rendezvous.api.metrics import Metrics
from rendezvous.api.services import ApplicationServices
from rendezvous.apps.crawler.family import PageFamily
from rendezvous.apps.crawler.spot_checks import SpotChecks
from rendezvous.apps.functions.family import CallFamily, CallSampler
from rendezvous.fleet.registry import Fleet
from rendezvous.ledger.policy.families import CALL, PAGE, FamilyRules


class _Services(ApplicationServices):
    def __init__(self, families: dict[FamilyRules, Family]) -> None:
        self._families = families

    def find_family(self, rules: FamilyRules, /) -> Family | None:
        return self._families.get(rules)


def build_families(ledger: Any = None, store: Any = None, fleet: Fleet | None = None) -> Families:
    """Return the steps for pages and calls, without robots.txt, the field guard or uploaded inputs."""
    if fleet is None:
        fleet = Fleet(clock=time.monotonic)
    pages = PageFamily(ledger, store, SpotChecks(ledger, store, Metrics(), fleet))
    calls = CallFamily(ledger, None, CallSampler(ledger, store, fleet))
    return Families(ledger, [_Services({PAGE: pages, CALL: calls})])
