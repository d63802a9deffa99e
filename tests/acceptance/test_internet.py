"""The scenarios of ``scripts/checks/internet`` that CI runs."""

from __future__ import annotations

import pytest

from harness.internet_check.deployment import Deployment
from harness.internet_check.scenarios import SCENARIOS
from harness.network.internet import new_internet


@pytest.mark.netns
@pytest.mark.parametrize("name", ["homes", "forwarded-port"])
def test_swarm_works_across_the_internet(scene, name):
    with new_internet() as internet:
        SCENARIOS[name](Deployment(scene, internet))
