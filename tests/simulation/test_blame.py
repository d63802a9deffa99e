"""Workers that spoil a site's pages, and sites and pages that fail for every worker."""

import json
import random
from collections import Counter
from contextlib import contextmanager

import pytest

from harness.simulation.fleet import open_fleet
from harness.simulation.invariants import check_ledger
from harness.simulation.scenarios import new_database
from harness.simulation.sites import BANNED, Response, SimulatedSite
from rendezvous.ledger.policy.blame import FIRST_QUARANTINE_S
from rendezvous.ledger.policy.retry import COOL_OFF_S
from rendezvous.ledger.settings import LedgerSettings
from swarm.content.manifest import Look
from swarm.stored_text import read_unverified_pages
from tests.seeds import list_combinations, list_seeds

pytestmark = pytest.mark.slow

HOST = "shop.test"
OTHER = "other.test"


@contextmanager
def open_swarm(tmp_path, *, workers=3, rate_per_s=1.0, seed=0):
    sites = [SimulatedSite(name=host, latency_s=0.1) for host in (HOST, OTHER)]
    database = new_database(tmp_path / f"ledger-{workers}-{seed}.sqlite")
    with open_fleet(
        database, sites, LedgerSettings(host_rate_per_s=rate_per_s), workers=workers, slots=8, seed=seed
    ) as fleet:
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
        assert count_grants(fleet, tasks, alice) <= 9
        why = f"{alice.ref.address} got the error {reason} for URLs that other workers could fetch"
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


PORTAL = Look("portal", "sign in")
FAULTS = {
    "redirect": Look("elsewhere", "sign in", is_redirect=True),
    "portal": PORTAL,
    "notice with a counter": lambda url: Look("notice", url[-12:], lacks_fields=True),
    "redirect with a token": lambda url: Look("elsewhere", url[-12:], is_redirect=True),
    "404 or 451": "http_4xx",
    "403": "forbidden",
    "502": "http_5xx",
    "small limit or killed parser": "too_large",
    "no parser": "parser_unavailable",
    "firewall": "connect",
}


def serve_product(url, layout="shop"):
    return Look(layout, url[-12:])


def serve_with_fault(fleet, faulty, fault):
    names = {worker.name for worker in faulty}

    def serve(worker, url):
        if worker not in names:
            return serve_product(url)
        return fault(url) if callable(fault) else fault

    fleet.sites.all[HOST].serve = serve


def run_job(fleet, pages):
    """Run a job, and return its duration."""
    started_at = fleet.now
    fleet.submit([HOST] * pages)
    while not fleet.recorder.is_done:
        assert fleet.now < started_at + 600
        fleet.run(0.25)
    return fleet.now - started_at


def count_layouts(fleet):
    rows = fleet.world.rows("SELECT body FROM tasks JOIN manifests ON cid = result")
    return Counter(json.loads(body)["outcomes"][0]["look"]["layout"] for (body,) in rows)


def list_blamed(fleet):
    return {subject.partition(":")[0] for subject, _ in list_quarantines(fleet)}


def count_requests(fleet):
    return len(fleet.sites.all[HOST].request_times)


@pytest.mark.parametrize(
    "fault",
    [pytest.param(name, marks=() if name == "portal" else pytest.mark.exhaustive) for name in FAULTS],
)
def test_a_tenth_of_fifty_workers_cannot_spoil_a_job(tmp_path, fault):
    pages, rate_per_s = 300, 8.0
    with open_swarm(tmp_path, workers=50, rate_per_s=rate_per_s) as fleet:
        faulty = [*fleet.workers.values()][::10]
        serve_with_fault(fleet, faulty, FAULTS[fault])

        took_s = run_job(fleet, pages)

        assert count_layouts(fleet) == {"shop": pages}
        assert list_blamed(fleet) == {worker.ref.address for worker in faulty}
        assert took_s <= 1.5 * pages / rate_per_s


@pytest.mark.parametrize(("workers", "fault"), list_combinations([2, 3], list(FAULTS)))
def test_faulty_worker_that_fetches_the_first_page_gets_no_result_accepted(tmp_path, workers, fault):
    with open_swarm(tmp_path, workers=workers, rate_per_s=8.0) as fleet:
        alice, *others = fleet.workers.values()
        serve_with_fault(fleet, [alice], FAULTS[fault])
        for worker in others:
            worker.hold(0.5)

        run_job(fleet, 45)

        assert count_layouts(fleet) == {"shop": 45}
        assert list_blamed(fleet) == {alice.ref.address}
        assert [*fleet.world.rows("SELECT sum(tasks), count(*) FROM credits")[0]] == [45, len(others)]


@pytest.mark.parametrize("fault", ["portal", "notice with a counter", "404 or 451"])
def test_fault_that_begins_during_a_job_spoils_no_page(tmp_path, fault):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        alice, *_ = fleet.workers.values()
        serve_with_fault(fleet, [], None)
        fleet.timeline.after(2.0, lambda: serve_with_fault(fleet, [alice], FAULTS[fault]))

        run_job(fleet, 60)

        assert count_layouts(fleet) == {"shop": 60}
        assert list_blamed(fleet) == {alice.ref.address}


@pytest.mark.parametrize("workers", [3, pytest.param(50, marks=pytest.mark.exhaustive)])
def test_dead_links_cost_few_repeats(tmp_path, workers):
    with open_swarm(tmp_path, workers=workers, rate_per_s=8.0) as fleet:
        dead = {}
        rng = random.Random(workers)

        def serve(_, url):
            return "http_4xx" if dead.setdefault(url, rng.random() < 0.3) else serve_product(url)

        fleet.sites.all[HOST].serve = serve

        run_job(fleet, 300)

        assert count_layouts(fleet) == {"shop": 300 - sum(dead.values())}
        assert count_requests(fleet) <= 315
        assert not list_blamed(fleet)


@pytest.mark.parametrize("seed", list_seeds(3))
def test_dead_links_do_not_excuse_a_worker_that_gets_404_for_every_page(tmp_path, seed):
    with open_swarm(tmp_path, rate_per_s=8.0, seed=seed) as fleet:
        alice, *_ = fleet.workers.values()
        dead = {}

        def serve(worker, url):
            is_dead = dead.setdefault(url, fleet.rng.random() < 0.3)
            return "http_4xx" if is_dead or worker == alice.name else serve_product(url)

        fleet.sites.all[HOST].serve = serve

        run_job(fleet, 60)

        assert count_layouts(fleet) == {"shop": 60 - sum(dead.values())}
        assert list_blamed(fleet) == {alice.ref.address}


def test_site_that_forbids_everyone_gets_each_request_once(tmp_path):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        fleet.sites.all[HOST].serve = lambda *_: "forbidden"

        run_job(fleet, 30)

        assert count_requests(fleet) == 30


@pytest.mark.parametrize("varies_by", ["nothing", "region", "visit"])
def test_site_that_varies_gets_nobody_blamed(tmp_path, varies_by):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        alice, *_ = fleet.workers.values()
        fleet.sites.all[HOST].serve = {
            "nothing": lambda *_: PORTAL,
            "region": lambda worker, url: serve_product(url, "abroad" if worker == alice.name else "shop"),
            "visit": lambda *_: Look(fleet.rng.choice("abcd"), str(fleet.rng.random())[:12]),
        }[varies_by]

        run_job(fleet, 100)

        assert fleet.completed == 100
        assert count_requests(fleet) <= (160 if varies_by == "region" else 102)
        assert not list_blamed(fleet)
        assert not fleet.world.rows("SELECT detail FROM tasks WHERE detail IS NOT NULL")


def test_two_workers_that_disagree_about_a_page_leave_a_gap(tmp_path):
    with open_swarm(tmp_path, workers=2) as fleet:
        fleet.sites.all[HOST].serve = lambda worker, _: Look(worker, "same", lacks_fields=True)

        run_job(fleet, 1)

        ((detail,),) = fleet.world.rows("SELECT detail FROM tasks")
        assert [count for _, count in read_unverified_pages(detail)] == [1]


@pytest.mark.parametrize("fault", ["portal", "redirect with a token"])
def test_two_filtered_workers_do_not_outvote_a_healthy_one(tmp_path, fault):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        serve_with_fault(fleet, [*fleet.workers.values()][:2], FAULTS[fault])

        run_job(fleet, 45)

        assert count_layouts(fleet) == {"shop": 45}


@pytest.mark.parametrize("workers", [2, 3])
def test_varied_notice_that_has_every_field_is_not_accepted_silently(tmp_path, workers):
    with open_swarm(tmp_path, workers=workers, rate_per_s=8.0) as fleet:
        serve_with_fault(fleet, [*fleet.workers.values()][:1], lambda url: serve_product(url, "notice"))

        run_job(fleet, 45)

        details = fleet.world.rows("SELECT detail FROM tasks WHERE detail IS NOT NULL")
        gaps = sum(count for (detail,) in details for _, count in read_unverified_pages(detail))
        assert count_layouts(fleet)["notice"] <= (gaps if workers == 2 else 0)


@pytest.mark.parametrize(("reason", "after_s"), list_combinations(["forbidden", BANNED], [0.0, 0.25, 0.8]))
def test_403_that_begins_during_a_short_job_neither_fails_nor_delays_a_page(tmp_path, reason, after_s):
    with open_swarm(tmp_path, rate_per_s=40.0) as fleet:
        serve_with_fault(fleet, [], None)
        fleet.timeline.after(after_s, lambda: serve_with_fault(fleet, [*fleet.workers.values()][:1], reason))

        took_s = run_job(fleet, 45)

        assert count_layouts(fleet) == {"shop": 45}
        assert took_s < COOL_OFF_S / 4


def test_challenge_does_not_go_round_the_workers(tmp_path):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        serve_with_fault(fleet, [*fleet.workers.values()][:1], "blocked")

        fleet.submit([HOST] * 20)
        fleet.run(COOL_OFF_S / 2)

        assert count_requests(fleet) == 20


@pytest.mark.parametrize("workers", [1, 3])
def test_layout_needs_no_confirmation_if_the_other_workers_take_no_page(tmp_path, workers):
    with open_swarm(tmp_path, workers=workers, rate_per_s=8.0) as fleet:
        serve_with_fault(fleet, [], None)
        for worker in [*fleet.workers.values()][1:]:
            worker.hold(60.0)

        took_s = run_job(fleet, 30)

        assert count_requests(fleet) == 30
        assert took_s < 15


def test_restart_of_the_root_lets_no_wrong_page_through(tmp_path):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        serve_with_fault(fleet, [*fleet.workers.values()][:1], PORTAL)
        for after_s in (0.2, 1.5, 3.0):
            fleet.timeline.after(after_s, fleet.root.kill)
            fleet.timeline.after(after_s + 0.1, fleet.root.start)

        run_job(fleet, 45)

        assert count_layouts(fleet) == {"shop": 45}
