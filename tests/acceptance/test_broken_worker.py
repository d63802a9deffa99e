"""Some workers are behind a filter or are broken, and the job still has every row."""

from __future__ import annotations

import csv
import itertools
import json
import secrets
import signal
from collections import Counter
from collections.abc import Callable, Sequence

import pytest

from harness.forked_parsers import SERVER_VARIABLE
from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD, paying_on
from harness.preloaded import run
from harness.scene import Root, Scene, Worker, until
from harness.services.hardhat import Hardhat
from harness.services.kubo import running_kubo
from harness.simulation.filters import draw_words
from harness.sites import ReceivedRequest, Site, open_site, redirect, reply
from tests.seeds import list_combinations

PAGES = 45
HTML = {"Content-Type": "text/html"}
CONTACT = "carol@example.org"
OPTIONS = ("--p2p", "off", "--allow-private", "on")
FIELDS = ("-e", "title=h1::text", "-e", "price=.price::text")
SIGN_IN = reply(b"<html><body><h1>Sign in</h1><a href=/terms>Terms</a><a href=/help>Help</a></body></html>", 200, HTML)

Fault = Callable[[ReceivedRequest, Site], bytes]

NETWORK_FAULTS: dict[str, Fault] = {
    "redirect": lambda request, portal: redirect(f"{portal.url}/login"),
    "filter": lambda request, _: reply(f"<h1>Web page blocked</h1><p>{request.target}</p>".encode(), 200, HTML),
    "portal": lambda *_: reply(b"<html><body><h1>Sign in</h1></body></html>", 200, HTML),
    **{str(status): lambda *_, status=status: reply(b"No", status) for status in (403, 404, 451, 502, 511)},
}
INCIDENTS = itertools.count(4711)
CATEGORIES = itertools.cycle(["Shopping", "Alcohol"])
#: These have links or varying contents, as a site's own pages do.
DISGUISED_FAULTS: dict[str, Fault] = {
    "links": lambda request, _: reply(
        f"<h1>Web page blocked</h1><p>{request.target}</p><a href=/terms>Terms</a><a href=/help>Help</a>".encode(),
        200,
        HTML,
    ),
    "counter": lambda *_: reply(f"<h1>Web page blocked (incident {next(INCIDENTS)})</h1>".encode(), 200, HTML),
    "categories": lambda *_: reply(f"<h1>Blocked: {next(CATEGORIES)}</h1>".encode(), 200, HTML),
    "token": lambda _, portal: redirect(f"{portal.url}/welcome"),
}
#: The parser exits at once, or only when it is connected to a worker.
BROKEN_PARSER = """
import os, stat, sys
if "swarm.apps.crawler.parsing.parser_process" in sys.orig_argv and ({always} or stat.S_ISSOCK(os.fstat(0).st_mode)):
    os.kill(os.getpid(), 9)
"""


def serve_welcome(_: ReceivedRequest) -> bytes:
    form = f'<form><input name="token" value="{secrets.token_hex()}"></form>'
    return reply(f"<html><body>{form}<p>{'Welcome. ' * 600}</p></body></html>".encode(), 200, HTML)


def serve_shop(scene: Scene, fault: Fault | None, *, padding: int = 0, filters_first: bool = False) -> Site:
    """Serve a shop. The fault replaces Carol's products, or else every page of the first visitor."""
    visitors: list[str] = []
    portal = scene.closing.enter_context(open_site({"/login": SIGN_IN, "/welcome": serve_welcome}))

    def serve(request: ReceivedRequest) -> bytes:
        is_home = request.target == "/"
        contact = request.headers.get("from") or request.headers["user-agent"]
        visitors.append(contact)
        if fault and (contact == visitors[0] if filters_first else CONTACT in contact and not is_home):
            return fault(request, portal)
        if is_home:
            body = "".join(f'<a href="/p/{number}">Jug</a>' for number in range(PAGES))
        else:
            number = request.target.removeprefix("/p/")
            body = f'<h1>Jug {number}</h1><b class="price">{number}.50</b><!--{" " * padding}-->'
        return reply(f"<html><body>{body}</body></html>".encode(), 200, HTML)

    return scene.closing.enter_context(open_site(dict.fromkeys(["/", *(f"/p/{n}" for n in range(PAGES))], serve)))


def scrape(scene: Scene, root: Root, site: Site, command: str, *options: str) -> str:
    """Run a job, check its rows, and return its messages."""
    table = scene.directory / f"{site.port}.csv"
    urls = scene.directory / "urls.txt"
    urls.write_text("".join(f"{site.url}/p/{number}\n" for number in range(PAGES)))
    source = site.url if command == "crawl" else str(urls)
    env = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}
    job = scene.start(f"job-{site.port}", ["swarm", command, source, *FIELDS, "-o", str(table), *options], env=env)

    assert job.wait(TEST_TIMEOUT_S) == 0, job.tail()
    rows = Counter((row["title"], row["price"]) for row in csv.DictReader(table.read_text().splitlines()))
    assert rows == {(f"Jug {number}", f"{number}.50"): 1 for number in range(PAGES)}
    return " ".join(job.log.read_text().split())


def wait_for_polls(root: Root) -> None:
    """A worker is listed before its first poll, but gets its share of the pages only afterwards."""
    until(lambda: all(worker.get("kinds") for worker in root.api.workers()), "every worker's first poll")


def start_workers(scene: Scene, root: Root, *options: str, env: dict[str, str] | None = None) -> Sequence[Worker]:
    carol = scene.worker(root, *OPTIONS, "--name", "carol", "--contact", CONTACT, *options, name="carol", env=env)
    others = scene.workers(root, *OPTIONS, names=["alice", "bob"])
    wait_for_polls(root)
    return [carol, *others]


def run_paid_jobs(
    scene: Scene, hardhat: Hardhat, jobs: Sequence[tuple[str, Site]], *options: str, env: dict[str, str] | None = None
) -> Worker:
    """Check that each job is right, that it names the broken worker, and that only right pages are paid."""
    kubo = scene.closing.enter_context(running_kubo(scene.directory / "kubo"))
    with paying_on(hardhat, scene.directory) as paid:
        root = scene.root(*paid.options, *OPTIONS, "--host-rate", "8", "--ipfs", kubo.multiaddr)
        carol, alice, bob = start_workers(scene, root, *options, env=env)
        for command, site in jobs:
            messages = scrape(scene, root, site, command, "--reward", f"{REWARD}wei", "--budget", f"{50 * REWARD}wei")
            assert "worker carol was excluded from the site" in messages

        tasks = [
            task for job in root.api.call("GET", "/v1/jobs").ok()["items"] for task in root.api.tasks_of(job["id"])
        ]
        homes = [task for task in tasks if task["urls"][0].count("/") == 3]
        carols = sum(root.api.history(task["id"])[-1]["who"].startswith(carol.address) for task in homes)
        expected = [carols * REWARD, (PAGES * len(jobs) + len(homes) - carols) * REWARD]

        def read_balances() -> list[int]:
            return [paid.ether(carol.address), paid.ether(alice.address) + paid.ether(bob.address)]

        until(lambda: sum(read_balances()) >= sum(expected), "the rewards", guard=[root.process])
        assert read_balances() == expected
        assert root.api.count_credit() == len(tasks)
    return carol


@pytest.mark.kubo
def test_filtered_worker_gets_no_row_and_no_reward_accepted(scene: Scene, hardhat: Hardhat) -> None:
    jobs = [("submit", serve_shop(scene, NETWORK_FAULTS["filter"]))]

    carol = run_paid_jobs(scene, hardhat, jobs)

    until(lambda: json.loads((carol.data / "status.json").read_text()).get("faults"), "the worker's status")
    status = " ".join(run("swarm-worker", "status", "--data", str(carol.data)).stdout.split())
    assert f"this worker gets no pages of 127.0.0.1:{jobs[0][1].port}: carol got the same page" in status
    assert "carol got the same page" in " ".join(scene.swarm("status").split())


@pytest.mark.exhaustive
@pytest.mark.kubo
@pytest.mark.parametrize("fault", NETWORK_FAULTS)
def test_each_response_of_a_filter(scene: Scene, hardhat: Hardhat, fault: str) -> None:
    jobs = [(command, serve_shop(scene, NETWORK_FAULTS[fault])) for command in ("crawl", "submit")]
    run_paid_jobs(scene, hardhat, jobs)


@pytest.mark.exhaustive
@pytest.mark.kubo
@pytest.mark.parametrize("fault", ["small limit", "killed parser", "no parser"])
def test_each_fault_of_the_worker_itself(scene: Scene, hardhat: Hardhat, fault: str) -> None:
    if fault == "small limit":
        run_paid_jobs(scene, hardhat, [("crawl", serve_shop(scene, None, padding=200_000))], "--max-body", "100kB")
        return
    (scene.directory / "sitecustomize.py").write_text(BROKEN_PARSER.format(always=fault == "no parser"))
    env = {SERVER_VARIABLE: "", "PYTHONPATH": str(scene.directory)}
    run_paid_jobs(scene, hardhat, [("crawl", serve_shop(scene, None))], env=env)


@pytest.mark.slow
@pytest.mark.parametrize(
    "fault",
    ["redirect", *(pytest.param(name, marks=pytest.mark.exhaustive) for name in ("portal", "403", "links", "token"))],
)
def test_start_page_from_a_filter_is_fetched_again(scene: Scene, fault: str) -> None:
    root = scene.root(*OPTIONS, "--host-rate", "40")
    for name in ("alice", "bob"):
        scene.worker(root, *OPTIONS, "--contact", f"{name}@example.org", name=name)
    wait_for_polls(root)
    site = serve_shop(scene, (NETWORK_FAULTS | DISGUISED_FAULTS)[fault], filters_first=True)

    scrape(scene, root, site, "crawl")

    assert site.paths.count("/") == 2 or fault == "403"  # the worker requests it again to detect a ban


@pytest.mark.slow
def test_crawl_does_not_end_on_a_start_page_that_one_worker_has_seen(scene: Scene) -> None:
    root = scene.root(*OPTIONS, "--host-rate", "40")
    for name in ("alice", "bob", "carol"):
        scene.worker(root, *OPTIONS, "--contact", f"{name}@example.org", name=name)
    wait_for_polls(root)
    env = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}

    def crawl(pages: dict[str, str], notice: str = "") -> tuple[list[str], int]:
        """Return the titles and the number of requests for the start page. The first visitor gets the notice."""
        visitors: list[str] = []

        def serve(request: ReceivedRequest) -> bytes:
            visitors.append(request.headers.get("from") or request.headers["user-agent"])
            body = notice if notice and visitors[-1] == visitors[0] else f"<html>{pages[request.target]}</html>"
            return reply(body.encode(), 200, HTML)

        site = scene.closing.enter_context(open_site(dict.fromkeys(pages, serve)))
        table = scene.directory / f"{site.port}.csv"
        command = ["swarm", "crawl", site.url, "-e", "title=title::text", "-o", str(table)]
        job = scene.start(f"job-{site.port}", command, env=env)
        assert job.wait(TEST_TIMEOUT_S) == 0, job.tail()
        return sorted(row["title"] for row in csv.DictReader(table.read_text().splitlines())), site.paths.count("/")

    shop = {"/": "<title>Shop</title><a href=/jug>Jug</a>", "/jug": "<title>Jug</title><a href=/>Shop</a>"}
    notice = "<title>Web Page Blocked</title><h1>Ask your administrator</h1>"

    assert crawl(shop, notice)[0] == ["Jug", "Shop"]
    assert crawl(shop, f"{notice}<a href=/terms>Terms</a>")[0] == ["Jug", "Shop"]
    assert crawl({"/": "<title>Shop</title>"}) == (["Shop"], 3)  # every worker confirms a short page


def start_swarm(scene: Scene, *, rate: int = 20) -> Root:
    root = scene.root(*OPTIONS, "--host-rate", str(rate))
    start_workers(scene, root)
    return root


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "fault"),
    [
        ("crawl", "links"),
        pytest.param("submit", "counter", marks=pytest.mark.exhaustive),
        pytest.param("crawl", "categories", marks=pytest.mark.exhaustive),
        pytest.param("crawl", "token", marks=pytest.mark.exhaustive),
    ],
)
def test_notice_that_resembles_a_page_of_the_site_is_not_accepted(scene: Scene, command: str, fault: str) -> None:
    root = start_swarm(scene, rate=8)

    messages = scrape(scene, root, serve_shop(scene, DISGUISED_FAULTS[fault]), command)

    assert "worker carol was excluded from the site" in messages


@pytest.mark.exhaustive
@pytest.mark.parametrize("command", ["crawl", "submit"])
def test_ban_that_begins_during_a_job_fails_no_page(scene: Scene, command: str) -> None:
    requests = itertools.count()

    def ban_later(request: ReceivedRequest, _: Site) -> bytes:
        number = request.target.removeprefix("/p/")
        if next(requests) >= 3:
            return reply(b"No", 403)
        return reply(
            f'<html><body><h1>Jug {number}</h1><b class="price">{number}.50</b>'.encode() + b"</body></html>", 200, HTML
        )

    root = start_swarm(scene)
    scrape(scene, root, serve_shop(scene, ban_later), command)


@pytest.mark.slow
def test_post_that_has_reached_the_site_is_not_sent_again(scene: Scene) -> None:
    def serve(request: ReceivedRequest) -> bytes:
        if CONTACT in (request.headers.get("from") or request.headers["user-agent"]):
            return reply(b"Conflict", 409)
        return reply(b"<html><body><h1>Thanks</h1></body></html>", 200, HTML)

    paths = [f"/order/{number}" for number in range(18)]
    site = scene.closing.enter_context(open_site(dict.fromkeys(paths, serve)))
    root = start_swarm(scene)
    urls = scene.directory / "urls.txt"
    urls.write_text("".join(f"{site.url}{path}\n" for path in paths))
    env = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}
    command = ["swarm", "submit", str(urls), *FIELDS, "--body", "jugs=1", "-o", str(scene.directory / "orders.csv")]

    job = scene.start("orders", command, env=env)
    job.wait(TEST_TIMEOUT_S)

    assert sorted(path for path in site.paths if path in paths) == sorted(paths), job.tail()
    assert "409" in job.log.read_text()


def serve_by_contact(scene: Scene, serve: Callable[[str, int], bytes | None]) -> Site:
    """Serve the shop. ``serve`` may replace a product, given the visitor's name and the product's number."""

    def respond(request: ReceivedRequest) -> bytes:
        if request.target == "/":
            return reply_html("".join(f'<a href="/p/{number}">Jug</a>' for number in range(PAGES)))
        number = int(request.target.removeprefix("/p/"))
        contact = request.headers.get("from") or request.headers["user-agent"]
        name = next(name for name in NAMES if f"{name}@" in contact)
        return serve(name, number) or reply_product(number)

    return scene.closing.enter_context(open_site(dict.fromkeys(["/", *(f"/p/{n}" for n in range(PAGES))], respond)))


def reply_html(body: str) -> bytes:
    return reply(f"<html><body>{body}</body></html>".encode(), 200, HTML)


def reply_product(number: int, before: str = "") -> bytes:
    return reply_html(f'{before}<h1>Jug {number}</h1><b class="price">{number}.50</b>')


def start_named(scene: Scene, root: Root, names: Sequence[str], *last_options: str) -> list[Worker]:
    workers = [
        scene.worker(root, *OPTIONS, "--name", name, "--contact", f"{name}@example.org", *options, name=name)
        for name, options in zip(names, [*[()] * (len(names) - 1), last_options], strict=True)
    ]
    wait_for_polls(root)
    return workers


NAMES = ["alice", "bob", "carol"]
NOTICES: dict[str, Callable[[int], bytes | None]] = {
    "reference": lambda _: reply_html(f"<h1>Access denied (ref {next(INCIDENTS)})</h1>"),
    "category": lambda _: reply_html(f"<h1>Blocked: category {secrets.choice(['games', 'news', 'shops'])}</h1>"),
    "every fourth": lambda number: None if number % 4 else reply_html("<h1>Access denied</h1>"),
    "fixed": lambda _: reply_html("<h1>Access denied</h1>"),
    "410": lambda _: reply(b"Gone", 410),
}
BANNERS = {
    "alice": "<nav><ul><li>Free delivery this week</li></ul></nav>",
    "bob": "<dialog><form><p>We use cookies to improve our services. You can reject them.</p></form></dialog>",
    "carol": "<table><tr><td>Diese Seite verwendet Cookies und andere Dienste</td></tr></table>",
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("workers", "command", "notice"), list_combinations([3, 2], ["submit", "crawl"], list(NOTICES))
)
def test_one_healthy_worker_is_enough(scene: Scene, workers: int, command: str, notice: str) -> None:
    root = scene.root(*OPTIONS, "--host-rate", "20")
    start_named(scene, root, NAMES[:workers])
    site = serve_by_contact(scene, lambda name, number: None if name == "alice" else NOTICES[notice](number))

    scrape(scene, root, site, command)


@pytest.mark.exhaustive
@pytest.mark.parametrize("fault", ["regional site", "small limit", "low bandwidth"])
def test_one_of_two_workers_costs_no_row(scene: Scene, fault: str) -> None:
    root = scene.root(*OPTIONS, "--host-rate", "8")
    options = {"small limit": ("--max-body", "50kB"), "low bandwidth": ("--bandwidth", "20kB/s")}.get(fault, ())
    start_named(scene, root, NAMES[:2], *options)
    regional = serve_by_contact(scene, lambda *_: None)

    def serve(name: str, number: int) -> bytes | None:
        if options:
            return reply_product(number, f"<!--{secrets.token_hex(120_000)}-->")
        return redirect(f"{regional.url}/p/{number}") if name == "bob" else None

    scrape(scene, root, serve_by_contact(scene, serve), "crawl")


@pytest.mark.kubo
@pytest.mark.parametrize("case", ["two filters", "banners"])
def test_each_first_fetch_is_paid_unless_it_is_refuted(scene: Scene, hardhat: Hardhat, case: str) -> None:
    firsts: dict[int, str] = {}

    def serve(name: str, number: int) -> bytes | None:
        if case == "two filters" and name != "alice":
            return NOTICES["reference"](number)
        firsts.setdefault(number, name)
        return reply_product(number, BANNERS[name])

    site = serve_by_contact(scene, serve)
    kubo = scene.closing.enter_context(running_kubo(scene.directory / "kubo"))
    with paying_on(hardhat, scene.directory) as paid:
        root = scene.root(*paid.options, *OPTIONS, "--host-rate", "8", "--ipfs", kubo.multiaddr)
        workers = start_named(scene, root, NAMES)

        scrape(scene, root, site, "submit", "--reward", f"{REWARD}wei", "--budget", f"{PAGES * REWARD}wei")

        until(lambda: sum(paid.ether(worker.address) for worker in workers) >= PAGES * REWARD, "the rewards")
        earned = Counter(firsts.values())
        assert [paid.ether(worker.address) for worker in workers] == [earned[name] * REWARD for name in NAMES]
    if case == "banners":
        assert min(earned[name] for name in NAMES) >= PAGES // 5
        assert sum(path.startswith("/p/") for path in site.paths) <= PAGES + 8


@pytest.mark.slow
def test_worker_that_is_stopped_waits_for_its_held_pages(scene: Scene) -> None:
    root = scene.root(*OPTIONS, "--host-rate", "5")
    _, bob = start_named(scene, root, NAMES[:2], "--grace", "60s")
    firsts: dict[int, str] = {}

    def serve(name: str, number: int) -> bytes:
        if number not in firsts and name == "bob" and list(firsts.values()).count(name) == 2:
            bob.process.signal(signal.SIGTERM)
        firsts.setdefault(number, name)
        return reply_product(number, f"<p>{draw_words(f'article {number}', 80)}</p>")

    scrape(scene, root, serve_by_contact(scene, serve), "submit")

    assert bob.process.wait(TEST_TIMEOUT_S) == 0
    (job,) = root.api.call("GET", "/v1/jobs").ok()["items"]
    ends = [root.api.history(task["id"])[-1] for task in root.api.tasks_of(job["id"])]
    assert sum(end["who"].startswith(bob.address) for end in ends) == list(firsts.values()).count("bob") >= 3


@pytest.mark.slow
def test_verdict_quotes_both_versions_if_nothing_decides(scene: Scene) -> None:
    root = scene.root(*OPTIONS, "--host-rate", "20")
    start_named(scene, root, NAMES[:2])
    site = serve_by_contact(scene, lambda name, _: reply_html(f"<h1>{'Tea' if name == 'bob' else 'Milk'}</h1>"))
    urls = scene.directory / "urls.txt"
    urls.write_text(f"{site.url}/p/1\n{site.url}/p/2\n")
    env = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}

    job = scene.start("job", ["swarm", "submit", str(urls), *FIELDS[:2], "-o", str(scene.directory / "a.csv")], env=env)

    assert job.wait(TEST_TIMEOUT_S) == 4, job.tail()
    messages = job.log.read_text()
    assert [word in messages for word in ('"Tea"', '"Milk"', "alice", "bob")] == [True, True, False, False], messages
