"""Tests for the crawl frontier: deduplication, skipped links, traps and incremental crawls."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Any

import msgspec
import pytest
import uuid_utils

from harness.ledger import ALICE, NOOP, World, check_consistency, new_task
from rendezvous.apps.crawler.ledger.crawl_reader import CrawlReader
from rendezvous.apps.crawler.ledger.frontier.deduplication import key_of
from rendezvous.apps.crawler.ledger.frontier.quotas import Quota
from rendezvous.apps.crawler.ledger.operations import KIND
from rendezvous.apps.crawler.ledger.run_reader import RunReader
from rendezvous.ledger.models.ops import ArchiveTasks, Cancel, ChangeRules, Follow, LeaseRef, Submit, Sweep
from rendezvous.ledger.state.request_options import SECRET_RETENTION_S
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.links import extract_links
from swarm.content.outlinks import Fingerprint
from swarm.model import DUPLICATE, Refusal, RefusalCode, TaskId
from swarm.wire import REQUEST_DIGEST_KEY, CrawlRules, RequestOptions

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
        world.apply(Submit(owner="owner", tasks=(start,), trust_all_workers=True, **job))

    def fetch(self) -> tuple[str, LeaseRef] | None:
        """Claim the next page."""
        granted = self.world.poll(ALICE, want=1, facts=CRAWLER, partial=True).granted
        return (granted[0].task.urls[0], LeaseRef(granted[0].task.id, granted[0].fence)) if granted else None

    def report_links(self, lease: LeaseRef, *links: str, **report: Any) -> TaskId | None:
        """Report a page's links and complete its task."""
        urls = tuple(SITE + link if link.startswith("/") else link for link in links)
        original: TaskId | None = self.world.apply(
            Follow(worker=ALICE, task=lease.task, fence=lease.fence, links=urls, **report)
        )
        self.world.complete(ALICE, lease, same_as=original)
        return original

    def run(self, site: dict[str, list[str]]) -> list[str]:
        """Crawl a whole site, and return the fetched paths in order."""
        fetched = []
        while (page := self.fetch()) is not None:
            path = page[0].removeprefix(SITE)
            fetched.append(path)
            self.report_links(page[1], *site.get(path, []))
        return fetched

    def left_out(self) -> dict[str, int]:
        view = self.world.reader.job(self.job)
        assert view is not None
        assert view.crawl is not None
        return view.crawl.left_out


def test_each_url_is_fetched_once(world: World) -> None:
    crawl = Crawl(world)

    fetched = crawl.run({"/": ["/a", "/b", "/a", "/"], "/a": ["/b", "/c"], "/b": ["/", "/a"], "/c": ["/c"]})

    assert fetched == ["/", "/a", "/b", "/c"]
    view = world.reader.job(crawl.job)
    assert view is not None
    assert (view.total, view.done) == (4, True)


def test_crawl_of_unreachable_site_fails_quickly(world: World) -> None:
    crawl = Crawl(world)
    for wait_s in (3.0, 5.0, None):
        page = crawl.fetch()
        assert page is not None
        world.fail(ALICE, page[1], "connect")
        world.advance(wait_s or 0.0)
    view = world.reader.job(crawl.job)
    assert view is not None
    assert view.counts == {"failed": 1}


def test_normal_backoff_applies_after_first_page(world: World) -> None:
    crawl = Crawl(world)
    start = crawl.fetch()
    assert start is not None
    crawl.report_links(start[1], "/a")
    page = crawl.fetch()
    assert page is not None
    world.fail(ALICE, page[1], "connect")
    world.advance(10.0)
    assert crawl.fetch() is None
    world.advance(10.0)
    assert crawl.fetch() is not None


def test_skipped_links_are_counted_by_reason(world: World) -> None:
    crawl = Crawl(world, spec={"extract": {}}, depth=1, exclude=("/private/*",))
    links = ["/a", "https://www.shop.example/b", "https://elsewhere.example/", "/private/x", "/photo.JPG", "/a"]

    fetched = crawl.run({"/": links, "/a": ["/deeper"]})

    assert fetched == ["/", "/a", "https://www.shop.example/b"]
    assert crawl.left_out() == {"scope": 1, "excluded": 1, "no_page": 1, "depth": 1}


def test_max_pages_limits_crawl(world: World) -> None:
    crawl = Crawl(world, max_pages=3)

    fetched = crawl.run({"/": ["/a", "/b", "/c"], "/a": ["/d"]})

    assert fetched == ["/", "/a", "/b"]
    assert crawl.left_out() == {"max_pages": 2}


def test_links_are_queued_before_page_completes(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None

    world.apply(Follow(worker=ALICE, task=page[1].task, fence=page[1].fence, links=(f"{SITE}/a",)))

    view = world.reader.job(crawl.job)
    assert view is not None
    assert view.total == 2  # before the page that links to it is completed
    world.release(ALICE, page[1])
    assert crawl.run({"/": ["/a", "/b"]}) == ["/", "/a", "/b"]


def test_page_with_two_urls_is_deduplicated(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    assert crawl.report_links(page[1], "/old", "/new", "/sorted?by=price", names=(f"{SITE}/", "text 1")) is None
    tasks: dict[str, LeaseRef] = {}
    while (page := crawl.fetch()) is not None:
        tasks[page[0].removeprefix(SITE)] = page[1]

    redirected = crawl.report_links(tasks["/old"], names=(f"{SITE}/new", "text 2"))
    reached = crawl.report_links(tasks["/new"], names=(f"{SITE}/new", "text 2"))
    same_text = crawl.report_links(tasks["/sorted?by=price"], names=(f"{SITE}/sorted?by=price", "text 2"))

    assert redirected is None  # the other one may still fail
    assert reached == same_text == tasks["/old"].task
    assert world.task(tasks["/new"].task).reason == DUPLICATE


def test_redirect_target_of_start_url_is_in_scope(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None

    crawl.report_links(page[1], "https://shop-new.example/a", names=("https://shop-new.example/",))

    assert crawl.run({}) == ["https://shop-new.example/a"]


@pytest.mark.slow
def test_repeating_pages_are_cut_off_as_trap(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    crawl.report_links(page[1], "/calendar/2031/1", "/products/1")
    fetched = []
    while (page := crawl.fetch()) is not None:
        path = page[0].removeprefix(SITE)
        fetched.append(path)
        name, number = path.rsplit("/", 1)
        following = f"{name}/{int(number) + 1}"
        if name == "/products":
            crawl.report_links(page[1], *([following] if int(number) < 40 else []), text=f"text of {path}")
        else:
            crawl.report_links(page[1], following, text="no events")

    assert len([path for path in fetched if path.startswith("/products")]) == 40
    assert len([path for path in fetched if path.startswith("/calendar")]) == ECHO_QUOTA + 3
    assert crawl.left_out() == {"trap": 1}


@pytest.mark.slow
def test_identical_items_do_not_hide_later_items(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    crawl.report_links(page[1], *(f"/list/{number}" for number in range(10)), text="all lists")
    fetched = []
    while (page := crawl.fetch()) is not None:
        name, number = page[0].removeprefix(f"{SITE}/").split("/")
        fetched.append((name, int(number)))
        if name == "list":
            links = [f"/product/{10 * int(number) + item}" for item in range(10)]
            crawl.report_links(page[1], *links, text=f"list {number}")
        else:
            crawl.report_links(page[1], text="sold out" if int(number) < 40 else f"product {number}")

    products = [number for name, number in fetched if name == "product"]
    assert len(products) == len(set(products))
    assert set(range(40, 100)) <= set(products)


def test_relative_links_on_error_page_are_bounded(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    crawl.report_links(page[1], "/dead/", text="the first page")
    fetched = 0
    while (page := crawl.fetch()) is not None:
        fetched += 1
        path = page[0].removeprefix(SITE)
        crawl.report_links(page[1], f"{path}more/about/", f"{path}help/", text="nothing here")

    assert fetched < ECHO_QUOTA + 12


@pytest.mark.slow
@pytest.mark.parametrize("choices", [5, pytest.param(8, marks=pytest.mark.exhaustive)])
def test_filter_combinations_are_bounded(world: World, choices: int) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    crawl.report_links(page[1], "/shoes", text="the first page")
    filters = {name: range(choices) for name in ("colour", "size", "brand", "order")}
    fetched = []
    while (page := crawl.fetch()) is not None:
        path, _, query = page[0].removeprefix(SITE).partition("?")
        fetched.append(page[0])
        chosen = dict(part.split("=") for part in query.split("&") if part)
        variants = [{**chosen, name: f"{'abcdefgh'[value]}"} for name, values in filters.items() for value in values]
        links = [f"/shoes?{'&'.join('='.join(pair) for pair in variant.items())}" for variant in variants]
        outlinks = [*links, "/shoe/1", "/shoe/2"] if path == "/shoes" else []
        crawl.report_links(page[1], *outlinks, text=f"text of {page[0]}", rows="" if path == "/shoes" else path)

    assert {f"{SITE}/shoe/1", f"{SITE}/shoe/2"} <= set(fetched)
    assert len(fetched) < (choices + 1) ** 4 / 4


def test_query_parameter_order_is_ignored(world: World) -> None:
    crawl = Crawl(world)

    assert crawl.run({"/": ["/show?id=1&lang=en", "/show?lang=en&id=1"]}) == ["/", "/show?id=1&lang=en"]


def test_links_from_stale_lease_are_ignored(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    stale = LeaseRef(page[1].task, page[1].fence)
    world.release(ALICE, stale)

    world.apply(Follow(worker=ALICE, task=stale.task, fence=stale.fence, links=(f"{SITE}/a",)))

    view = world.reader.job(crawl.job)
    assert view is not None
    assert view.total == 1


def test_changed_rules_queue_skipped_links(world: World) -> None:
    crawl = Crawl(world, max_pages=3, exclude=("/private/*",))
    site = {"/": ["/a", "/b", "/c", "/private/1", "https://elsewhere.example/"], "/d": ["/e"]}
    assert crawl.run(site) == ["/", "/a", "/b"]

    def change(**rules: Any) -> int:
        new_rules = CrawlRules(start=(f"{SITE}/",), **rules)
        queued, _ = world.apply(ChangeRules(owner="owner", job=crawl.job, rules=new_rules))
        assert isinstance(queued, int)
        return queued

    assert change(max_pages=4, exclude=("/private/*",)) == 1
    assert crawl.run(site) == ["/c"]
    assert change() == 1
    assert crawl.run(site) == ["/private/1"]
    assert crawl.left_out() == {"scope": 1}
    assert change() == 0


def test_rule_change_is_rejected_after_credentials_are_deleted(world: World) -> None:
    crawl = Crawl(world, spec={REQUEST_DIGEST_KEY: "aa"}, request=("aa", "{}"), max_pages=1)
    crawl.run({"/": ["/a"]})
    world.advance(SECRET_RETENTION_S)

    rules = CrawlRules(start=(f"{SITE}/",))
    refusal = world.apply(ChangeRules(owner="owner", job=crawl.job, rules=rules))
    assert isinstance(refusal, Refusal)
    assert refusal.code is RefusalCode.WRONG_STATUS
    assert crawl.fetch() is None
    assert crawl.left_out() == {"max_pages": 1}


def test_only_owner_can_change_rules(world: World) -> None:
    crawl = Crawl(world)

    refusal = world.apply(ChangeRules(owner="mallory", job=crawl.job, rules=CrawlRules(start=(f"{SITE}/",))))

    assert isinstance(refusal, Refusal)


def test_crawl_tasks_share_one_deadline(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    world.now += 3_600.0
    crawl.report_links(page[1], "/a")
    following = crawl.fetch()
    assert following is not None

    assert world.task(following[1].task).expires_at == world.task(page[1].task).expires_at


def test_mutual_redirects_keep_one_page(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    crawl.report_links(page[1], "/x", "/y")
    first, second = crawl.fetch(), crawl.fetch()
    assert first is not None
    assert second is not None

    assert crawl.report_links(first[1], names=(f"{SITE}/y", "text x")) is None
    assert crawl.report_links(second[1], names=(f"{SITE}/x", "text y")) == first[1].task  # they redirect to each other


def test_a_redirect_to_an_excluded_url_is_dropped(world: World) -> None:
    crawl = Crawl(world, exclude=("/new",))
    page = crawl.fetch()
    assert page is not None
    crawl.report_links(page[1], "/new", "/old")
    old = crawl.fetch()
    assert old is not None

    assert crawl.report_links(old[1], names=(f"{SITE}/new", "text")) == old[1].task
    assert world.task(old[1].task).reason == "out_of_scope"


def test_sitemaps_do_not_count_towards_max_pages_or_depth(world: World) -> None:
    crawl = Crawl(world, depth=1, max_pages=4)
    page = crawl.fetch()
    assert page is not None
    crawl.report_links(page[1], sitemaps=tuple(f"{SITE}/{number}.xml" for number in range(6)))
    fetched = []
    while (page := crawl.fetch()) is not None:
        fetched.append(page[0].removeprefix(SITE))
        crawl.report_links(page[1], *(["/a", "/b", "/c", "/d"] if fetched[-1] == "/0.xml" else []))

    assert len([path for path in fetched if path.endswith(".xml")]) == 6
    assert [path for path in fetched if not path.endswith(".xml")] == ["/a", "/b", "/c"]


def test_a_new_row_releases_the_links_that_a_quota_held(world):
    crawl = Crawl(world)
    feeds = tuple(f"{SITE}/{number}/feed" for number in range(25))
    crawl.report_links(crawl.fetch()[1], *feeds, feeds=feeds, text="home")
    assert crawl.left_out() == {"view": 5}

    crawl.report_links(crawl.fetch()[1], "/item")
    url, lease = crawl.fetch()
    assert url == f"{SITE}/item"  # suspicious links have a lower priority
    crawl.report_links(lease, text="item", rows="item")

    assert crawl.left_out() == {}
    assert len(crawl.run({})) == 24


@pytest.mark.slow
@pytest.mark.parametrize(
    ("database", "changing"),
    [
        pytest.param("sqlite", "text", id="sqlite-random sidebar"),
        pytest.param("sqlite", "rows", id="sqlite-dated heading", marks=pytest.mark.exhaustive),
        pytest.param(
            "postgresql", "text", id="postgresql-random sidebar", marks=[pytest.mark.postgres, pytest.mark.exhaustive]
        ),
        pytest.param("postgresql", "rows", id="postgresql-dated heading", marks=pytest.mark.postgres),
    ],
    indirect=["database"],
)
def test_a_calendar_ends_although_every_page_differs(world, changing):
    crawl = Crawl(world)
    pages = 0
    while (page := crawl.fetch()) is not None and pages < 600:
        pages += 1
        links = [] if "/day/" in page[0] else [*(f"/day/{pages}/{day}" for day in range(9)), f"/month/{pages}"]
        content = {"text": "empty", "rows": "Events", changing: page[0]}
        crawl.report_links(
            page[1], *links, **content, fingerprint=Fingerprint(echoes_url=True, outline=content["rows"])
        )

    assert Quota.CHAIN.value.requests < pages < 600
    assert crawl.left_out() == {"trap": 1}


@pytest.mark.slow
@pytest.mark.parametrize("month_rows", [b'{"title":"Events"}\n', b""], ids=["all pages", "days only"])
def test_a_calendar_with_a_constant_row_ends_although_rows_are_trusted(world: World, month_rows: bytes) -> None:
    crawl = Crawl(world)
    trusted = []
    while (granted := world.poll(ALICE, want=1, facts=CRAWLER, partial=True).granted) and len(trusted) < 100:
        task = granted[0].task
        trusted.append(task.trusts_rows)
        url, is_day = task.urls[0], "/day/" in task.urls[0]
        month = int(url.rpartition("/")[2] or 0)
        html = f'<h1>{month}</h1><a href="/day/{month}">Today</a><a href="/month/{month + 1}">Next</a>'
        rows = b'{"title":"Events"}\n' if is_day else month_rows
        page = extract_links(HtmlPage(html), html, rows, url=url, trusts_rows=task.trusts_rows)
        digests = {name: getattr(page, name) for name in ("names", "text", "rows", "fingerprint")}
        crawl.report_links(LeaseRef(task.id, granted[0].fence), *page.links[: 1 if is_day else 2], **digests)

    assert len(trusted) < 100
    assert set(crawl.left_out()) == {"trap"}
    assert trusted[1]
    assert not any(trusted[8:])


@pytest.mark.parametrize("fails", [False, True])
def test_original_url_is_sampled_after_stripped_url_finishes(world, fails):
    crawl = Crawl(world)
    crawl.report_links(crawl.fetch()[1], "/a", originals=(f"{SITE}/a?utm_source=home",))
    _, stripped = crawl.fetch()
    assert crawl.fetch() is None

    if fails:
        world.fail(ALICE, stripped, "http_4xx")
    else:
        crawl.report_links(stripped)

    assert crawl.run({}) == ["/a?utm_source=home"]
    assert crawl.left_out() == {}


def test_changed_rules_follow_nofollow_links(world):
    crawl = Crawl(world, exclude=("/a",))
    crawl.report_links(crawl.fetch()[1], nofollow=(f"{SITE}/a",))

    for follow_nofollow, fetched in ((False, []), (True, ["/a"])):
        rules = CrawlRules(start=(f"{SITE}/",), follow_nofollow=follow_nofollow)
        world.apply(ChangeRules(owner="owner", job=crawl.job, rules=rules))
        assert crawl.run({}) == fetched


def test_long_url_is_accepted(world: World) -> None:
    crawl = Crawl(world)
    long = "/" + "".join(f"{number:x}" for number in range(1_000))

    assert crawl.run({"/": [long], long: []}) == ["/", long]


# Incremental crawls

PREVIOUS_SITE = {"/": ["/a", "/b", "/gone"], "/a": ["/deep"]}


def _sweep_until_idle(world: World) -> None:
    while world.apply(Sweep()) == 0.0:
        pass


def _archive(world: World) -> None:
    """Advance the clock and archive all finished tasks."""
    world.now += 40 * 86_400
    records, _ = world.reader.records_before(world.now - 1, now=world.now, after=0)
    world.apply(ArchiveTasks(tasks=tuple(records), ended_before=world.now, records=tuple(records.values())))


def test_unlinked_previous_pages_are_revisited_last(world: World) -> None:
    first = Crawl(world)
    first.run(PREVIOUS_SITE)
    second = Crawl(world, since=first.job)

    assert second.run({"/": ["/a", "/new"]}) == ["/", "/a", "/new"]
    view = world.reader.job(second.job)
    assert view is not None
    assert not view.done  # although all its tasks have finished
    _sweep_until_idle(world)
    assert second.run({"/deep": ["/deeper"]}) == ["/b", "/gone", "/deep", "/deeper"]
    _sweep_until_idle(world)
    assert second.run({}) == []
    view = world.reader.job(second.job)
    assert view is not None
    assert view.done


def test_archived_crawl_can_be_baseline(world: World) -> None:
    first = Crawl(world)
    first.run(PREVIOUS_SITE)
    _archive(world)
    assert world.value("SELECT count(*) FROM archive") == 5

    assert RunReader(world.reader).sample_tasks(1)[0].url == f"{SITE}/"
    assert CrawlReader(world.reader).pages_before(first.job, [f"{SITE}/a", f"{SITE}/never"]).keys() == {f"{SITE}/a"}
    holders = CrawlReader(world.reader).find_holders(first.job, [f"{SITE}/a", f"{SITE}/never"])
    assert [body["urls"] for body in CrawlReader(world.reader).read_bodies(holders.values()).values()] == [
        [f"{SITE}/a"]
    ]
    second = Crawl(world, since=first.job)
    second.run({"/": ["/a"]})
    _sweep_until_idle(world)
    assert second.run({}) == ["/b", "/gone", "/deep"]


def test_archived_duplicates_are_not_revisited(world: World) -> None:
    first = Crawl(world)
    for links, text in (("/a", "/b"), "1"), ((), "2"), ((), "2"):
        page = first.fetch()
        assert page is not None
        first.report_links(page[1], *links, names=(page[0], f"text {text}"))
    _archive(world)

    second = Crawl(world, since=first.job)
    second.run({})
    _sweep_until_idle(world)
    assert second.run({}) == ["/a"]


def test_crawl_archived_before_revisiting_is_done(world: World) -> None:
    first = Crawl(world)
    first.run(PREVIOUS_SITE)
    second = Crawl(world, since=first.job)
    second.run({})
    _archive(world)

    _sweep_until_idle(world)
    view = world.reader.job(second.job)
    assert view is not None
    assert view.done


def test_revisits_use_current_request_options(world: World) -> None:
    first = Crawl(world)
    first.run({"/": ["/a"]})
    options = RequestOptions(headers={"Authorization": "s3cret"})
    second = Crawl(
        world, spec={REQUEST_DIGEST_KEY: "aa"}, request=("aa", msgspec.json.encode(options).decode()), since=first.job
    )
    second.run({})
    _sweep_until_idle(world)

    (grant,) = world.poll(ALICE, want=1, facts=CRAWLER, partial=True).granted
    assert grant.task.urls == (f"{SITE}/a",)
    assert grant.task.request == options


def test_malformed_final_url_does_not_break_crawl(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    crawl.report_links(page[1], "/a", names=("no address",))

    assert crawl.run({"/a": ["/b"]}) == ["/a", "/b"]


def test_revisits_obey_current_rules(world: World) -> None:
    first = Crawl(world)
    first.run(PREVIOUS_SITE)
    second = Crawl(world, since=first.job, exclude=("/gone",), max_pages=3)

    second.run({"/": ["/a"]})
    _sweep_until_idle(world)

    assert second.run({}) == ["/b"]
    assert second.left_out() == {"excluded": 1, "max_pages": 1}


def test_cancelled_crawl_does_not_revisit(world: World) -> None:
    first = Crawl(world)
    first.run(PREVIOUS_SITE)
    second = Crawl(world, since=first.job)

    world.apply(Cancel(owner="owner", who="owner", job=second.job))
    _sweep_until_idle(world)

    assert second.run({}) == []
    view = world.reader.job(second.job)
    assert view is not None
    assert view.done


def test_since_last_selects_latest_finished_crawl_with_same_start(world: World) -> None:
    rules = CrawlRules(start=(f"{SITE}/",), since="last")
    assert CrawlReader(world.reader).crawl_before(rules, owner="owner") is None
    finished, cancelled, running = Crawl(world), Crawl(world), Crawl(world)
    while (page := finished.fetch()) is not None and page[1].task != finished.start:
        world.release(ALICE, page[1])
    assert page is not None
    finished.report_links(page[1])
    world.apply(Cancel(owner="owner", who="owner", job=cancelled.job))

    assert CrawlReader(world.reader).crawl_before(rules, owner="owner") == finished.job
    assert CrawlReader(world.reader).crawl_before(rules, owner="mallory") is None
    assert (
        CrawlReader(world.reader).crawl_before(msgspec.structs.replace(rules, start=(f"{SITE}/a",)), owner="owner")
        is None
    )
    named = msgspec.structs.replace(rules, since=running.job)
    assert CrawlReader(world.reader).crawl_before(named, owner="owner") == running.job
    assert CrawlReader(world.reader).crawl_before(named, owner="mallory") is None


def test_explain_url_reports_gone_page(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    world.complete(ALICE, page[1], is_gone=True)

    explanation = CrawlReader(world.reader).explain_url(f"{SITE}/", "owner")
    assert explanation is not None
    assert explanation.message == "it was in a previous crawl but no longer exists"
    assert not CrawlReader(world.reader).pages_before(crawl.job, [f"{SITE}/"])


def test_explain_url_reports_failed_page(world: World) -> None:
    crawl = Crawl(world)
    page = crawl.fetch()
    assert page is not None
    world.fail(ALICE, page[1], "http_4xx")

    explanation = CrawlReader(world.reader).explain_url(f"{SITE}/", "owner")
    assert explanation is not None
    assert explanation.message == "it failed, http_4xx"
