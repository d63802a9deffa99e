"""A site sees one client for one session, although several workers share the job."""

import itertools
import json
import time
from collections import Counter

import pytest

import swarm
from harness.crawls import start_crawl
from harness.scene import Scene
from harness.sites import open_site, redirect, reply
from swarm.apps.crawler.outputs.saving import default_rows
from swarm.client import Client
from swarm.wire import CrawlRules
from tests.acceptance.test_runspider import finish, start
from tests.acceptance.test_sites_wishes import page

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("one-client")]

AGENT = f"task-swarm/{swarm.__version__} (+https://bot.example/; root)"
BOOKS = [f"Book {number}" for number in range(18)]
WORKERS = ("alice", "bob", "carol")
SPIDER = """
import scrapy

class Books(scrapy.Spider):
    name = "books"
    start_urls = ["{url}/login"]

    def parse(self, response):
        yield scrapy.Request(response.urljoin("/"), method="POST", body="password=s3cret", callback=self.parse_list)

    def parse_list(self, response):
        yield from response.follow_all(css="a", callback=self.parse_book)

    def parse_book(self, response):
        yield {{"title": response.css("h1::text").get()}}
"""


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    with Scene(tmp_path_factory.mktemp("one-client")) as scene:
        options = ("--p2p", "off", "--allow-private", "on")
        root = scene.root(*options, "--host-rate", "0", "--contact", "https://bot.example/")
        for name in WORKERS:
            scene.worker(
                root, *options, "--slots", "1", "--contact", f"mailto:{name}@example.org", name=name, link=root.url
            )
        yield root


def build_library():
    """Return a site whose home page opens a session, which ends if its User-Agent changes."""
    sessions, numbers = {}, itertools.count()
    links = "".join(f'<a href="/book/{number}">{title}</a>' for number, title in enumerate(BOOKS))

    def open_session(request):
        cookie = f"session={next(numbers)}"
        sessions[cookie] = request.headers["user-agent"]
        return reply(links.encode(), headers={"Set-Cookie": cookie, "Content-Type": "text/html"})

    def show_book(request):
        cookie = request.headers.get("cookie")
        if sessions.get(cookie) != request.headers["user-agent"]:
            sessions.pop(cookie, None)
            return redirect("/login")
        title = BOOKS[int(request.target.removeprefix("/book/"))]
        return reply(f"<h1>{title}</h1>".encode(), headers={"Content-Type": "text/html"})

    books = {f"/book/{number}": show_book for number in range(len(BOOKS))}
    return {"/": open_session, "/login": reply(b"<p>Log in</p>", headers={"Content-Type": "text/html"}), **books}


def crawl_titles(root, site):
    with Client(root.url, root.operator_key) as client:
        job = start_crawl(client, CrawlRules(start=(f"{site.url}/",)), {"extract": {"title": "h1::text"}})
        root.api.wait_done(job)
        return Counter(row["title"] for result in client.results(job) for row in default_rows(result))


def check_identity(site):
    requests = [request for request in site.requests if request.target != "/robots.txt"]
    assert {request.headers["user-agent"] for request in requests} == {AGENT}
    contacts = {request.headers["from"] for request in requests}
    assert len(contacts) > 1
    assert contacts <= {f"{name}@example.org" for name in WORKERS}


def test_a_spider_keeps_its_session(root, tmp_path):
    with open_site(build_library()) as site:
        (tmp_path / "books.py").write_text(SPIDER.format(url=site.url))
        finish(start(root, tmp_path, str(tmp_path / "books.py"), "-O", str(tmp_path / "books.json")))

    assert Counter(item["title"] for item in json.loads((tmp_path / "books.json").read_text())) == Counter(BOOKS)
    check_identity(site)


def test_a_crawl_keeps_the_session_that_the_site_opens(root):
    with open_site(build_library()) as site:
        assert crawl_titles(root, site) == Counter(BOOKS)

    check_identity(site)


def test_all_workers_wait_as_the_site_asks(root):
    times = []

    def respond(request):
        times.append(time.monotonic())
        return reply(status=429, headers={"Retry-After": "2"}) if request.target == "/0" else reply(b"tea")

    with open_site({f"/{number}": respond for number in range(4)}) as site:
        root.api.wait_done(root.api.submit([page(f"{site.url}/0", max_attempts=1)])["job"])
        job = root.api.submit([page(f"{site.url}/{number}") for number in range(1, 4)])["job"]
        assert root.api.wait_done(job)["counts"] == {"completed": 3}

    assert times[1] - times[0] >= 2
