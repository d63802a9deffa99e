"""A job with a login returns members' rows or says that it may not have, and has no warning if the site is healthy.

The login, the worker's cookies, the executor, the ledger and the report are real. Set ``VERDICT_SEEDS`` to try more
sites. ``test_generated_verdicts.py`` has the same property for crawls without a login.
"""

import os
import random
import re
from collections.abc import Mapping
from contextlib import closing
from functools import partial
from typing import NamedTuple

import attrs
import pytest
from msgspec.structs import replace

from harness.ledger import ALICE, CID, World, new_task
from harness.sites import open_site, redirect, reply
from rendezvous.apps.crawler.ledger.cookies import SaveCookies
from rendezvous.apps.crawler.ledger.logins import FinishLogin, LoginOrder, RequestSession
from rendezvous.ledger.models.ops import LeaseRef
from swarm.apps.crawler.executors.direct import log_in_directly, open_direct_fetcher
from swarm.apps.crawler.executors.scrape import Scrape
from swarm.apps.crawler.parsing.parser import open_parser
from swarm.apps.crawler.reports.builder import ReportBuilder
from swarm.apps.crawler.web.fetcher import FetchSettings
from swarm.apps.crawler.web.gate import OPEN
from swarm.apps.crawler.worker.cookies import SharedCookies
from swarm.apps.crawler.worker.login_watch import LoginWatch
from swarm.client.results import Result
from swarm.content.losses import LossLog
from swarm.content.manifest import Manifest
from swarm.executors.base import TaskFailed, Tools
from swarm.model import Status
from swarm.protocol.agent import user_agent
from swarm.wire import REQUEST_DIGEST_KEY, Login, RequestOptions, encode
from tests.swarm.apps.crawler.access.login_sites import GUEST_PRICE, MEMBER_PRICE, NAME, PASSWORD, SECRET, html
from tests.swarm.apps.crawler.access.test_login import read_page
from tests.swarm.apps.crawler.executors.test_executors import Store

SEEDS = int(os.environ.get("VERDICT_SEEDS", "10"))
SETTINGS = FetchSettings(allow_private=True)
SPEC = {"extract": {"price": ".price::text"}}


class Language(NamedTuple):
    login: str
    label: str
    expired: str
    refused: str


LANGUAGES = (
    Language("/login", "Log in", "Your session has expired", "4 attempts left"),
    Language("/giris", "Giriş yap", "Oturum sona erdi", "4 deneme hakkınız kaldı"),
    Language("/kirjaudu", "Kirjaudu", "Istunto on vanhentunut", "4 yritystä jäljellä"),
    Language("/index.php?action=denglu", "登录", "会话已过期", "还可以尝试4次"),
    Language("/vhod", "Войти", "Сеанс истёк", "Осталось 4 попытки"),
)
#: What members' pages have, and whether guests' pages link to the login page.
HEADERS = {
    "check": ("<b class=me>Ada</b>", True),
    "logout": ("<a href=/logout><img></a>", False),
    "login link": ("", True),
    "prices": ("", False),
}
#: Responses that are the same for everybody.
OTHER_PAGES = {
    "/stock.json": reply(b'{"stock": 3}', headers={"Content-Type": "application/json"}),
    "/terms.pdf": reply(b"%PDF-1.7", headers={"Content-Type": "application/pdf"}),
    "/print": html("<article><h1>Terms</h1></article>"),
}


@attrs.define
class Club(Mapping):
    """A site with public products, whose prices are lower for members."""

    language: Language = LANGUAGES[0]
    header: str = "check"
    size: int = 5
    #: The first session ends when this product is requested.
    expires_at: int | None = None
    is_locked_after_expiry: bool = False
    #: These products are served from a cache, as for guests.
    cached: tuple = ()
    #: Besides the session, the login sets these cookies, which members need too.
    login_cookies: dict = attrs.field(factory=dict)
    #: The size of the cookie that each product sets.
    tracker_bytes: int = 0
    #: What ends that cookie's name on each product, instead of the product's number.
    tracker_names: str = ""
    #: The session works only for the program that logged in.
    is_bound_to_root: bool = False
    #: The login leads to a page for members, and the products are the same for guests.
    has_orders: bool = False
    #: The page for members has a link to log out.
    has_logout_link: bool = False
    #: Once this product has been served, the site returns 503.
    busy_after: int | None = None
    passwords: int = 0
    _is_busy: bool = False
    _session: str = "none"

    def __getitem__(self, target):
        return self._respond

    def __iter__(self):
        return iter(())

    def __len__(self):
        return 0

    def _respond(self, request):
        if request.target == self.language.login:
            return self._log_in(request)
        if request.target == "/blog":
            return html(f"<div class=blog><a href='{self.language.login}'>{self.language.label}</a><h1>News</h1></div>")
        if request.target == "/orders" and self.has_orders:
            is_member = f"sid={self._session}" in request.headers.get("cookie", "")
            links = "".join(f"<a href=/p/{number}>Tea</a>" for number in range(5))
            links += "<a href=/logout>Log out</a>" if self.has_logout_link else ""
            return html(f"<h1>Orders</h1>{links}") if is_member else redirect(self.language.login)
        if match := re.fullmatch(r"/p/(\d+)", request.target):
            if self.is_bound_to_root and "root" not in request.headers["user-agent"]:
                return self._show_product(int(match[1]), [])
            return self._show_product(int(match[1]), request.headers.get("cookie", "").split("; "))
        return OTHER_PAGES.get(request.target, html("", 404))

    def _log_in(self, request):
        if not request.body:
            return with_cookies(html(f"<form method=post>{NAME}{SECRET}</form>"), dict.fromkeys("abcd", "1"))
        self.passwords += 1
        if PASSWORD.encode() not in request.body or (self.is_locked_after_expiry and self.passwords > 1):
            return with_cookies(redirect("/print"), {"tries": "1"})
        self._session = f"s{self.passwords}"
        return with_cookies(
            redirect("/orders" if self.has_orders else "/print"), {"sid": self._session, **self.login_cookies}
        )

    def _show_product(self, number, cookies):
        if self._is_busy:
            return html("", 503)
        self._is_busy = number == self.busy_after
        if number == self.expires_at and self._session == "s1":
            self._session = "none"
        needed = {"sid": self._session, **self.login_cookies}
        is_member = number not in self.cached and all(f"{name}={value}" in cookies for name, value in needed.items())
        header, has_link = HEADERS[self.header]
        notice = ""
        if not is_member:
            header = f"<a href='{self.language.login}'>{self.language.label}</a>" if has_link else ""
            notice = self.language.expired if any(one.startswith("sid=") for one in cookies) else ""
            notice = self.language.refused if "tries=1" in cookies else notice
        price = MEMBER_PRICE if is_member and not self.has_orders else GUEST_PRICE
        link = f"<a class=next href=/p/{number + 1}></a>" if number + 1 < self.size else ""
        page = html(f"<nav>{header}</nav><main><i>{notice}</i><h1>Tea {number}</h1><p class=price>{price}</p>{link}")
        suffix = self.tracker_names[number] if self.tracker_names else number
        return with_cookies(page, {f"seen{suffix}": "x" * self.tracker_bytes} if self.tracker_bytes else {})


def with_cookies(response, cookies):
    lines = "".join(f"\r\nSet-Cookie: {name}={value}; Path=/" for name, value in cookies.items())
    return response.replace(b"\r\n", f"{lines}\r\n".encode(), 1)


class Outcome(NamedTuple):
    prices: list
    #: The counts of the gaps.
    alarms: dict
    requests: int


@attrs.frozen
class Swarm:
    world: World
    parser: object
    #: The User-Agent that the root passes on with the session.
    agent: str | None = None

    async def run(self, club, *, password=PASSWORD, other_pages=()):
        """Scrape the club's products in order, with the other pages after the first."""
        with open_site(club) as site:
            first, *others = (f"/p/{number}" for number in range(club.size))
            check = ".me" if club.header == "check" else None
            login = Login(site.url + club.language.login, {"user": "ada", "pw": password}, check=check)
            spec = {**SPEC, REQUEST_DIGEST_KEY: "digest"}
            paths = (first, *other_pages, *others)
            tasks = [new_task(host=f"127.0.0.1:{site.port}", urls=(site.url + path,), spec=spec) for path in paths]
            ids = self.world.submit(
                *tasks, request=("digest", encode(RequestOptions(login=login)).decode()), trust_all_workers=True
            )
            job = self.world.task(ids[0]).job
            builder = ReportBuilder(self.world.reader.job(job))
            watch = LoginWatch(self.parser)
            prices = []
            async with open_direct_fetcher(SETTINGS, role="test") as fetcher:
                for _ in tasks:
                    (grant,) = self.world.poll(ALICE, want=1, partial=True).granted
                    builder.add(result := await self._run_task(grant, fetcher, watch))
                    prices += [row["price"] for row in result.records if row["price"]]
        builder.job = self.world.reader.job(job)
        alarms = {finding.code: finding.count for finding in builder.build().gaps}
        return Outcome(prices, alarms, len(site.requests))

    async def _run_task(self, grant, fetcher, watch):
        task = replace(grant.task, spec=SPEC)
        lease = LeaseRef(task.id, grant.fence)
        store = Store()
        losses = LossLog()
        cookies = SharedCookies(grant, self._save_cookies, self._get_session, losses=losses, watch=watch)
        fetch = partial(cookies.fetch, partial(fetcher.get, options=task.request))
        tools = Tools(fetch=fetch, store=store.put, worker="alice", parser=self.parser, losses=losses)
        try:
            outcomes = (await Scrape().run(task, tools)).outcomes
        except TaskFailed as exc:
            self.world.fail(ALICE, lease, exc.reason, retryable=False)
            return Result(task=task.id, urls=task.urls, status=Status.FAILED, reason=exc.reason, detail=exc.detail)
        self.world.complete(ALICE, lease)
        manifest = Manifest(task=task.id, worker="alice", kind=task.kind, outcomes=outcomes)
        records = tuple(store.records(outcomes[0].records))
        return Result(
            task=task.id, urls=task.urls, status=Status.COMPLETED, cid=CID, manifest=manifest, records=records
        )

    async def _save_cookies(self, task, update):
        return self.world.apply(
            SaveCookies(worker=ALICE, task=task, fence=update.fence, cookies=update.cookies)
        ).dropped

    async def _get_session(self, task, request):
        operation = RequestSession(worker=ALICE, task=task, fence=request.fence, expired=request.expired)
        order = self.world.apply(operation)
        if not isinstance(order, LoginOrder):
            return order
        try:
            session = await log_in_directly(
                SETTINGS, order.options, role="root", page_url=order.page_url, read_page=read_page, gate=OPEN
            )
            outcome = session._asdict() | {"cookies": session.cookies.list_all()}
        except TaskFailed as exc:
            outcome = {"error": exc.detail}
        self.world.apply(FinishLogin(job=order.job, digest=order.digest, host=order.host, agent=self.agent, **outcome))
        return self.world.apply(operation)


@pytest.fixture
async def swarm(tmp_path):
    with closing(World(tmp_path / "ledger.sqlite")) as world:
        async with open_parser(max_processes=1) as parser:
            yield Swarm(world, parser)


@pytest.mark.slow
async def test_rows_are_those_of_members_or_the_report_says_otherwise(swarm):
    for seed in range(SEEDS):
        rng = random.Random(seed)
        create = partial(Club, language=LANGUAGES[seed % len(LANGUAGES)], header=[*HEADERS][seed % len(HEADERS)])
        other_pages = rng.sample([*OTHER_PAGES, "/blog"], 2)
        expires_at = rng.randint(1, 4)

        club = create(expires_at=rng.choice((expires_at, expires_at, None)))
        outcome = await swarm.run(club, other_pages=other_pages)
        assert (outcome.prices, outcome.alarms) == ([MEMBER_PRICE] * club.size, {}), club
        assert club.passwords == (1 if club.expires_at is None else 2), club

        club = create(expires_at=expires_at, is_locked_after_expiry=True)
        outcome = await swarm.run(club)
        assert outcome.alarms.keys() & {"login_failed", "login_unverified"}, club
        assert club.passwords == 2, club

        club = create()
        outcome = await swarm.run(club, password="guess")
        assert outcome.alarms.keys() & {"login_failed", "login_unverified"}, club
        assert club.passwords == 1, club


async def test_guests_pages_in_a_valid_session_are_reported(swarm):
    club = Club(cached=(2, 3, 4))
    assert (await swarm.run(club)).alarms == {"guest_pages": 3}
    assert club.passwords == 1


async def test_page_is_not_accepted_while_the_session_cannot_be_checked(swarm):
    outcome = await swarm.run(Club(size=3, cached=(2,), busy_after=2))
    assert outcome.prices == [MEMBER_PRICE] * 2
    assert outcome.alarms == {"http_5xx": 1, "unfinished": 1}  # it is retried


async def test_session_that_workers_cannot_use_is_a_gap_and_is_not_requested_for_every_page(swarm):
    club = Club(size=8, is_bound_to_root=True)
    outcome = await swarm.run(club)
    assert (outcome.prices, outcome.alarms, club.passwords) == ([], {"session_lost": 8}, 1)


@pytest.mark.slow
async def test_workers_send_the_user_agent_that_logged_in(swarm):
    swarm = attrs.evolve(swarm, agent=user_agent("https://bot.example/", role="root"))
    outcome = await swarm.run(Club(is_bound_to_root=True, expires_at=3))
    assert (outcome.prices, outcome.alarms) == ([MEMBER_PRICE] * 5, {})


@pytest.mark.slow
async def test_root_cannot_make_workers_pose_as_a_browser(swarm):
    outcome = await attrs.evolve(swarm, agent="Mozilla/5.0 (root)").run(Club(is_bound_to_root=True))
    assert outcome.alarms == {"session_lost": 5}


async def test_login_is_verified_by_the_page_that_it_leads_to(swarm):
    club = Club(header="prices", has_orders=True, has_logout_link=True, expires_at=2)
    assert ((await swarm.run(club)).alarms, club.passwords) == ({}, 2)


async def test_unverified_login_is_not_repeated_for_a_closed_page(swarm, monkeypatch):
    monkeypatch.setitem(OTHER_PAGES, "/orders", redirect("/login"))
    club = Club(header="prices")
    outcome = await swarm.run(club, password="guess", other_pages=["/orders"])
    assert (outcome.alarms, club.passwords) == ({"login_required": 1, "login_unverified": 1}, 1)


@pytest.mark.slow
async def test_unverified_login_is_repeated_if_it_led_to_a_page_for_members(swarm):
    for password, alarms, passwords in ((PASSWORD, set(), 2), ("guess", {"login_required"}, 1)):
        club = Club(header="prices", size=2, has_orders=True, expires_at=1)
        outcome = await swarm.run(club, password=password, other_pages=["/p/1", "/orders"])
        assert (outcome.alarms.keys(), club.passwords) == ({"login_unverified", *alarms}, passwords)


@pytest.mark.slow
async def test_pages_without_the_evidence_are_checked_less_often_but_reported_after_an_expiry(swarm):
    outcome = await swarm.run(Club(header="prices", size=40, expires_at=34))
    assert outcome.prices.count(GUEST_PRICE) == 3
    assert outcome.alarms == {"unchecked_session": 3}
    assert outcome.requests < 90


@pytest.mark.slow
async def test_cookies_of_a_login_are_never_evicted(swarm):
    chunks = {"authC1": "x" * 4_000, "authC2": "y" * 3_300, "e": "1", "f": "1"}
    outcome = await swarm.run(Club(login_cookies=chunks))
    assert (outcome.prices, outcome.alarms) == ([MEMBER_PRICE] * 5, {})

    outcome = await swarm.run(Club(login_cookies=chunks, size=10, tracker_bytes=100))
    assert (outcome.prices, outcome.alarms) == ([MEMBER_PRICE] * 10, {})

    outcome = await swarm.run(Club(login_cookies=chunks, size=10, tracker_bytes=100, tracker_names="klmnopqrst"))
    assert (outcome.prices, outcome.alarms) == ([MEMBER_PRICE] * 10, {"dropped_cookies": 1})


async def test_login_is_tested_with_the_cookies_that_workers_receive(swarm):
    outcome = await swarm.run(Club(login_cookies={"n" * 300: "1"}))
    assert outcome.alarms == {"login_failed": 5}
