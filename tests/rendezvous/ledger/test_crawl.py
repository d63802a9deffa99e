"""The frontier of a crawl: each address once, what is left out and why, and pages that are there under two names."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Any

import msgspec
import pytest
import uuid_utils

from rendezvous.ledger.jobs.crawl import KIND, key_of
from rendezvous.ledger.jobs.frontier.quotas import Quota
from rendezvous.ledger.models.ops import Cancel, ChangeRules, Follow, Forget, LeaseRef, Submit, Sweep
from swarm.content.outlinks import Fingerprint
from swarm.model import DUPLICATE, Refusal, RefusalCode, TaskId
from swarm.wire import REQUEST_DIGEST_KEY, CrawlRules, RequestOptions
from tests.rendezvous.ledger_harness import ALICE, NOOP, World, check_consistency, new_task

ECHO_QUOTA = Quota.ECHO.value.requests
SITE = "https://shop.example"
CRAWLER = msgspec.structs.replace(NOOP, kinds=frozenset({KIND}))


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    check_consistency(world)
    world.close()


class Crawl:
    """One crawl, and a worker that fetches its pages in order."""

    def __init__(
        self,
        world: World,
        *,
        spec: Mapping[str, Any] = MappingProxyType({}),
        request: tuple[str, str] | None = None,
        **rules: Any,
    ) -> None:
        self.world = world
        self.job = str(uuid_utils.uuid7())
        start = new_task(
            kind=KIND,
            urls=(f"{SITE}/",),
            host="shop.example",
            spec={"extract": {"title": "h1"}, "sitemaps": True, **spec},
            dedupe_key=key_of(self.job, f"{SITE}/"),
        )
        self.start = start.id
        crawl = CrawlRules(start=(f"{SITE}/",), **rules)
        job = {"job": self.job, "job_named": False, "name": None, "crawl": crawl, "request": request}
        world.apply(Submit(owner="owner", tasks=(start,), **job))

    def fetch(self) -> tuple[str, LeaseRef] | None:
        """The next page to be fetched."""
        granted = self.world.poll(ALICE, want=1, facts=CRAWLER, partial=True).granted
        return (granted[0].task.urls[0], LeaseRef(granted[0].task.id, granted[0].fence)) if granted else None

    def lead(self, lease: LeaseRef, *links: str, **found: Any) -> TaskId | None:
        """Say where a page leads, and complete it."""
        urls = tuple(SITE + link if link.startswith("/") else link for link in links)
        same: TaskId | None = self.world.apply(
            Follow(worker=ALICE, task=lease.task, fence=lease.fence, links=urls, **found)
        )
        self.world.complete(ALICE, lease, same_as=same)
        return same

    def run(self, site: dict[str, list[str]]) -> list[str]:
        """Crawl a whole site; the paths that were fetched, in order."""
        fetched = []
        while (page := self.fetch()) is not None:
            path = page[0].removeprefix(SITE)
            fetched.append(path)
            self.lead(page[1], *site.get(path, []))
        return fetched

    def left_out(self) -> dict[str, int]:
        view = self.world.reader.job(self.job)
        assert view is not None
        assert view.crawl is not None
        return view.crawl.left_out


def test_each_address_is_fetched_once(world: World) -> None:
    crawl = Crawl(world)

    fetched = crawl.run({"/": ["/a", "/b", "/a", "/"], "/a": ["/b", "/c"], "/b": ["/", "/a"], "/c": ["/c"]})

    assert fetched == ["/", "/a", "/b", "/c"]
    view = world.reader.job(crawl.job)
    assert view is not None
    assert (view.total, view.done) == (4, True)


def test_a_crawl_of_a_site_that_is_out_of_reach_ends_soon(world: World) -> None:
    crawl = Crawl(world)
    for wait_s in (3.0, 5.0, None):
        page = crawl.fetch()
        assert page is not None
        world.fail(ALICE, page[1], "connect")
        world.advance(wait_s or 0.0)
    view = world.reader.job(crawl.job)
    assert view is not None
    assert view.counts == {"failed": 1}


def test_a_crawl_that_has_pages_outlasts_a_site_that_is_away_for_a_while(world: World) -> None:
    crawl = Crawl(world)
    start = crawl.fetch()
    assert start is not None
    crawl.lead(start[1], "/a")
    page = crawl.fetch()
    assert page is not None
    world.fail(ALICE, page[1], "connect")
    world.advance(10.0)
    assert crawl.fetch() is None
    world.advance(10.0)
    assert crawl.fetch() is not None


def test_what_is_out_of_scope_too_deep_or_no_page_is_written_down(world: World) -> None:
    crawl = Crawl(world, spec={"extract": {}}, depth=1, exclude=("/private/*",))
    links = ["/a", "https://www.shop.example/b", "https://elsewhere.example/", "/private/x", "/photo.JPG", "/a"]

    fetched = crawl.run({"/": links, "/a": ["/deeper"]})

    assert fetched == ["/", "/a", "https://www.shop.example/b"]
    assert crawl.left_out() == {"scope": 1, "excluded": 1, "no_page": 1, "depth": 1}


def test_a_crawl_has_as_many_pages_as_it_may(world: World) -> None:
    crawl = Crawl(world, max_pages=3)

    fetched = crawl.run({"/": ["/a", "/b", "/c"], "/a": ["/d"]})

    assert fetched == ["/", "/a", "/b"]
    assert crawl.left_out() == {"max_pages": 2}


def test_a_job_isnt_done_while_a_page_may_lead_on(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None

    world.apply(Follow(worker=ALICE, task=page[1].task, fence=page[1].fence, links=(f"{SITE}/a",)))

    view = world.reader.job(crawl.job)
    assert view is not None
    assert view.total == 2  # before the page that links to it is completed
    world.release(ALICE, page[1])
    assert crawl.run({"/": ["/a", "/b"]}) == ["/", "/a", "/b"]


def test_a_page_under_two_names_gives_its_rows_once(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    assert crawl.lead(page[1], "/old", "/new", "/sorted?by=price", names=(f"{SITE}/", "text 1")) is None
    tasks: dict[str, LeaseRef] = {}
    while (page := crawl.fetch()) is not None:
        tasks[page[0].removeprefix(SITE)] = page[1]

    redirected = crawl.lead(tasks["/old"], names=(f"{SITE}/new", "text 2"))
    reached = crawl.lead(tasks["/new"], names=(f"{SITE}/new", "text 2"))
    same_text = crawl.lead(tasks["/sorted?by=price"], names=(f"{SITE}/sorted?by=price", "text 2"))

    assert redirected is None  # the other one may still fail
    assert reached == same_text == tasks["/old"].task
    assert world.task(tasks["/new"].task).reason == DUPLICATE


def test_where_a_start_leads_by_a_redirect_is_in_scope(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None

    crawl.lead(page[1], "https://shop-new.example/a", names=("https://shop-new.example/",))

    assert crawl.run({}) == ["https://shop-new.example/a"]


def test_a_crawl_turns_back_where_nothing_new_is_said(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    crawl.lead(page[1], "/calendar/2031/1", "/products/1")
    fetched = []
    while (page := crawl.fetch()) is not None:
        path = page[0].removeprefix(SITE)
        fetched.append(path)
        name, number = path.rsplit("/", 1)
        following = f"{name}/{int(number) + 1}"
        if name == "/products":
            crawl.lead(page[1], *([following] if int(number) < 40 else []), text=f"text of {path}")
        else:
            crawl.lead(page[1], following, text="no events")

    assert len([path for path in fetched if path.startswith("/products")]) == 40
    assert len([path for path in fetched if path.startswith("/calendar")]) == ECHO_QUOTA + 3
    assert crawl.left_out() == {"trap": 1}


def test_what_comes_behind_pages_that_say_the_same_is_found(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    crawl.lead(page[1], *(f"/list/{number}" for number in range(10)), text="all lists")
    fetched = []
    while (page := crawl.fetch()) is not None:
        name, number = page[0].removeprefix(f"{SITE}/").split("/")
        fetched.append((name, int(number)))
        if name == "list":
            links = [f"/product/{10 * int(number) + item}" for item in range(10)]
            crawl.lead(page[1], *links, text=f"list {number}")
        else:
            crawl.lead(page[1], text="sold out" if int(number) < 40 else f"product {number}")

    products = [number for name, number in fetched if name == "product"]
    assert len(products) == len(set(products))
    assert set(range(40, 100)) <= set(products)


def test_an_error_page_with_relative_links_leads_nowhere(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    crawl.lead(page[1], "/dead/", text="the first page")
    fetched = 0
    while (page := crawl.fetch()) is not None:
        fetched += 1
        path = page[0].removeprefix(SITE)
        crawl.lead(page[1], f"{path}more/about/", f"{path}help/", text="nothing here")

    assert fetched < ECHO_QUOTA + 12


def test_a_list_is_looked_at_in_some_ways_and_not_in_all(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    crawl.lead(page[1], "/shoes", text="the first page")
    ways = {name: range(8) for name in ("colour", "size", "brand", "order")}
    fetched = []
    while (page := crawl.fetch()) is not None:
        path, _, query = page[0].removeprefix(SITE).partition("?")
        fetched.append(page[0])
        chosen = dict(part.split("=") for part in query.split("&") if part)
        more = [{**chosen, name: f"{'abcdefgh'[value]}"} for name, values in ways.items() for value in values]
        links = [f"/shoes?{'&'.join('='.join(pair) for pair in way.items())}" for way in more]
        leads = [*links, "/shoe/1", "/shoe/2"] if path == "/shoes" else []
        crawl.lead(page[1], *leads, text=f"text of {page[0]}", rows="" if path == "/shoes" else path)

    assert {f"{SITE}/shoe/1", f"{SITE}/shoe/2"} <= set(fetched)
    assert len(fetched) < 9**4 / 4


def test_parameters_are_the_same_in_any_order(world: World) -> None:
    crawl = Crawl(world)

    assert crawl.run({"/": ["/show?id=1&lang=en", "/show?lang=en&id=1"]}) == ["/", "/show?id=1&lang=en"]


def test_a_stale_lease_adds_nothing(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    stale = LeaseRef(page[1].task, page[1].fence)
    world.release(ALICE, stale)

    world.apply(Follow(worker=ALICE, task=stale.task, fence=stale.fence, links=(f"{SITE}/a",)))

    view = world.reader.job(crawl.job)
    assert view is not None
    assert view.total == 1


def test_changed_rules_let_in_what_was_left_out(world: World) -> None:
    crawl = Crawl(world, max_pages=3, exclude=("/private/*",))
    site = {"/": ["/a", "/b", "/c", "/private/1", "https://elsewhere.example/"], "/d": ["/e"]}
    assert crawl.run(site) == ["/", "/a", "/b"]

    def change(**rules: Any) -> int:
        told = CrawlRules(start=(f"{SITE}/",), **rules)
        let_in, _ = world.apply(ChangeRules(owner="owner", job=crawl.job, rules=told))
        assert isinstance(let_in, int)
        return let_in

    assert change(max_pages=4, exclude=("/private/*",)) == 1
    assert crawl.run(site) == ["/c"]
    assert change() == 1
    assert crawl.run(site) == ["/private/1"]
    assert crawl.left_out() == {"scope": 1}
    assert change() == 0


def test_a_crawl_whose_cookies_are_gone_with_it_lets_no_more_pages_in(world: World) -> None:
    crawl = Crawl(world, spec={REQUEST_DIGEST_KEY: "aa"}, request=("aa", "{}"), max_pages=1)
    crawl.run({"/": ["/a"]})
    world.apply(Sweep())

    rules = CrawlRules(start=(f"{SITE}/",))
    refused = world.apply(ChangeRules(owner="owner", job=crawl.job, rules=rules))
    assert isinstance(refused, Refusal)
    assert refused.code is RefusalCode.WRONG_STATUS
    assert crawl.fetch() is None
    assert crawl.left_out() == {"max_pages": 1}


def test_nobody_changes_anothers_crawl(world: World) -> None:
    crawl = Crawl(world)

    refused = world.apply(ChangeRules(owner="mallory", job=crawl.job, rules=CrawlRules(start=(f"{SITE}/",))))

    assert isinstance(refused, Refusal)


def test_a_crawl_has_one_end(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    world.now += 3_600.0
    crawl.lead(page[1], "/a")
    following = crawl.fetch()
    assert following is not None

    assert world.task(following[1].task).expires_at == world.task(page[1].task).expires_at


def test_a_page_that_leads_to_one_that_fails_keeps_its_rows(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    crawl.lead(page[1], "/x", "/y")
    first, second = crawl.fetch(), crawl.fetch()
    assert first is not None
    assert second is not None

    assert crawl.lead(first[1], names=(f"{SITE}/y", "text x")) is None
    assert crawl.lead(second[1], names=(f"{SITE}/x", "text y")) == first[1].task  # they lead to one another


def test_a_redirect_to_an_excluded_url_is_dropped(world: World) -> None:
    crawl = Crawl(world, exclude=("/new",))
    page = crawl.fetch()
    assert page is not None
    crawl.lead(page[1], "/new", "/old")
    old = crawl.fetch()
    assert old is not None

    assert crawl.lead(old[1], names=(f"{SITE}/new", "text")) == old[1].task
    assert world.task(old[1].task).reason == "out_of_scope"


def test_sitemaps_cost_no_pages_and_are_no_step(world: World) -> None:
    crawl = Crawl(world, depth=1, max_pages=4)
    page = crawl.fetch()
    assert page is not None
    crawl.lead(page[1], sitemaps=tuple(f"{SITE}/{number}.xml" for number in range(6)))
    fetched = []
    while (page := crawl.fetch()) is not None:
        fetched.append(page[0].removeprefix(SITE))
        crawl.lead(page[1], *(["/a", "/b", "/c", "/d"] if fetched[-1] == "/0.xml" else []))

    assert len([path for path in fetched if path.endswith(".xml")]) == 6
    assert [path for path in fetched if not path.endswith(".xml")] == ["/a", "/b", "/c"]


def test_a_new_row_releases_the_links_that_a_quota_held(world):
    crawl = Crawl(world)
    feeds = tuple(f"{SITE}/{number}/feed" for number in range(25))
    crawl.lead(crawl.fetch()[1], *feeds, feeds=feeds, text="home")
    assert crawl.left_out() == {"trap": 5}

    crawl.lead(crawl.fetch()[1], "/item")
    url, lease = crawl.fetch()
    assert url == f"{SITE}/item"  # suspicious links have a lower priority
    crawl.lead(lease, text="item", rows="item")

    assert crawl.left_out() == {}
    assert len(crawl.run({})) == 24


@pytest.mark.parametrize("changing", ["rows", "text"], ids=["dated heading", "random sidebar"])
def test_a_calendar_ends_although_every_page_differs(world, changing):
    crawl = Crawl(world)
    pages = 0
    while (page := crawl.fetch()) is not None and pages < 600:
        pages += 1
        links = [] if "/day/" in page[0] else [*(f"/day/{pages}/{day}" for day in range(9)), f"/month/{pages}"]
        content = {"text": "empty", "rows": "Events", changing: page[0]}
        crawl.lead(page[1], *links, **content, fingerprint=Fingerprint(echoes_url=True, outline=content["rows"]))

    assert Quota.CHAIN.value.requests < pages < 600
    assert crawl.left_out() == {"trap": 1}


@pytest.mark.parametrize("fails", [False, True])
def test_an_original_url_is_sampled_after_its_stripped_url_has_ended(world, fails):
    crawl = Crawl(world)
    crawl.lead(crawl.fetch()[1], "/a", originals=(f"{SITE}/a?utm_source=home",))
    _, stripped = crawl.fetch()
    assert crawl.fetch() is None

    if fails:
        world.fail(ALICE, stripped, "http_4xx")
    else:
        crawl.lead(stripped)

    assert crawl.run({}) == ["/a?utm_source=home"]
    assert crawl.left_out() == {}


def test_changed_rules_follow_nofollow_links(world):
    crawl = Crawl(world, exclude=("/a",))
    crawl.lead(crawl.fetch()[1], nofollow=(f"{SITE}/a",))

    for follow_nofollow, fetched in ((False, []), (True, ["/a"])):
        rules = CrawlRules(start=(f"{SITE}/",), follow_nofollow=follow_nofollow)
        world.do(ChangeRules(owner="owner", job=crawl.job, rules=rules))
        assert crawl.run({}) == fetched


def test_a_long_address_is_taken(world: World) -> None:
    crawl = Crawl(world)
    long = "/" + "".join(f"{number:x}" for number in range(1_000))

    assert crawl.run({"/": [long], long: []}) == ["/", long]


# ── since an earlier crawl ────────────────────────────────────────────────────────────────────────────────────────

SITE_THEN = {"/": ["/a", "/b", "/gone"], "/a": ["/deep"]}


def _next(world: World) -> None:
    """What time does until there is nothing more to do at once."""
    while world.apply(Sweep()) == 0.0:
        pass


def _archive(world: World) -> None:
    """All that has ended by now, a long time later."""
    world.now += 40 * 86_400
    records, _ = world.reader.records_before(world.now - 1, now=world.now, after=0)
    world.apply(Forget(tasks=tuple(records), ended_before=world.now, records=tuple(records.values())))


def test_pages_that_nothing_leads_to_any_more_are_asked_for_in_the_end(world: World) -> None:
    first = Crawl(world)
    first.run(SITE_THEN)
    second = Crawl(world, since=first.job)

    assert second.run({"/": ["/a", "/new"]}) == ["/", "/a", "/new"]
    view = world.reader.job(second.job)
    assert view is not None
    assert not view.done  # though all its tasks have ended
    _next(world)
    assert second.run({"/deep": ["/deeper"]}) == ["/b", "/gone", "/deep", "/deeper"]
    _next(world)
    assert second.run({}) == []
    view = world.reader.job(second.job)
    assert view is not None
    assert view.done


def test_an_archived_crawl_is_compared_with_as_any_other(world: World) -> None:
    first = Crawl(world)
    first.run(SITE_THEN)
    _archive(world)
    assert world.value("SELECT count(*) FROM archive") == 5

    assert world.reader.sample_tasks(1)[0].url == f"{SITE}/"
    assert world.reader.pages_before(first.job, [f"{SITE}/a", f"{SITE}/never"]).keys() == {f"{SITE}/a"}
    second = Crawl(world, since=first.job)
    second.run({"/": ["/a"]})
    _next(world)
    assert second.run({}) == ["/b", "/gone", "/deep"]


def test_an_archived_page_is_asked_for_under_one_of_its_names(world: World) -> None:
    first = Crawl(world)
    for links, text in (("/a", "/b"), "1"), ((), "2"), ((), "2"):
        page = first.fetch()
        assert page is not None
        first.lead(page[1], *links, names=(page[0], f"text {text}"))
    _archive(world)

    second = Crawl(world, since=first.job)
    second.run({})
    _next(world)
    assert second.run({}) == ["/a"]


def test_a_crawl_that_was_archived_before_it_could_look_back_is_done(world: World) -> None:
    first = Crawl(world)
    first.run(SITE_THEN)
    second = Crawl(world, since=first.job)
    second.run({})
    _archive(world)

    _next(world)
    view = world.reader.job(second.job)
    assert view is not None
    assert view.done


def test_pages_of_an_earlier_crawl_are_asked_for_with_the_headers_of_this_one(world: World) -> None:
    first = Crawl(world)
    first.run({"/": ["/a"]})
    options = RequestOptions(headers={"Authorization": "s3cret"})
    second = Crawl(
        world, spec={REQUEST_DIGEST_KEY: "aa"}, request=("aa", msgspec.json.encode(options).decode()), since=first.job
    )
    second.run({})
    _next(world)

    (grant,) = world.poll(ALICE, want=1, facts=CRAWLER, partial=True).granted
    assert grant.task.urls == (f"{SITE}/a",)
    assert grant.task.request == options


def test_a_worker_that_misnames_a_page_harms_no_other(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    crawl.lead(page[1], "/a", names=("no address",))

    assert crawl.run({"/a": ["/b"]}) == ["/a", "/b"]


def test_what_new_rules_leave_out_isnt_asked_for_again(world: World) -> None:
    first = Crawl(world)
    first.run(SITE_THEN)
    second = Crawl(world, since=first.job, exclude=("/gone",), max_pages=3)

    second.run({"/": ["/a"]})
    _next(world)

    assert second.run({}) == ["/b"]
    assert second.left_out() == {"excluded": 1, "max_pages": 1}


def test_a_crawl_that_was_called_off_asks_for_nothing_more(world: World) -> None:
    first = Crawl(world)
    first.run(SITE_THEN)
    second = Crawl(world, since=first.job)

    world.apply(Cancel(owner="owner", who="owner", job=second.job))
    _next(world)

    assert second.run({}) == []
    view = world.reader.job(second.job)
    assert view is not None
    assert view.done


def test_the_last_crawl_is_the_latest_whole_one_from_the_same_pages(world: World) -> None:
    rules = CrawlRules(start=(f"{SITE}/",), since="last")
    assert world.reader.crawl_before(rules, owner="owner") is None
    whole, cancelled, under_way = Crawl(world), Crawl(world), Crawl(world)
    while (page := whole.fetch()) is not None and page[1].task != whole.start:
        world.release(ALICE, page[1])
    assert page is not None
    whole.lead(page[1])
    world.apply(Cancel(owner="owner", who="owner", job=cancelled.job))

    assert world.reader.crawl_before(rules, owner="owner") == whole.job
    assert world.reader.crawl_before(rules, owner="mallory") is None
    assert world.reader.crawl_before(msgspec.structs.replace(rules, start=(f"{SITE}/a",)), owner="owner") is None
    named = msgspec.structs.replace(rules, since=under_way.job)
    assert world.reader.crawl_before(named, owner="owner") == under_way.job
    assert world.reader.crawl_before(named, owner="mallory") is None


def test_a_page_is_told_what_the_sitemap_says_of_it(world: World) -> None:
    crawl = Crawl(world, spec={"since": str(uuid_utils.uuid7())})
    page = crawl.fetch()
    assert page is not None
    crawl.lead(page[1], "/a", "/b", modified=(1_000, 0))

    specs = []
    while granted := world.poll(ALICE, want=1, facts=CRAWLER, partial=True).granted:
        specs.append(granted[0].task.spec)
        crawl.lead(LeaseRef(granted[0].task.id, granted[0].fence), "/a/more")

    assert [spec.get("modified") for spec in specs] == [1_000, None, None]


def test_a_page_that_is_gone_is_said_to_be(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    world.complete(ALICE, page[1], is_gone=True)

    told = world.reader.explain_url(f"{SITE}/", "owner")
    assert told is not None
    assert told.message == "it isn't there any more: an earlier crawl had it"
    assert not world.reader.pages_before(crawl.job, [f"{SITE}/"])


def test_a_page_that_failed_is_said_to_have_failed(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    world.fail(ALICE, page[1], "http_4xx")

    told = world.reader.explain_url(f"{SITE}/", "owner")
    assert told is not None
    assert told.message == "it failed, http_4xx"
