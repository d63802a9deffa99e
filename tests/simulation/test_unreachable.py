"""Workers that cannot reach a site, and sites and pages that fail for every worker."""

from collections import Counter
from contextlib import contextmanager

import pytest

from harness.simulation.fleet import open_fleet
from harness.simulation.invariants import check_ledger
from harness.simulation.scenarios import new_database
from harness.simulation.sites import Response, SimulatedSite
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.policy.reachability import FIRST_QUARANTINE_S
from rendezvous.policy.retry import COOL_OFF_S

pytestmark = pytest.mark.slow

HOST = "shop.test"
OTHER = "other.test"


@contextmanager
def open_swarm(tmp_path, *, workers=3):
    sites = [SimulatedSite(name=host, latency_s=0.1) for host in (HOST, OTHER)]
    database = new_database(tmp_path / "ledger.sqlite")
    with open_fleet(database, sites, LedgerSettings(), workers=workers, slots=8) as fleet:
        fleet.run(20.0)
        yield fleet
        check_ledger(fleet.world, fleet.recorder)


def count_outcomes(fleet):
    return Counter(map(tuple, fleet.world.rows("SELECT status, attempts FROM tasks")))


def count_grants(fleet, tasks, worker):
    return sum(fleet.recorder.tasks[task].assignees.count(worker.ref) for task in tasks)


def list_quarantines(fleet):
    return [tuple(row) for row in fleet.world.rows("SELECT subject, why FROM acts WHERE act = 'quarantined'")]


@pytest.mark.parametrize(("workers", "reason"), [(3, "connect"), (2, "dns")])
def test_worker_behind_a_firewall_fails_no_page_and_loses_its_turns_on_that_site(tmp_path, workers, reason):
    with open_swarm(tmp_path, workers=workers) as fleet:
        alice, *_ = fleet.workers.values()
        fleet.sites.all[HOST].unreachable_from[alice.name] = reason

        tasks = fleet.submit([HOST] * 60)
        fleet.run(66.0)

        assert fleet.completed == 60
        assert count_outcomes(fleet)["completed", 1] >= 57  # at first, nobody is known to reach the site
        assert count_grants(fleet, tasks, alice) <= 8
        why = f"{alice.ref.address} cannot reach the site, although others can ({reason})"
        assert list_quarantines(fleet) == [(f"{alice.ref.address}:{alice.ref.instance} on {HOST}", why)]

        elsewhere = fleet.submit([OTHER] * 12)
        fleet.run(15.0)
        assert count_grants(fleet, elsewhere, alice) >= 3

        fleet.sites.all[HOST].unreachable_from.clear()
        fleet.run(FIRST_QUARANTINE_S)
        later = fleet.submit([HOST] * 12)
        fleet.run(15.0)
        assert count_grants(fleet, later, alice) >= 3
        assert fleet.completed == 84


@pytest.mark.parametrize("reason", ["timeout", "tls"])
def test_trouble_that_begins_during_a_job_fails_no_page(tmp_path, reason):
    with open_swarm(tmp_path) as fleet:
        alice, *_ = fleet.workers.values()
        fleet.submit([HOST] * 90)
        fleet.run(10.0)

        fleet.sites.all[HOST].unreachable_from[alice.name] = reason
        fleet.run(130.0)

        assert fleet.completed == 90
        assert [subject.partition(":")[0] for subject, _ in list_quarantines(fleet)] == [alice.ref.address]


def test_retry_of_a_sites_only_page_goes_to_another_worker(tmp_path):
    with open_swarm(tmp_path) as fleet:
        alice, *others = fleet.workers.values()
        fleet.sites.all[HOST].unreachable_from[alice.name] = "connect"
        for worker in others:
            worker.hold(40.0)

        (task,) = fleet.submit([HOST], max_attempts=2)
        fleet.run(60.0)

        assert count_outcomes(fleet) == {("completed", 2): 1}
        assert count_grants(fleet, [task], alice) == 1


def test_retry_does_not_wait_for_a_worker_that_is_cooling_off(tmp_path):
    with open_swarm(tmp_path, workers=2) as fleet:
        alice, bob = fleet.workers.values()
        unreachable = fleet.sites.all[HOST].unreachable_from = {alice.name: "connect", bob.name: "blocked"}
        alice.hold(15.0)
        fleet.submit([HOST])
        fleet.run(16.0)
        (task,) = fleet.submit([HOST])
        while not count_grants(fleet, [task], alice):
            fleet.run(1.0)
        fleet.run(1.0)
        del unreachable[alice.name]

        fleet.run(COOL_OFF_S / 3)

        assert fleet.completed == 1


@pytest.mark.parametrize("workers", [1, 3])
def test_dead_site_blames_nobody_and_gets_only_the_usual_attempts(tmp_path, workers):
    with open_swarm(tmp_path, workers=workers) as fleet:
        fleet.sites.all[HOST].unreachable_from = {worker.name: "connect" for worker in fleet.workers.values()}

        fleet.submit([HOST] * 20)
        fleet.run(90.0)

        assert count_outcomes(fleet) == {("failed", 3): 20}
        assert fleet.recorder.transitions["granted"] == 60
        assert not list_quarantines(fleet)


@pytest.mark.parametrize(("workers", "reason", "pages"), [(5, "timeout", 20), (4, "connect", 1)])
def test_last_attempt_is_kept_for_the_only_healthy_worker(tmp_path, workers, reason, pages):
    with open_swarm(tmp_path, workers=workers) as fleet:
        *firewalled, healthy = fleet.workers.values()
        fleet.sites.all[HOST].unreachable_from = {worker.name: reason for worker in firewalled}
        healthy.hold(70.0 if pages == 1 else 0.0)

        fleet.submit([HOST] * pages)
        fleet.run(200.0)

        assert fleet.completed == pages


def test_worker_that_refuses_the_address_returns_the_retry(tmp_path):
    with open_swarm(tmp_path, workers=2) as fleet:
        alice, bob = fleet.workers.values()
        unreachable = fleet.sites.all[HOST].unreachable_from = {alice.name: "connect", bob.name: "address_refused"}
        fleet.submit([HOST] * 4)
        fleet.run(6.0)
        del unreachable[alice.name]
        fleet.run(60.0)

        assert fleet.completed == 4


def test_outage_of_a_site_blames_nobody(tmp_path):
    with open_swarm(tmp_path) as fleet:
        fleet.submit([HOST] * 60)
        fleet.run(10.0)
        fleet.sites.all[HOST].unreachable_from = {worker.name: "connect" for worker in fleet.workers.values()}
        fleet.run(25.0)
        fleet.sites.all[HOST].unreachable_from.clear()
        fleet.run(70.0)

        assert fleet.completed == 60
        assert not list_quarantines(fleet)


def test_flaky_site_blames_nobody(tmp_path):
    with open_swarm(tmp_path) as fleet:
        fleet.sites.request = lambda *_: Response(after_s=0.1, reason="connect" if fleet.rng.random() < 0.4 else None)

        fleet.submit([HOST] * 120)
        fleet.run(300.0)

        assert fleet.recorder.is_done
        assert not list_quarantines(fleet)


def test_task_with_one_attempt_is_not_repeated(tmp_path):
    with open_swarm(tmp_path) as fleet:
        alice, *_ = fleet.workers.values()
        fleet.sites.all[HOST].unreachable_from[alice.name] = "connect"

        fleet.submit([HOST] * 9, max_attempts=1)
        fleet.run(15.0)

        assert count_outcomes(fleet) == {("completed", 1): 6, ("failed", 1): 3}
        assert fleet.recorder.transitions["granted"] == 9
