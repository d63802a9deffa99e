"""Idle workers hear of pages by gossip, and take turns."""

from __future__ import annotations

from collections import Counter

import msgspec
import pytest

from harness.simulation.fleet import open_fleet
from harness.simulation.scenarios import new_database
from harness.simulation.sites import SimulatedSite
from rendezvous.ledger.models.admin_ops import Pause, Resume
from rendezvous.ledger.models.ops import SetHostPace
from rendezvous.ledger.policy.pauses import Scope
from rendezvous.ledger.settings import LedgerSettings
from swarm.wire import Requires

HOSTS = [f"site-{number}.test" for number in range(20)]
HOST = HOSTS[0]


@pytest.fixture
def fleet(tmp_path):
    """Three idle workers in the mesh, at the default rate limit."""
    sites = [SimulatedSite(name=host, latency_s=0.1) for host in HOSTS]
    with open_fleet(new_database(tmp_path / "ledger.sqlite"), sites, LedgerSettings(), workers=3, slots=8) as fleet:
        fleet.run(20.0)
        yield fleet


def restart(fleet, workers, **changes):
    for worker in workers:
        worker.kill()
        for name, value in changes.items():
            setattr(worker, name, value)
        worker.start()
    fleet.run(21.0)  # for an announcement, and a poll that reports it


def count_shares(fleet, tasks):
    assert fleet.recorder.completed_at.keys() >= set(tasks)
    counts = Counter(fleet.recorder.tasks[task].worker for task in tasks)
    return [counts[ref] for ref in fleet.workers]


def count_gossiped(fleet):
    return sum(worker.state.network.arrivals.by_gossip for worker in fleet.workers.values())


@pytest.mark.slow
@pytest.mark.parametrize("outside_mesh", [0, 1, 3])
def test_idle_workers_share_a_site_equally_without_refused_claims(fleet, outside_mesh):
    restart(fleet, list(fleet.workers.values())[:outside_mesh], receives_gossip=False)

    tasks = fleet.submit([HOST] * 30)
    fleet.run(27.0)

    assert count_shares(fleet, tasks) == [10, 10, 10]
    assert count_gossiped(fleet) == pytest.approx(10 * (3 - outside_mesh), abs=1)
    assert fleet.root.counts["claims"] <= 30


@pytest.mark.slow
def test_workers_do_not_pair_up_with_sites(fleet):
    jobs = []
    for host in HOSTS[:3]:
        jobs.append(fleet.submit([host] * 40))
        fleet.run(1 / 3)
    fleet.run(40.0)

    assert all(min(count_shares(fleet, tasks)) >= 6 for tasks in jobs)


@pytest.mark.slow
def test_worker_that_cannot_run_the_pages_does_not_hold_them_up(fleet):
    alice, *_ = fleet.workers.values()
    restart(fleet, [alice], hello=msgspec.structs.replace(alice.hello, kinds={"noop": "1"}))

    tasks = fleet.submit([HOST] * 20)
    fleet.run(17.0)

    assert count_shares(fleet, tasks) == [0, 10, 10]


def test_offer_to_a_vanished_worker_goes_to_the_others(fleet):
    next(iter(fleet.workers.values())).stall(100.0)

    tasks = fleet.submit([HOST] * 3)
    fleet.run(2.0)

    assert count_shares(fleet, tasks)[0] == 0


@pytest.mark.slow
def test_distant_worker_gets_its_share_by_gossip_without_refused_claims(fleet):
    alice, *_ = fleet.workers.values()
    alice.network.round_trips_s[alice.name] = 1.2
    restart(fleet, [alice])

    tasks = fleet.submit([HOST] * 30)
    fleet.run(30.0)

    assert count_shares(fleet, tasks)[0] >= 8
    assert alice.state.network.arrivals.by_gossip >= 8
    assert fleet.root.counts["claims"] == fleet.root.counts["claims granted"]
    assert set(fleet.announced.values()) == {1}


def test_direct_notices_replace_lost_gossip(fleet):
    for worker in fleet.workers.values():
        worker.receives_gossip = False  # the root learns of this only after 30 s

    tasks = fleet.submit([HOST] * 15)
    fleet.run(14.0)

    assert min(count_shares(fleet, tasks)) > 0
    assert count_gossiped(fleet) == 0


def test_offers_follow_the_order_of_grants(fleet):
    fleet.submit([HOST] * 30)
    fleet.run(3.5)

    urgent = fleet.submit([HOST], priority=9) + fleet.submit([HOST], tier="interactive", priority=0)
    fleet.run(2.0)

    assert len(fleet.waits_s(urgent)) == 2


@pytest.mark.slow
def test_gossip_alone_finishes_paused_delayed_and_waiting_tasks(fleet):
    alice, *_ = fleet.workers.values()
    restart(fleet, fleet.workers.values(), want_limit=0)
    paused = fleet.submit([HOST] * 10)
    fleet.root.apply(Pause(scope=Scope.JOB, name="job-1", who="operator", why="test"))
    fleet.submit([HOST] * 10)
    fleet.submit([HOST], not_before_s=12.0)
    needs_gpu = fleet.submit([HOST] * 10, requires=Requires(labels=("gpu",)))
    fleet.submit([""] * 20, kind="noop", urls=())
    fleet.run(15.0)
    assert fleet.completed == count_gossiped(fleet) == 31

    fleet.root.apply(Resume(scope=Scope.JOB, name="job-1", who="operator"))
    fleet.run(10.0)
    assert sum(count_shares(fleet, paused)) == count_gossiped(fleet) - 31

    restart(fleet, [alice], hello=msgspec.structs.replace(alice.hello, labels=("gpu",)))
    assert count_shares(fleet, needs_gpu) == [10, 0, 0]


@pytest.mark.slow
def test_busy_swarm_collects_offers_without_slowing_any_site(fleet):
    fleet.root.apply(SetHostPace(host=HOST, rate_per_s=1.0, burst=1.0))
    tasks = fleet.submit([HOST] * 12 + HOSTS[1:] * 17)
    fleet.run(3.0)
    before = fleet.root.counts["announcements"]
    fleet.run(11.5)

    assert min(count_shares(fleet, tasks)) > len(tasks) / 4
    assert 5 <= fleet.root.counts["announcements"] - before <= 15
