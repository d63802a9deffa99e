"""Workers that spoil a site's pages, and sites and pages that fail for every worker."""

import json
import random
from collections import Counter, defaultdict
from contextlib import contextmanager

import pytest

from harness.simulation import filters
from harness.simulation.fleet import open_fleet
from harness.simulation.invariants import check_ledger
from harness.simulation.scenarios import new_database
from harness.simulation.sites import BANNED, Response, SimulatedSite
from rendezvous.apps.crawler.ledger.second_fetches import FIRST_QUARANTINE_S
from rendezvous.ledger.policy.retry import COOL_OFF_S
from rendezvous.ledger.settings import LedgerSettings
from swarm.stored_text import read_unverified_pages
from swarm.worker.settings import DEFAULT_GRACE_S
from tests.seeds import list_combinations, list_seeds

pytestmark = pytest.mark.slow

HOST = "shop.test"
OTHER = "other.test"


@contextmanager
def open_swarm(tmp_path, *, workers=3, rate_per_s=1.0, seed=0, trusted=0):
    sites = [SimulatedSite(name=host, latency_s=0.1) for host in (HOST, OTHER)]
    database = new_database(tmp_path / f"ledger-{workers}-{seed}.sqlite")
    addresses = frozenset(f"0x{number:040x}" for number in range(trusted))
    settings = LedgerSettings(host_rate_per_s=rate_per_s, trusted_workers=addresses)
    with open_fleet(database, sites, settings, workers=workers, slots=8, seed=seed) as fleet:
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

        fleet.submit([HOST], max_attempts=2)
        fleet.run(60.0)

        assert fleet.completed == 1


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
def test_dead_site_blames_nobody_and_gets_hardly_more_than_the_usual_attempts(tmp_path, workers):
    with open_swarm(tmp_path, workers=workers) as fleet:
        fleet.sites.all[HOST].unreachable_from = {worker.name: "connect" for worker in fleet.workers.values()}

        fleet.submit([HOST] * 20)
        fleet.run(90.0)

        assert count_outcomes(fleet) == {("failed", 3): 20}
        assert fleet.recorder.transitions["granted"] <= 60 + 2 * (workers - 1)
        assert not list_quarantines(fleet)


@pytest.mark.parametrize(("workers", "reason", "pages"), [(5, "timeout", 20), (4, "connect", 1)])
def test_last_attempt_is_kept_for_the_only_healthy_worker(tmp_path, workers, reason, pages):
    with open_swarm(tmp_path, workers=workers) as fleet:
        *firewalled, healthy = fleet.workers.values()
        fleet.sites.all[HOST].unreachable_from = {worker.name: reason for worker in firewalled}
        healthy.hold(35.0 if pages == 1 else 0.0)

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


def serve_notice(url, heading="Sign in", **options):
    return filters.look_at(url, heading, **options)


FAULTS = {
    "redirect": lambda url: serve_notice(url, final_url="https://portal.example/"),
    "portal": serve_notice,
    "notice with a counter": lambda url: serve_notice(url, f"Blocked (incident {url[-6:]}0)"),
    "404 or 451": "http_4xx",
    "403": "forbidden",
    "502": "http_5xx",
    "small limit or killed parser": "too_large",
    "no parser": "parser_unavailable",
    "firewall": "connect",
}


PORTAL = FAULTS["portal"]


def serve_product(url, banner=""):
    """Return a product that differs from the others only in its numbers."""
    number = int(url[-6:], 16)
    return filters.look_at(url, f"Jug {number}", banner, price=f"{number}.50")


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


def count_headings(fleet):
    rows = fleet.world.rows("SELECT body FROM tasks JOIN manifests ON cid = result")
    return Counter(json.loads(body)["outcomes"][0]["look"]["excerpt"].split()[0] for (body,) in rows)


def list_gaps(fleet):
    details = fleet.world.rows("SELECT detail FROM tasks WHERE status = 'completed' AND detail IS NOT NULL")
    return [gap for (detail,) in details for gap in read_unverified_pages(detail)]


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

        assert count_headings(fleet) == {"Jug": pages}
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

        assert count_headings(fleet) == {"Jug": 45}
        assert list_blamed(fleet) == {alice.ref.address}
        assert [*fleet.world.rows("SELECT sum(tasks), count(*) FROM credits")[0]] == [45, len(others)]


@pytest.mark.parametrize("fault", ["portal", "notice with a counter", "404 or 451"])
def test_fault_that_begins_during_a_job_spoils_no_page(tmp_path, fault):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        alice, *_ = fleet.workers.values()
        serve_with_fault(fleet, [], None)
        fleet.timeline.after(2.0, lambda: serve_with_fault(fleet, [alice], FAULTS[fault]))

        run_job(fleet, 60)

        assert count_headings(fleet) == {"Jug": 60}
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

        assert count_headings(fleet) == {"Jug": 300 - sum(dead.values())}
        assert count_requests(fleet) <= 300 * 1.025 + 20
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

        assert count_headings(fleet) == {"Jug": 60 - sum(dead.values())}
        assert list_blamed(fleet) <= {alice.ref.address}


def test_site_that_forbids_everyone_gets_at_most_one_check_by_each_worker(tmp_path):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        fleet.sites.all[HOST].serve = lambda *_: "forbidden"

        run_job(fleet, 30)

        assert count_requests(fleet) <= 33


@pytest.mark.parametrize("varies_by", ["nothing", "region", "visit"])
def test_site_that_varies_gets_nobody_blamed_and_everybody_an_equal_share(tmp_path, varies_by):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        banners = {worker.name: filters.draw_words(worker.name, 25) for worker in fleet.workers.values()}
        fleet.sites.all[HOST].serve = {
            "nothing": lambda _, url: PORTAL(url),
            "region": lambda worker, url: serve_product(url, banners[worker]),
            "visit": lambda _, url: serve_product(url, fleet.rng.choice([*banners.values()])),
        }[varies_by]

        run_job(fleet, 99)

        assert [tasks for (tasks,) in fleet.world.rows("SELECT tasks FROM credits")] == pytest.approx([33] * 3, abs=2)
        assert count_requests(fleet) <= 105
        assert not list_blamed(fleet)
        assert not list_gaps(fleet)


def test_majority_does_not_decide_and_the_gap_quotes_both_versions(tmp_path):
    with open_swarm(tmp_path) as fleet:
        alice, *_ = fleet.workers.values()
        fleet.sites.all[HOST].serve = lambda worker, url: serve_notice(url, "Tea" if worker == alice.name else "Milk")

        run_job(fleet, 1)

        ((count, example),) = list_gaps(fleet)
        assert (count, example.partition(": ")[2]) in [(1, '"Tea" and "Milk"'), (1, '"Milk" and "Tea"')]
        assert example.startswith(f"https://{HOST}/")
        assert not list_blamed(fleet)


def test_short_pages_agree_although_a_long_banner_enters_their_rows(tmp_path):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        alice, *_ = fleet.workers.values()
        banner = filters.draw_words("banner", 40)
        texts = defaultdict(lambda: filters.draw_words(f"page {len(texts)}", 10))
        fleet.sites.all[HOST].serve = lambda name, url: serve_notice(
            url, f"{banner * (name == alice.name)} {texts[url]}"
        )

        run_job(fleet, 30)

        assert (fleet.completed, list_gaps(fleet)) == (30, [])


@pytest.mark.parametrize("seed", list_seeds(4))
def test_long_notice_for_a_few_of_a_small_sites_articles_costs_no_row(tmp_path, seed):
    job = filters.Job(urls=30, workers=2, bad=1, fault="long portal", corpus="articles", share=0.25, seed=seed)

    score = filters.run_job(job, new_database(tmp_path / "ledger.sqlite"))

    assert score.verdict == ("incomplete" if score.hits == 1 else "all rows")


def test_notice_that_a_check_gets_for_a_dead_link_is_a_gap(tmp_path):
    with open_swarm(tmp_path, workers=2, rate_per_s=8.0) as fleet:
        (*_, dead) = fleet.submit([HOST] * 12)
        outcomes = iter(["http_4xx", PORTAL(f"https://{HOST}/")])
        fleet.sites.all[HOST].serve = lambda _, url: (
            next(outcomes) if dead in url else filters.look_at(url, filters.draw_words(url, 90))
        )

        fleet.run(30.0)

        assert [example.partition(": ")[2] for _, example in list_gaps(fleet)] == ['"Sign in" and "http_4xx"']


@pytest.mark.parametrize(
    ("fault", "options"),
    [
        ("three words", {"workers": 3, "bad": 1, "share": 0.25, "rate_per_s": 100, "seed": 5}),
        ("fixed notice", {"workers": 10, "bad": 1, "has_many_sites": True, "start": 0.5, "seed": 94}),
        ("redirect", {"workers": 3, "bad": 2, "start": 0.5, "rate_per_s": 100, "seed": 117}),
        ("404", {"workers": 2, "bad": 1, "share": 0.25, "seed": 143}),
        ("404", {"workers": 3, "bad": 1, "start": 0.5, "seed": 357}),
    ],
)
def test_dead_links_of_a_small_job_hide_no_fault(tmp_path, fault, options):
    job = filters.Job(urls=30, dead=0.3, fault=fault, **options)

    assert filters.run_job(job, new_database(tmp_path / "ledger.sqlite")).verdict != "silently wrong"


def serve_article(_, url):
    return filters.look_at(url, filters.draw_words(url, 90))


def test_every_failure_of_a_small_job_is_checked(tmp_path):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        dead = fleet.submit([HOST] * 50)[::2]
        fleet.sites.all[HOST].serve = lambda name, url: "http_4xx" if url[-36:] in dead else serve_article(name, url)

        fleet.run(60.0)

        assert all(len(set(fleet.recorder.tasks[task].assignees)) > 1 for task in dead)


@pytest.mark.parametrize("reason", ["timeout", "http_4xx"])
def test_worker_that_fails_after_two_pages_leaves_no_gap(tmp_path, reason):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        alice, *_ = fleet.workers.values()
        requests = Counter()
        numbers = defaultdict(lambda: len(numbers))

        def serve(name, url):
            requests[name] += 1
            if name == alice.name and requests[name] > 2:
                return reason
            return filters.look_at(url, f"Item {numbers[url]}", filters.draw_words(f"c{numbers[url] % 6}", 30))

        fleet.sites.all[HOST].serve = serve

        run_job(fleet, 24)

        assert (fleet.completed, list_gaps(fleet)) == (24, [])


@pytest.mark.parametrize("reason", ["too_large", "http_4xx"])
def test_worker_that_gets_only_the_start_page_leaves_no_gap_among_short_pages(tmp_path, reason):
    with open_swarm(tmp_path, workers=2, rate_per_s=8.0) as fleet:
        alice, _ = fleet.workers.values()
        outcomes = iter([serve_article(alice.name, f"https://{HOST}/")])
        fleet.sites.all[HOST].serve = lambda name, url: (
            next(outcomes, reason) if name == alice.name else serve_product(url)
        )

        run_job(fleet, 30)

        assert (fleet.completed, list_gaps(fleet)) == (30, [])


@pytest.mark.parametrize("stopped", [1, 3])
def test_stopping_workers_deliver_their_held_pages(tmp_path, stopped):
    with open_swarm(tmp_path) as fleet:
        fleet.sites.all[HOST].serve = serve_article
        fleet.submit([HOST] * 100)
        fleet.run(15.0)
        workers = list(fleet.workers.values())[:stopped]
        held = {task: worker.ref for worker in workers for task in worker.state.list_held_results(worker.now)}

        for worker in workers:
            worker.leave(returns=False)
        fleet.run(DEFAULT_GRACE_S)

        completed = {task for (task,) in fleet.world.rows("SELECT id FROM tasks WHERE status = 'completed'")}
        assert len(held) >= 4 * stopped
        assert {task: fleet.recorder.tasks[task].assignees[-1] for task in completed & held.keys()} == held


def test_others_keep_the_sites_pace_after_a_worker_has_delivered_and_left(tmp_path):
    with open_swarm(tmp_path) as fleet:
        fleet.sites.all[HOST].serve = serve_article
        fleet.submit([HOST] * 100)
        fleet.run(14.0)
        alice, *_ = fleet.workers.values()
        requests = count_requests(fleet)

        alice.leave(returns=False)
        fleet.run(6.0)

        assert count_requests(fleet) >= requests + 4


def test_stopping_worker_does_not_wait_for_pages_that_have_lost(tmp_path):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        alice, *_ = fleet.workers.values()
        serve_with_fault(fleet, [alice], PORTAL)
        run_job(fleet, 30)
        assert alice.state.list_held_results(alice.now)

        alice.leave(returns=False)
        fleet.run(1.0)

        assert not alice.state.list_held_results(alice.now)


def test_trusted_worker_decides(tmp_path):
    with open_swarm(tmp_path, trusted=1) as fleet:
        alice, *_ = fleet.workers.values()
        fleet.sites.all[HOST].serve = lambda worker, url: serve_notice(url, "Tea" if worker == alice.name else "Milk")
        alice.hold(0.5)

        run_job(fleet, 1)

        assert count_headings(fleet) == {"Tea": 1}
        assert not list_gaps(fleet)


def test_trusted_worker_behind_a_filter_does_not_replace_pages_silently(tmp_path):
    with open_swarm(tmp_path, rate_per_s=8.0, trusted=1) as fleet:
        serve_with_fault(fleet, [*fleet.workers.values()][:1], PORTAL)

        run_job(fleet, 45)

        assert count_headings(fleet) == {"Jug": 45} or list_gaps(fleet)


@pytest.mark.parametrize(("workers", "trusted"), [(1, 0), (3, 3)])
def test_one_worker_or_trusted_workers_that_agree_hardly_wait(tmp_path, workers, trusted):
    with open_swarm(tmp_path, workers=workers, rate_per_s=8.0, trusted=trusted) as fleet:
        serve_with_fault(fleet, [], None)

        took_s = run_job(fleet, 80)

        assert count_requests(fleet) == 80
        assert took_s < 11.5


def test_site_of_short_pages_delivers_as_it_goes(tmp_path):
    with open_swarm(tmp_path) as fleet:
        fleet.sites.all[HOST].serve = lambda _, url: serve_notice(url, filters.draw_words(url, 6))
        fleet.submit([HOST] * 300)

        for _ in range(10):
            fleet.run(20.0)
            assert count_requests(fleet) - fleet.completed < 20

        assert fleet.completed > 170


def test_held_pages_are_fetched_again_if_their_worker_leaves(tmp_path):
    with open_swarm(tmp_path) as fleet:
        serve_with_fault(fleet, [], None)
        (task, *_) = fleet.submit([HOST] * 6)
        while not fleet.recorder.transitions["released"]:
            fleet.run(0.05)

        fleet.workers[fleet.recorder.tasks[task].worker].kill()
        fleet.run(90.0)

        assert count_headings(fleet) == {"Jug": 6}
        assert not list_gaps(fleet)


@pytest.mark.parametrize("fault", ["portal", "redirect", "notice with a counter"])
def test_two_filtered_workers_do_not_outvote_a_healthy_one(tmp_path, fault):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        serve_with_fault(fleet, [*fleet.workers.values()][:2], FAULTS[fault])

        run_job(fleet, 45)

        assert count_headings(fleet) == {"Jug": 45}


@pytest.mark.parametrize(("reason", "after_s"), list_combinations(["forbidden", BANNED], [0.0, 0.25, 0.8]))
def test_403_that_begins_during_a_short_job_neither_fails_nor_delays_a_page(tmp_path, reason, after_s):
    with open_swarm(tmp_path, rate_per_s=40.0) as fleet:
        serve_with_fault(fleet, [], None)
        fleet.timeline.after(after_s, lambda: serve_with_fault(fleet, [*fleet.workers.values()][:1], reason))

        took_s = run_job(fleet, 45)

        assert count_headings(fleet) == {"Jug": 45}
        assert took_s < COOL_OFF_S / 4


def test_challenge_does_not_go_round_the_workers(tmp_path):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        serve_with_fault(fleet, [*fleet.workers.values()][:1], "blocked")

        fleet.submit([HOST] * 20)
        fleet.run(COOL_OFF_S / 2)

        assert count_requests(fleet) == 20


def test_pages_do_not_wait_for_workers_that_take_none(tmp_path):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        serve_with_fault(fleet, [], None)
        for worker in [*fleet.workers.values()][1:]:
            worker.hold(60.0)

        took_s = run_job(fleet, 30)

        assert count_requests(fleet) <= 32
        assert took_s < 45


def test_restart_of_the_root_lets_no_wrong_page_through(tmp_path):
    with open_swarm(tmp_path, rate_per_s=8.0) as fleet:
        serve_with_fault(fleet, [*fleet.workers.values()][:1], PORTAL)
        for after_s in (0.2, 1.5, 3.0):
            fleet.timeline.after(after_s, fleet.root.kill)
            fleet.timeline.after(after_s + 0.1, fleet.root.start)

        run_job(fleet, 45)

        assert count_headings(fleet) == {"Jug": 45}


@pytest.mark.parametrize(("fault", "fleet"), list_combinations(list(filters.FAULTS)[:8], filters.FLEETS))
def test_fault_of_workers_of_unequal_speed_costs_no_row(tmp_path, fault, fleet):
    job = filters.Job(
        urls=100, workers=fleet[0], bad=fleet[1], fault=fault, share=0.25 if fleet != (10, 1) else 1, start=0.2
    )

    score = filters.run_job(job, new_database(tmp_path / "ledger.sqlite"))

    assert score.hits
    assert (score.verdict, score.unpaid) == ("all rows", 0)


@pytest.mark.parametrize(("corpus", "workers"), list_combinations(["articles", "shop", "numbers"], [10, 3, 2]))
def test_healthy_site_with_every_trait_is_complete_and_paid(tmp_path, corpus, workers):
    job = filters.Job(urls=1000, workers=workers, corpus=corpus, traits=filters.TRAITS[:-1], dead=0.3, rate_per_s=100)

    score = filters.run_job(job, new_database(tmp_path / "ledger.sqlite"))

    assert (score.verdict, score.unpaid, score.excluded) == ("all rows", 0, 0)
    assert score.requests <= 1050
