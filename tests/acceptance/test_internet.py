"""The scenarios of ``scripts/checks/internet`` that CI runs."""

from __future__ import annotations

import pytest

from tests.acceptance.internet import new_internet
from tests.acceptance.internet_check.deployment import Deployment
from tests.acceptance.internet_check.scenarios import SCENARIOS


@pytest.mark.parametrize("name", ["homes", "forwarded-port"])
def test_swarm_works_across_the_internet(scene, name):
    with new_internet() as internet:
        SCENARIOS[name](Deployment(scene, internet))
