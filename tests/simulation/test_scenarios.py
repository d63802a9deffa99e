"""Small versions of the fairness and isolation scenarios in ``scripts/bench``."""

from __future__ import annotations

from pathlib import Path

import pytest

from harness.simulation.fleet import open_fleet
from harness.simulation.scenarios import (
    NO_RATE_LIMIT,
    count_honest_completions,
    measure_contention,
    measure_tier_waits,
    new_database,
    run_storm,
)
from harness.simulation.sites import SimulatedSite
from rendezvous.ledger.policy.eligibility import Requirements
from rendezvous.ledger.policy.order import AGEING_S
from rendezvous.ledger.settings import LedgerSettings
from swarm.wire import Requires

SITE = SimulatedSite(name="site.test", latency_s=0.2)


@pytest.mark.exhaustive
def test_bulk_backlog_does_not_delay_interactive_tier(tmp_path: Path) -> None:
    options = {"interactive": 60, "workers": 4}
    empty = measure_tier_waits(new_database(tmp_path / "empty.sqlite"), bulk=0, **options)
    full = measure_tier_waits(new_database(tmp_path / "full.sqlite"), bulk=2_000, **options)
    assert (empty.granted, full.granted) == (60, 60)
    assert full.bulk > 300
    assert full.p95_s <= 2 * empty.p95_s


@pytest.mark.exhaustive
def test_lowest_priority_task_does_not_starve(tmp_path: Path) -> None:
    site = SimulatedSite(name="site.test", latency_s=20.0)
    settings = LedgerSettings(host_rate_per_s=0.0)
    with open_fleet(new_database(tmp_path / "ledger.sqlite"), [site], settings, workers=1, slots=1) as fleet:
        fleet.submit([site.name] * 5, priority=9)
        (lowest,) = fleet.submit([site.name], priority=0)
        ages_s = 9 * AGEING_S
        while lowest not in fleet.recorder.granted_at and fleet.now < 2 * ages_s:
            fleet.submit([site.name] * 4, priority=9)  # capacity is three per minute
            fleet.run(60.0)
        (wait_s,) = fleet.waits_s([lowest])
    assert ages_s < wait_s < 1.1 * ages_s * 4 / 3  # the backlog that built up while it aged runs first


@pytest.mark.exhaustive
def test_false_block_reports_do_not_slow_honest_workers(tmp_path: Path) -> None:
    options = {"seconds": 400.0, "hosts": 2, "workers": 4}
    alone = count_honest_completions(new_database(tmp_path / "alone.sqlite"), liars=0, **options)
    with_liar = count_honest_completions(new_database(tmp_path / "liar.sqlite"), liars=1, eternal=False, **options)
    assert with_liar >= 0.95 * alone


@pytest.mark.exhaustive
def test_false_retry_after_costs_honest_workers_five_minutes(tmp_path: Path) -> None:
    options = {"seconds": 4_500.0, "rate_per_s": 0.1, "hosts": 1, "workers": 2}
    alone = count_honest_completions(new_database(tmp_path / "alone.sqlite"), liars=0, **options)
    with_liar = count_honest_completions(new_database(tmp_path / "liar.sqlite"), liars=1, **options)
    assert with_liar >= 0.9 * alone, "the liar reports again after an hour, which must cost nothing"


@pytest.mark.exhaustive
def test_failing_host_stays_rate_limited_and_does_not_slow_others(tmp_path: Path) -> None:
    control = run_storm(new_database(tmp_path / "calm.sqlite"), broken=False, seconds=60.0)
    storm = run_storm(new_database(tmp_path / "storm.sqlite"), broken=True, seconds=60.0)
    hanging = run_storm(new_database(tmp_path / "hanging.sqlite"), broken=True, hangs_s=30.0, seconds=60.0)
    assert storm.retries > 60
    assert hanging.retries > 6
    for result in (storm, hanging):
        assert result.peak <= result.allowed
        assert result.others >= 0.9 * control.others


@pytest.mark.slow
def test_few_idle_workers_claim_each_task(tmp_path: Path) -> None:
    contention = measure_contention(new_database(tmp_path / "ledger.sqlite"), tasks=10)
    assert 0.0 < contention.claims <= 2.5


def test_batch_is_spread_across_idle_workers(tmp_path: Path) -> None:
    with open_fleet(new_database(tmp_path / "ledger.sqlite"), [SITE], NO_RATE_LIMIT, workers=12, slots=8) as fleet:
        fleet.run(20.0)
        tasks = fleet.submit([SITE.name] * 6)
        fleet.run(5.0)
        views = [fleet.world.reader.task(task) for task in tasks]

    assert {view.via for view in views} == {"offer"}
    assert len({view.instance for view in views}) == 6


@pytest.mark.slow
def test_idle_workers_stay_live_with_few_commits(tmp_path: Path) -> None:
    with open_fleet(new_database(tmp_path / "ledger.sqlite"), [SITE], NO_RATE_LIMIT, workers=60, slots=8) as fleet:
        fleet.run(30.0)
        polls_before, commits_before = fleet.root.counts["polls"], fleet.root.counts["commits"]
        fleet.run(60.0)
        polls, commits = fleet.root.counts["polls"] - polls_before, fleet.root.counts["commits"] - commits_before
        live = fleet.world.core._fleet.eligible(
            Requirements(tier="", kind="scrape", requires=Requires()), now=fleet.root.now
        )

    assert polls >= 300
    assert commits < polls * 0.6
    assert len(live) == 60
