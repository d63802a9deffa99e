"""Tests for pages that are reported together: equivalence with single reports, and round trips."""

from __future__ import annotations

import random
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from harness.endless_site import EndlessSite
from harness.ledger import ALICE, BOB, CID, World, check_consistency
from harness.network.latency_relay import open_relay
from harness.services.postgres import Postgres
from rendezvous.apps.crawler.ledger.cookies import SaveCookies
from rendezvous.ledger.models.ops import DoneItem, Follow, Granted, Submit
from swarm.apps.crawler.links.skips import Skip
from swarm.content.outlinks import Fingerprint
from swarm.model import Status
from swarm.wire import Cookie

SITE = "https://h0.site.test"
LINKS = (
    *(f"{SITE}/{path}" for path in ("p/{}", "p/{}", "list?a={}&b=1", "list?b=1&a={}", "{}.png", "2020/{}", "../{}")),
    "https://elsewhere.test/{}",
)
STATE = (
    "SELECT seq, status, reason, priority, body, dedupe FROM tasks JOIN task_bodies USING (seq)",
    "SELECT * FROM crawls",
    "SELECT * FROM crawl_names",
    "SELECT * FROM crawl_trails",
    "SELECT * FROM crawl_patterns",
)


def build_random_report(grant: Granted, rng: random.Random) -> Follow:
    """Build a report with duplicates, redirects, traps, and links that are skipped or invalid."""
    links = [rng.choice(LINKS).format(rng.randrange(150)) for _ in range(8)]
    text = str(rng.randrange(20))
    return Follow(
        worker=ALICE,
        task=grant.task.id,
        fence=grant.fence,
        links=tuple(links[:5]),
        nofollow=(links[5],),
        originals=(f"{links[0]}?utm_source=x",),
        problems={links[6]: Skip.INVALID.value},
        names=(links[7] if rng.random() < 0.2 else grant.task.urls[0], str(rng.randrange(500))),
        text=text,
        rows=text if rng.random() < 0.5 else "",
        fingerprint=Fingerprint(template="page", outline=text, is_file=rng.random() < 0.2),
    )


def run_crawl(location: Path | str, submission: Submit, *, together: bool, seed: int = 1) -> list[set[Any]]:
    """Crawl a random site, 40 pages at a time, and return the stored state."""
    rng, poll = random.Random(seed), EndlessSite(hosts=1, pages=1).build_poll(ALICE, (), want=40)
    with closing(World(location)) as world:
        world.apply(submission)
        while granted := world.apply(poll).granted:
            done = []
            for grant in granted:
                report = build_random_report(grant, rng)
                links: dict[str, Any] = {"follow": report} if together else {"same_as": world.apply(report)}
                done.append(DoneItem(task=report.task, fence=report.fence, cid=CID, size_bytes=1, **links))
            world.apply(replace(poll, done=tuple(done), want=0))
        check_consistency(world)
        return [set(map(tuple, world.rows(query))) for query in STATE]


@pytest.mark.slow
def test_batch_gives_the_same_results_as_single_pages(database: str, tmp_path: Path) -> None:
    submission = EndlessSite(hosts=1, pages=3).build_submission()
    assert submission.crawl is not None
    submission = replace(submission, crawl=replace(submission.crawl, max_pages=250, depth=5))

    state = run_crawl(database, submission, together=True)

    assert state == run_crawl(tmp_path / "single.sqlite", submission, together=False)
    assert len(state[0]) == 250
    assert "/../" not in str(state[0])


def test_link_found_by_two_workers_in_one_group_is_queued_once(database: str) -> None:
    site = EndlessSite(hosts=1, pages=2)
    with closing(World(database)) as world:
        world.apply(site.build_submission())
        grants = {worker: world.apply(site.build_poll(worker, (), want=1)).granted[0] for worker in (ALICE, BOB)}
        reports = [
            Follow(worker=worker, task=grant.task.id, fence=grant.fence, links=(f"{SITE}/new",), names=(f"{SITE}/",))
            for worker, grant in grants.items()
        ]
        unknown = replace(reports[0], task="unknown")

        world.core.acquire_write_lock([unknown, reports[0]])

        assert world.apply_group(unknown, *reports) == [None, None, reports[0].task]
        assert world.value("SELECT pages FROM crawls") == world.value("SELECT count(*) FROM tasks") == 3


def test_batch_stops_at_the_budget_of_a_paid_crawl(database: str) -> None:
    site = EndlessSite(hosts=1, pages=60)
    submission = site.build_submission()
    tasks = tuple(replace(task, reward_wei=1) for task in submission.tasks)
    with closing(World(database)) as world:
        world.apply(replace(submission, tasks=tasks, budget_wei=63))
        granted = world.apply(site.build_poll(ALICE, (), want=5)).granted

        world.apply_group(*(item.follow for item in site.build_poll(ALICE, granted, want=0).done if item.follow))

        assert world.rows("SELECT pages, left_out FROM crawls") == [(63, f'{{"{Skip.BUDGET}":2}}')]
        check_consistency(world)


@pytest.mark.parametrize("hosts", [1, 100])
def test_page_costs_under_half_a_round_trip(postgres: Postgres, postgres_database: str, hosts: int) -> None:
    site = EndlessSite(hosts=hosts, pages=200)
    with open_relay(postgres.port) as relay, closing(World(relay.rewrite(postgres_database))) as world:
        world.apply(site.build_submission())
        granted = world.apply(site.build_poll(ALICE, (), want=50)).granted
        cookie = Cookie(domain=".site.test", path="/", name="id", value="1", max_age_s=60.0)
        world.apply(SaveCookies(worker=ALICE, task=granted[0].task.id, fence=granted[0].fence, cookies=(cookie,)))
        poll = site.build_poll(ALICE, granted, want=50)
        relay.round_trips = 0

        world.core.acquire_write_lock([poll])
        result = world.apply(poll)

        assert 0 < relay.round_trips / 50 < 0.5
        assert [ended.outcome for ended in result.ended] == [Status.COMPLETED] * 50
        assert [grant.task.cookies for grant in result.granted] == [(cookie,)] * 50
        assert world.value("SELECT count(*) FROM tasks") == 250
