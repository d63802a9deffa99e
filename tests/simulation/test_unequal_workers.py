"""Fifty workers with round trips from 1 ms to 2 s, of which some cannot reach a site, freeze or leave."""

import pytest

from harness.simulation.unequal import PAGES_PER_SITE, SITES, run_unequal_swarm

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in range(1, 10))])
def test_unequal_swarm_finishes_a_paced_job_by_gossip(tmp_path, seed):
    outcome = run_unequal_swarm(tmp_path / "ledger.sqlite", seed=seed)

    assert outcome.statuses == {"completed": len(SITES) * PAGES_PER_SITE}
    assert outcome.quarantined <= outcome.firewalled
    assert outcome.by_gossip >= 0.8 * outcome.arrivals
    assert outcome.by_gossip <= outcome.announced_grants
    assert outcome.refused_claims < 0.1 * outcome.claims
    assert outcome.duration_s < 1.5 * PAGES_PER_SITE
