"""The rate limit on the requests of a login."""

import attrs
import pytest

from harness.ledger import ALICE, FAST, World, new_task
from rendezvous.apps.crawler.ledger.logins import PaceLogin


def test_login_shares_the_rate_limit_with_tasks(tmp_path):
    world = World(tmp_path / "ledger.db", attrs.evolve(FAST, host_rate_per_s=0.5, host_burst=1.0))
    world.submit(new_task(host="shop.example"))
    pace = PaceLogin(job=1, digest="digest", host="shop.example", delay_s=0.0)

    assert [world.apply(pace) for _ in range(3)] == pytest.approx([0, 2, 4], abs=0.01)
    world.now += 5
    assert not world.claim(ALICE)
    world.now += 1.1
    assert world.claim(ALICE)
    world.close()
