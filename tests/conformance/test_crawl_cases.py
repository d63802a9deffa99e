"""Sites on which crawls lost rows, gave wrong ones or never ended, crawled by a real root and worker."""

import contextlib
import hashlib
import itertools
import random
import re
import sqlite3
from collections import Counter
from datetime import UTC, date, datetime, timedelta

import attrs
import httpx
import pytest

from harness.crawls import start_crawl
from harness.kind_sites import MISSING, WORDS, XML, Response, RunningSite, SiteModel, open_sites, urlset
from harness.patience import TEST_TIMEOUT_S
from harness.preloaded import run as run_command
from harness.scene import Scene
from swarm.apps.crawler.crawling import crawl as crawl_from_python
from swarm.apps.crawler.jobs.crawls import normalize_start_urls
from swarm.apps.crawler.outputs.rows import rows_of
from swarm.apps.crawler.outputs.saving import default_rows, save
from swarm.apps.crawler.reports.builder import read_report
from swarm.apps.crawler.reports.decisions import exit_code
from swarm.cli.crawling.crawl_summary import print_crawl_summary
from swarm.cli.crawling.link_graph import LinkGraph
from swarm.cli.output import counts_text
from swarm.client import Client
from swarm.client.jobs.report import JobReport
from swarm.errors import SwarmError
from swarm.wire import CrawlRules, RequestOptions
from tests.pdf_files import SCAN, build_pdf, show
from tests.seeds import list_seeds

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("crawl-cases")]


def html(body, *links):
    return Response((body + "".join(f' <a href="{link}">link</a>' for link in links)).encode())


@attrs.frozen
class Run:
    client: Client
    job: str
    served: RunningSite
    report: JobReport
    rows: list[str]
    summary: str

    @property
    def skipped(self):
        return self.client.job(self.job).crawl.left_out

    @property
    def requests(self):
        return self.served.requests.total()

    @property
    def is_complete(self):
        return Counter(self.rows) == Counter(self.served.site.titles)

    @property
    def passes_strict(self):
        return not exit_code(self.report, strict=True)

    def why(self, path):
        return self.client.address(self.served.origin + path).message


@pytest.fixture(scope="module")
def swarm(tmp_path_factory):
    with Scene(tmp_path_factory.mktemp("crawl-cases")) as scene:
        limits = ("--host-rate", "0", "--newcomer-budget", "0", "--first-lease", f"{TEST_TIMEOUT_S:g}")
        root = scene.root("--p2p", "off", "--allow-private", "on", *limits)
        scene.worker(root, "--p2p", "off", "--allow-private", "on", name="alice", link=root.url)
        with Client(root.url, root.operator_key) as client:
            yield root, client


@pytest.fixture
def site():
    return SiteModel()


@pytest.fixture
def crawl(swarm, site, capsys):
    root, client = swarm
    with open_sites({"site": site}) as sites:
        served = sites["site"]

        def run(start="/", *, selector="h1::text", spec=(), request=None, **rules):
            served.requests.clear()
            rules = CrawlRules(start=normalize_start_urls([served.origin + start]), **{"max_pages": 1_000, **rules})
            job = start_crawl(client, rules, {"extract": {"t": selector}, **dict(spec)}, request=request)
            root.api.wait_done(job)
            rows = []
            graph = LinkGraph(client)
            for result in client.results(job):
                graph.add(result)
                rows += [row["t"] for row in default_rows(result)]
            report = read_report(client, job)
            print_crawl_summary(client, report, graph)
            return Run(client, job, served, report, rows, capsys.readouterr().err.replace(served.origin, ""))

        yield run


# ── every link has an outcome ─────────────────────────────────────────────────────────────────────────────────────


def test_a_nofollow_pager_is_reported_and_can_be_followed(site, crawl):
    items = site.items("/p/{}", 4)
    site.pages["/"] = html('<a rel="next nofollow" href="/list/2">next</a>', *items[:2])
    site.page("/list/2", *items[2:])

    run = crawl()

    assert len(run.rows) == 2
    assert "1 link not followed: marked nofollow (override: --follow-nofollow)\n    such as /list/2" in run.summary
    assert "--follow-nofollow" in run.why("/list/2")
    assert run.why("/p/4") == "no page that was fetched links to it"
    assert "checked for a sitemap" in run.why("/sitemap.xml")
    assert crawl(follow_nofollow=True).is_complete
    assert crawl().why("/p/4") == "no page that was fetched links to it"  # although an older crawl fetched it


def test_row_patterns_include_links_from_every_batch(site, crawl, monkeypatch):
    monkeypatch.setattr("swarm.cli.crawling.link_graph.PAGE_SIZE", 3)
    site.page("/", *site.items("/p/{}", 6), *site.items("/news/{}", 4))

    assert re.findall(r"(?m)^ +(\d+)  /(p|news)/", crawl().summary) == [("6", "p"), ("4", "news")]


def test_following_nofollow_links_still_obeys_robots_txt(site, crawl):
    site.page("/", *site.items("/p/{}", 3), "/secret", head='<meta name="robots" content="NONE">')
    site.pages["/robots.txt"] = Response(b"User-agent: *\nDisallow: /secret", content_type="text/plain")

    summary = crawl().summary
    assert "Suggested options: --follow-nofollow" in summary
    assert "warning: the crawl may have ended early" in summary
    run = crawl(follow_nofollow=True)

    assert run.is_complete
    assert run.passes_strict
    assert "/secret" not in run.served.requests


def test_a_crawl_whose_pages_all_opt_out_is_incomplete(site, crawl):
    site.page("/", site.item("/open"), head='<meta name="tdm-reservation" content="1">')

    run = crawl(spec={"purpose": "ai-input"})

    assert "Incomplete:\n  every page opted out of the job's purpose" in run.summary
    assert not run.passes_strict


@pytest.mark.parametrize(("path", "rows", "tasks"), [("/$", 1, 3), ("/", 0, 1), ("/*a", 0, 3)])
def test_sitemaps_are_read_if_the_start_page_opts_out_unless_the_whole_site_does(site, crawl, path, rows, tasks):
    site.page("/", site.item("/linked"))
    site.item("/a")
    robots = f"User-agent: *\nContent-Signal: /$ search=no\nContent-Signal: {path} search=no\nSitemap: /map.xml"
    site.pages["/robots.txt"] = Response(robots.encode(), content_type="text/plain")
    site.xml("/map.xml", urlset(["/a"]))

    for _ in range(2):
        run = crawl(spec={"purpose": "search"}, since="last")

        assert run.rows == site.titles[1 : 1 + rows]
        assert (run.passes_strict, run.client.job(run.job).total) == (bool(rows), tasks)
        assert run.report.pages == rows
        assert "Content-Signal: search=no" in run.why("/")
        assert "skipped, with any links: opted out of the job's purpose\n    such as /: " in run.summary
        assert "/" not in run.served.requests


RESERVED = '<meta name="tdm-reservation" content="1">'


def test_a_crawl_fails_if_the_start_page_and_all_pages_of_its_sitemap_opt_out(swarm, site):
    root, client = swarm
    site.page("/", head=RESERVED)
    site.xml("/sitemap.xml", urlset([site.item("/a", head=RESERVED)]))
    site.pages["/robots.txt"] = Response(b"Sitemap: /sitemap.xml", content_type="text/plain")
    env = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}

    with open_sites({"site": site}) as served:
        url = served["site"].origin
        process = run_command("swarm", "crawl", url, "-e", "t=h1::text", "--purpose", "ai-input", env=env)
        with pytest.raises(
            SwarmError, match=f"no page could be fetched: 2 pages skipped.* opted out .* such as {url}/: "
        ):
            list(crawl_from_python(url, t="h1::text", options={"purpose": "ai-input"}, client=client))

    assert process.returncode == 1
    assert "no selector matched" not in process.stderr


def test_a_skipped_start_page_neither_deletes_rows_nor_is_a_baseline(site, crawl, tmp_path):
    site.item("/")
    site.xml("/sitemap.xml", urlset([site.item("/a")]))
    output = str(tmp_path / "pages.sqlite")
    first = crawl()
    save(first.client, first.job, output)
    site.page("/", head=RESERVED)

    skipped = crawl(spec={"purpose": "ai-input"})
    save(skipped.client, skipped.job, output)
    del site.pages["/"]
    missing = crawl(spec={"purpose": "ai-input"}, since=skipped.job)

    with contextlib.closing(sqlite3.connect(output)) as connection:
        assert sorted(title for (title,) in connection.execute("SELECT t FROM pages")) == sorted(first.rows)
    assert missing.why("/").startswith("it failed, http_4xx")
    assert [result.manifest.is_payable for result in skipped.client.results(skipped.job)] == [False, True]


def test_a_sitemap_is_not_counted_as_a_page_that_opts_out(site, crawl):
    site.page("/", site.item("/a"))
    robots = b"User-agent: *\nContent-Signal: ai-train=no\nSitemap: /map.xml"
    site.pages["/robots.txt"] = Response(robots, content_type="text/plain")
    site.xml("/map.xml", urlset(["/a"]))

    assert "2 pages opted out of ai-train" in crawl().summary


def test_an_xml_document_without_rows_is_a_page_if_there_is_no_other(site, crawl):
    site.xml("/", "<catalogue><tea>Assam</tea></catalogue>")

    assert crawl().report.pages == 1


def test_a_markdown_export_counts_changes_and_opt_outs(swarm, site, crawl, tmp_path):
    root, _ = swarm
    site.page("/", site.item("/a"), site.item("/b"), site.item("/c", head='<meta name="tdm-reservation" content="1">'))
    env = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key}
    url = crawl(depth=0).served.origin
    command = ("crawl", url, "--markdown", "--purpose", "ai-input", "--since", "last", "-o", f"{tmp_path}/docs/")
    run_command("swarm", *command, env=env)
    del site.pages["/b"]

    assert "2 unchanged, 1 gone" in run_command("swarm", *command, env=env).stderr
    notices = run_command("swarm", "results", env=env).stderr
    assert "1 page skipped, with any links: opted out of the job's purpose" in notices
    assert "failed" not in notices


def test_the_summary_names_the_baseline_and_how_its_rules_differ(site, crawl):
    site.page("/", site.item("/a"))

    narrow = crawl(since="last", depth=0)
    wide = crawl(since="last")
    same = crawl(since="last")

    assert "No baseline" in narrow.summary
    assert f"Baseline: crawl {narrow.job}\n    it differs in --depth, so" in wide.summary
    assert f"Baseline: crawl {wide.job}\n" in same.summary
    assert "it differs" not in same.summary


def test_a_purpose_skips_pages_that_opt_out_and_the_crawl_is_complete(site, crawl):
    reserved = site.item("/reserved", head='<meta name="tdm-reservation" content="1">')
    site.page("/", site.item("/open"), site.item("/news/1"), reserved)
    site.pages["/robots.txt"] = Response(
        b"User-agent: *\nContent-Signal: /news/ ai-train=no", content_type="text/plain"
    )

    run = crawl()
    assert run.is_complete
    assert "2 pages opted out of ai-train (to skip them: --purpose ai-train)" in run.summary
    run = crawl(spec={"purpose": "ai-train"})

    assert run.rows == [site.titles[1]]
    assert run.passes_strict
    assert "2 pages skipped, with any links: opted out of the job's purpose" in run.summary
    assert counts_text(run.client.job(run.job)) == "2 completed, 2 opted out"
    assert "Content-Signal: ai-train=no" in run.why("/news/1")
    assert run.why("/reserved").endswith("because it opts out of --purpose: the response has tdm-reservation: 1")

    details = {"each": "a", "detail": "::attr(href)", "detail_extract": {"d": "h1::text"}, "purpose": "ai-train"}
    run = crawl(selector="::attr(href)", spec=details, has_steps=True)
    rows = [row for result in run.client.results(run.job) for row in result.records]
    assert [row["d"] for row in rows] == [site.titles[1], None, None]
    assert run.passes_strict


def test_a_nofollow_link_is_fetched_once_another_page_links_to_it(site, crawl):
    site.pages["/"] = html(f'<a rel=nofollow href="{site.item("/p")}">x</a>', site.page("/list", "/p"), "http://[x/")

    run = crawl()

    assert run.is_complete
    assert run.skipped == {"invalid_url": 1}


def test_extract_from_walks_the_pages_that_include_cuts_off(site, crawl):
    items = site.items("/p/{}")
    site.pages["/"] = html("<h1>Shop</h1>", items[0], site.paginate("/list/{}", items))

    summary = crawl(include=("/p/*",)).summary

    assert "excluded by --include (override: --extract-from instead of --include)\n    such as /list/1" in summary
    assert crawl(spec={"extract_from": ["/p/*"]}).is_complete


def test_python_callers_are_told_of_failures_and_skips(swarm, site, caplog):
    site.pages["/"] = html("<h1>Shop</h1><a rel=nofollow href=/more>more</a>", site.item("/p/1"), "/missing")

    with open_sites({"site": site}) as served:
        rows = list(crawl_from_python(served["site"].origin, t="h1::text", extract_from="/p/*", client=swarm[1]))

    assert [row["t"] for row in rows] == site.titles
    assert "/missing: http_4xx" in caplog.text
    assert "1 link not followed: marked nofollow" in caplog.text


def test_the_command_applies_strict_and_parse_keeps_extract_from(swarm, site, tmp_path):
    site.pages["/"] = html("<h1>Shop</h1>", site.item("/p/1"), "/missing")
    env = {"SWARM_URL": swarm[0].url, "SWARM_KEY": swarm[0].operator_key, "XDG_STATE_HOME": str(tmp_path)}

    with open_sites({"site": site}) as served:
        strict = ["crawl", served["site"].origin, "--extract-from", "/p/*", "--strict"]
        for arguments, expected in ((strict, 4), (["parse"], 0)):
            process = run_command("swarm", *arguments, "-e", "t=h1::text", env=env)
            assert process.returncode == expected
            assert re.findall('"t":"(.*?)"', process.stdout) == site.titles


def test_action_links_are_skipped_only_with_credentials(site, crawl):
    actions = ["/m/logout", "/wp-login.php?action=logout&_wpnonce=1a", "/order/3/delete/", "/delete_bill?id=3"]
    titles = ["/how-to-delete-files", "/p/trash-can", "/wiki/Cancel_culture", "/docs/sql-delete.html"]
    site.pages["/"] = html('<a href="/bye">Log out</a>', *actions, *map(site.item, titles))
    login = RequestOptions(cookies={"sid": "1"})

    run = crawl(request=login)

    assert run.is_complete
    assert run.skipped == {"action": 3, "logout": 2}
    assert not run.served.requests.keys() & {"/bye", *actions}
    assert crawl().skipped == crawl(request=login, disabled_guards=("actions", "logout")).skipped == {}


def test_discontinued_products_and_a_staff_page_do_not_make_a_run_bad(site, crawl):
    site.page("/help/index", site.page("/help/contact", "/help/staff"))
    site.pages["/help/staff"] = Response(status=403)
    site.page("/", "/help/index", *site.items("/p/{}", 20), *(site.redirect(f"/p/{n}", "/") for n in range(21, 27)))

    run = crawl(request=RequestOptions(cookies={"consent": "yes"}))

    assert run.is_complete
    assert not run.client.warnings(run.job)


@pytest.mark.parametrize(("header", "is_bad"), [("Accept-Language", False), ("Authorization", True)])
def test_only_a_crawl_with_credentials_can_have_an_expired_login(site, crawl, header, is_bad):
    site.page("/", *site.items("/p/{}", 10), *(f"/p/{n}" for n in range(11, 17)))
    site.fallback = lambda target: Response(status=403) if "/p/" in target else MISSING

    run = crawl(request=RequestOptions(headers={header: "de"}))

    assert bool(run.client.warnings(run.job)) == is_bad


def test_a_login_box_in_place_of_the_last_items_makes_a_run_bad(site, crawl):
    site.page("/", *site.items("/p/{}", 10))
    options = {"request": RequestOptions(cookies={"sid": "1"}), "since": "last"}
    assert crawl(**options).is_complete
    site.pages["/p/10"] = html(f"<nav><form><input type=password></form></nav><h2>Tracker</h2>{'Not allowed. ' * 200}")

    run = crawl(**options)

    assert ["login may have expired" in warning.message for warning in run.client.warnings(run.job)] == [True]


def test_rules_apply_to_the_target_of_a_redirect(site, crawl):
    site.redirect("/docs", "/docs/")
    redirects = site.redirect("/docs/go", "/blog/2"), site.redirect("/docs/old", "/docs/private/a")
    site.page("/docs/", site.item("/docs/a"), "/blog/1", *redirects)
    site.fallback = lambda target: html(f"<h1>{target}</h1>")

    run = crawl("/docs", scope="prefix", exclude=("/docs/private/*",))

    assert run.is_complete
    assert "2 pages dropped: redirected" in run.summary
    assert "/docs/old, and dropped: excluded by --exclude" in run.why("/docs/private/a")


def test_a_redirect_to_another_host_gives_no_row(site, crawl):
    other = SiteModel()
    with open_sites({"other": other}) as served:
        site.page("/", site.item("/p"), site.redirect("/go/1", served["other"].origin + other.item("/foreign")))
        run = crawl()

    assert run.is_complete
    assert run.skipped == {"scope": 1}


# ── finite sites are crawled completely ───────────────────────────────────────────────────────────────────────────


def folder_listings(site):
    years = [f"/{year}/" for year in range(2019, 2024)]
    site.page("/", *years)
    for year in years:
        site.page(year, *(f"{month:02}/" for month in range(1, 13)), text="Index")
        for month in range(1, 13):
            site.page(f"{year}{month:02}/", "report.html", text="Index")
            site.item(f"{year}{month:02}/report.html")


def frames(site):
    frame = '<iframe src="{}"></iframe>'
    site.page(
        "/", *(site.page(f"/view/{n}", site.item(f"/view/{n}/text"), text=" ", links_as=frame) for n in range(40))
    )


def photos_numbered_like_years(site):
    site.page("/", "/photo/2100")
    for n in range(2100, 2160):
        site.titles.append(f"Item {n}")
        site.pages[f"/photo/{n}"] = html(f'<h1>Item {n}</h1><img src="/{n}.jpg">', f"/photo/{min(n + 1, 2159)}")


def diary_with_a_gap(site):
    days = [f"/day/{date(2024, 6, 20) + timedelta(n)}" for n in range(60)]
    site.page("/", days[0])
    for n, day in enumerate(days):
        if 10 <= n < 30:
            site.page(day, days[n + 1], text="No events")
        else:
            site.item(day, *days[n + 1 : n + 2])


def ended_offers(site):
    live = {0, 1, 55, 71, 93}
    offers = [site.item(f"/p/{n}") if n in live else site.page(f"/p/{n}", text="Offer ended") for n in range(100)]
    site.page("/", site.paginate("/list/{}", offers, by=20))


def repeated_path_segments(site):
    site.page("/", *map(site.item, ("/us/new-york/new-york/new-york", "/api/log/log/log/", "/names/a/a/a/aaa.html")))


def identifiers_named_like_sessions(site):
    patterns = ("/talk?session_id={}", "/show?pk_id={}", "/story?sid=202403051200000{}")
    hashed = [site.item(f"/doc?sid={hashlib.sha256(word.encode()).hexdigest()}") for word in WORDS]
    site.page(
        "/",
        *(f"/doc?sid=deleted{n:016}" for n in range(3)),
        *hashed,
        *(item for pattern in patterns for item in site.items(pattern)),
    )


def pages_named_like_images(site):
    site.page("/", *site.items("/wiki/File:Map{}.png"))


def tabs_with_rows_on_the_last_items(site):
    tabs = [(site.item if n >= 35 else site.page)(f"/item.php?id={n}&tab=reviews") for n in range(40)]
    site.page("/", *(site.page(tab.partition("&")[0], tab) for tab in tabs))


def paged_categories(site):
    site.page("/", *(f"/list?cat={n}" for n in range(40)))
    for n in range(40):
        site.page(f"/list?cat={n}", f"/list?cat={n}&page=2")
        site.page(f"/list?cat={n}&page=2", site.item(f"/p/{n}"))


@pytest.mark.parametrize(
    "build",
    [
        folder_listings,
        frames,
        photos_numbered_like_years,
        diary_with_a_gap,
        ended_offers,
        repeated_path_segments,
        identifiers_named_like_sessions,
        pages_named_like_images,
        paged_categories,
        tabs_with_rows_on_the_last_items,
    ],
)
def test_a_finite_site_gives_all_its_items(site, crawl, build):
    build(site)

    run = crawl()

    assert run.is_complete
    assert run.skipped == {}


URL_SHAPES = (
    "/p/{n}",
    "/{year}/{small}/{n}.html",
    "/?page={n}",
    "/list?cat={small}&page={tens}",
    "/index.php?view={word}&id={tens}",
    "/{word}/{word}/{word}/{n}",
    "/talk?session_id={n}",
    "/story?sid=abcdef{n:026}",
    "/wiki/File:{n}.png",
)


@pytest.mark.parametrize("seed", list_seeds(8))
def test_a_random_finite_site_gives_the_rows_of_a_breadth_first_search(site, crawl, seed):
    rng = random.Random(seed)
    shapes = rng.sample(URL_SHAPES, rng.randint(1, 3))
    values = [{"n": n, "small": n % 11, "tens": n // 11, "year": 2000 + n, "word": WORDS[n % 11]} for n in range(120)]
    urls = ["/", *(rng.choice(shapes).format(**each) for each in values)]
    links = {url: rng.sample(urls, rng.choice((0, 0, 0, 2))) for url in urls}
    width, item_share = rng.choice((2, 10, 100)), rng.choice((0.1, 0.3, 0.9))
    for index in range(1, len(urls) - 10):  # the last pages may be unreachable
        links[rng.choice(urls[max(0, index - width) : index])].append(urls[index])
    titles = {url: f"Item {index}" for index, url in enumerate(urls) if rng.random() < item_share}
    head = rng.choice(("", '<link rel="canonical" href="/">'))
    for url in urls:
        site.pages[url] = html(head + (f"<h1>{titles[url]}</h1>" if url in titles else "No results"), *links[url])
    reached = ["/"]
    for url in reached:
        reached.extend(set(links[url]).difference(reached))

    assert sorted(crawl().rows) == sorted(titles[url] for url in reached if url in titles)


# ── traps end ─────────────────────────────────────────────────────────────────────────────────────────────────────


def endless_pager(target):
    page = int(target.partition("=")[2])
    return html(f"Page {page}, nothing found", f"/?page={page + 1}")


def endless_calendar(target):
    time = int(target.partition("=")[2])
    week = f"{datetime.fromtimestamp(time, UTC):Week %W, %d %B %Y}"
    return html(week, f"/cal?t={time + 604_800}", f"/cal?t={time - 604_800}")


def endless_path(target):
    return html(f"<h1>Welcome</h1>You asked for {target}", "www.other.test/a/b/c/")


@pytest.mark.parametrize(
    ("entry", "respond"),
    [
        ("/?page=1", endless_pager),
        pytest.param("/cal?t=1700000000", endless_calendar, marks=pytest.mark.exhaustive),
        ("/x/", endless_path),
    ],
)
def test_a_trap_ends_after_some_dozens_of_pages_and_is_reported(site, crawl, entry, respond):
    site.page("/", site.item("/p"), entry)
    site.fallback = lambda target: respond(target) if target.startswith(entry[:3]) else MISSING

    run = crawl()

    assert site.titles[0] in run.rows
    assert run.requests < 48
    assert f"led to no new rows\n      such as {entry[:3]}" in run.summary
    assert run.summary.endswith("use --disable-guard traps\n")
    assert not run.passes_strict
    assert crawl(disabled_guards=("traps",), max_pages=50).skipped.keys() == {"max_pages"}


def test_a_table_that_passes_its_sort_order_to_its_items_ends(site, crawl):
    items = site.items("/user/{}", 12)

    def respond(target):
        path, _, order = target.partition("?o=")
        if path != "/":
            return site.pages.get(path, MISSING)
        orders = [f"/?o={column}.{order}".rstrip(".") for column in "123456" if column not in order]
        return html("Users", *orders, *(f"{item}?o={order}" for item in items))

    site.fallback = respond

    run = crawl()

    assert run.is_complete
    assert run.requests < 200


def test_feeds_exports_and_images_are_sampled(site, crawl):
    head = '<link rel=alternate type="application/rss+xml" href="feed/">'
    head += '<link rel=alternate type="text/xml+oembed" href=oembed>'
    site.page("/", *(site.item(f"/p/{n}/", "data.json", "photo.png", head=head) for n in range(30)))
    feed, binary = (
        Response(b"<rss><channel/></rss>", content_type=XML),
        Response(b"{}", content_type="application/octet-stream"),
    )
    site.fallback = lambda target: feed if target.endswith("feed/") else binary if "/p/" in target else MISSING

    run = crawl()

    assert run.is_complete
    assert run.skipped == {"view": 10, "file_type": 10, "no_page": 28}
    assert run.passes_strict
    assert not any("oembed" in target for target in run.served.requests)


@pytest.mark.parametrize("link", ["", '<link rel="next" href="/feed?page=2"/>'])
def test_a_feed_gives_rows_if_it_is_the_start_url(site, crawl, link):
    feed = f"<feed>{link}<entry><title>Tea</title></entry><entry><title>Pot</title></entry></feed>"
    site.pages["/feed"] = Response(feed.encode(), content_type=XML)

    run = crawl("/feed", selector="title::text", spec={"each": "entry"})

    assert run.rows == ["Tea", "Pot"]
    assert ("paginated" in run.skipped) == bool(link)


def test_a_pattern_that_only_returns_files_is_learned(site, crawl):
    site.page("/", site.paginate("/list/{}", [f"/get?id={n}" for n in range(120)], by=5))
    site.fallback = lambda target: Response(b"PK", content_type="application/zip") if "/get" in target else MISSING

    assert crawl().skipped["file_type"] > 40


# ── duplicates ────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("tag", ["h1", "div"])
def test_different_pages_with_one_canonical_and_equal_rows_stay_apart(site, crawl, tag):
    for word in WORDS:
        site.pages[f"/{word}"] = html(f'<link rel=canonical href="/"><h2>Shop</h2><{tag}>{word}</{tag}><b>in stock</b>')
    site.page("/", *WORDS)

    run = crawl(selector="b::text")

    assert run.rows == ["in stock"] * len(WORDS)
    assert "Suggested" not in run.summary


def test_tracking_parameters_are_stripped_after_a_sample_matches(site, crawl):
    site.page("/", *(f"{item}?utm_source=home" for item in site.items("/p/{}")))
    site.fallback = lambda target: site.pages.get(target.partition("?")[0], MISSING)

    run = crawl()

    assert run.is_complete
    assert run.skipped == {"rewritten": 5}
    assert sum(f"/p/{n};" in run.why(f"/p/{n}?utm_source=home") for n in range(1, 9)) == 5
    assert len(crawl(disabled_guards=("parameters", "duplicates")).rows) == 16


def test_the_suggested_options_remove_repeated_rows_and_noindex_views(site, crawl):
    counter = itertools.count()
    items = site.items("/p/{}", 10)
    views = ("", "?ref=home", "?ref=top", "?action=edit")
    site.page("/", site.page("/all?view=list", *(item + view for view in views for item in items)))

    def respond(target):
        path, _, query = target.partition("?")
        if query == "action=edit":
            return html(f"<meta name=robots content=noindex><h1>Editing {path}</h1>")
        return html(f"{site.pages[path].body.decode()} {next(counter)} ms") if query else MISSING

    site.fallback = respond

    summary = crawl().summary

    assert "20  /p/*?ref=*  (20 repeated)" in summary
    assert "10  /p/*?action=*  (noindex)" in summary
    assert crawl(exclude=tuple(re.findall("--exclude '(.*?)'", summary))).is_complete


@pytest.mark.parametrize("separator", [";", "&"])
def test_views_are_excluded_by_a_parameters_value(site, crawl, separator):
    views = {do: [f"/view?do={do}{separator}id={n}" for n in range(12)] for do in ("show", "diff", "tree")}
    site.pages["/"] = html("", *views["show"])
    for n in range(12):
        for do, urls in views.items():
            site.pages[urls[n]] = html(f"<h1>Item {n}</h1><p>{do}</p>", *(others[n] for others in views.values()))

    assert "Suggested options: --exclude '*do=diff*' --exclude '*do=tree*'\n" in crawl().summary


def test_the_sources_of_pages_are_excluded(site, crawl):
    site.pages["/"] = html("", *(f"/{word}.html" for word in WORDS[:6]), "/notes.txt")
    site.pages["/notes.txt"] = Response(b"Notes", content_type="text/plain")
    for word in WORDS[:6]:
        site.pages[f"/{word}.html"] = html(f"<h1>{word}</h1>", f"/_sources/{word}.rst.txt")
        site.pages[f"/_sources/{word}.rst.txt"] = attrs.evolve(site.pages["/notes.txt"], body=f"{word}\n===".encode())

    summary = crawl(selector="markdown:").summary

    assert "Suggested options: --exclude '/_sources/*'\n" in summary
    assert "removed 6 page sources" in summary


def test_a_field_that_only_lists_lack_is_required(site, crawl):
    products = [f"/p/{n}" for n in range(8)]
    for n, path in enumerate(products):
        site.pages[path] = html(f"<h1>{WORDS[n]}</h1><b>{n}</b>")
    site.pages["/"] = html("", "/list/1", "/list/2")
    site.pages["/list/1"], site.pages["/list/2"] = html("<b>0</b>", *products[:4]), html("<b>4</b>", *products[4:])
    spec = {"extract": {"t": "h1::text", "price": "b::text"}}

    assert "Suggested options: --require t\n    they would have removed 2 rows without t\n" in crawl(spec=spec).summary

    site.pages["/list/1"], site.pages["/list/2"] = html("", *products[:4]), html("", *products[4:])
    site.pages["/p/0"], site.pages["/p/1"] = html("<h1>Sold out</h1>"), html("<h1>Soon</h1>")
    assert "Suggested" not in crawl(spec=spec).summary


def test_noindex_pages_of_a_list_are_not_suggested_as_junk(site, crawl):
    for word in WORDS[:6]:
        site.pages[f"/{word}"] = html(f"<li>{word} 1<li>{word} 2", "?from=3")
        site.pages[f"/{word}?from=3"] = html(f"<meta name=robots content=noindex><li>{word} 3<li>{word} 4")
    site.page("/", *WORDS[:6])

    assert "Suggested" not in crawl(selector="::text", spec={"each": "li"}).summary


# ── sitemaps ──────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    "start", ["<br />\n<b>Warning</b>: x in <b>a.php</b><br />\n", "Notice: x\n", "\n\ufeff", "\ufeff\ufeff"]
)
def test_a_sitemap_is_read_after_stray_output(site, crawl, start):
    site.page("/")
    site.pages["/robots.txt"] = Response(b"Sitemap: /index.xml", content_type="text/plain")
    site.xml("/index.xml", "<sitemapindex><sitemap>%s/map.php</sitemap></sitemapindex>")
    site.pages["/map.php"] = Response(f'{start}<?xml version="1.0"?>{urlset([site.item("/p")])}'.encode())

    assert crawl().is_complete


def test_a_sitemap_is_retried_and_may_be_larger_than_a_page(site, crawl):
    site.page("/")
    sitemap = urlset(site.items("/p/{}", 9)).replace("<url>", f"<url><x>{'.' * 2_000_000}</x>")
    responses = [Response(sitemap.encode(), content_type=XML), Response(status=502)]
    site.fallback = lambda target: responses.pop() if target == "/sitemap.xml" else MISSING

    assert crawl().is_complete


def test_unreadable_and_truncated_sitemaps_are_reported(site, crawl):
    site.page("/")
    site.pages["/robots.txt"] = Response(b"Sitemap: /broken.xml\nSitemap: /cut.xml", content_type="text/plain")
    site.page("/broken.xml", text="Database error")
    site.xml("/cut.xml", urlset([site.item("/p")]).removesuffix("</urlset>"))

    run = crawl()

    assert run.is_complete
    assert "1 page failed: bad_sitemap\n      such as /broken.xml" in run.summary
    assert "1 link list read only in part" in run.summary
    assert "truncated" in run.why("/cut.xml")


def test_sitemaps_that_are_invalid_or_nested_too_deeply_are_reported(site, crawl):
    site.page("/")
    site.pages["/robots.txt"] = Response(b"Sitemap: /0.xml\nSitemap: http://[bad/map.xml", content_type="text/plain")
    for number in range(4):
        site.xml(f"/{number}.xml", f"<sitemapindex><sitemap><loc>%s/{number + 1}.xml</loc></sitemap></sitemapindex>")

    run = crawl()

    assert "Incomplete:\n  1 link not followed: a sitemap that is nested too deeply" in run.summary
    assert "1 sitemap in robots.txt not read: the URL is invalid" in run.summary


def test_unreadable_json_ld_is_reported_for_the_fields_of_a_crawl_or_of_parse(swarm, site, crawl, tmp_path):
    site.pages["/"] = html('<h1>Tea</h1><script type="application/ld+json">{"@type": "Product", "sku": "G</script>')
    fields = {"t": "h1::text", "sku": "jsonld:Product[0].sku"}
    env = {"SWARM_URL": swarm[0].url, "SWARM_KEY": swarm[0].operator_key, "XDG_STATE_HOME": str(tmp_path)}
    warning = "1 page had malformed JSON-LD"

    run = crawl(spec={"extract": fields})

    assert warning in run.summary
    assert warning not in run_command("swarm", "parse", run.job, "-e", "t=h1::text", env=env).stderr
    assert warning in run_command("swarm", "parse", run.job, "-e", "t=h1::text", "--jsonld", env=env).stderr


def test_linked_pdfs_are_read_or_reported_and_pass_spot_checks(swarm, site):
    root, client = swarm
    files = {f"/files/scan{number}.pdf": build_pdf(SCAN, title=str(number)) for number in range(3)}
    files |= {"/files/tea.pdf": build_pdf(show("1 <b> 2 &amp; tea")), "/get?id=1": build_pdf(show("Cover"), SCAN)}
    site.pages |= {path: Response(body, content_type="application/pdf") for path, body in files.items()}
    site.pages["/files/cup.pdf"] = Response(build_pdf(show("Cup")), content_type="application/octet-stream")
    site.pages["/bits/7/download"] = Response(build_pdf(show("Pot")), content_type="application/octet-stream")
    site.page("/", *site.pages)
    with open_sites({"site": site}) as sites:
        origin = sites["site"].origin
        fields = {"text": "body text:", "markdown": "markdown:"}
        job = start_crawl(client, CrawlRules(start=(f"{origin}/",)), {"extract": fields}, acceptance="spot-check")
        root.api.wait_done(job)

    rows = {row["_url"].removeprefix(origin): row for result in client.results(job) for row in rows_of(result)}

    assert rows["/files/tea.pdf"]["text"] == rows["/files/tea.pdf"]["markdown"] == "1 <b> 2 &amp; tea"
    assert rows["/files/cup.pdf"]["text"] == "Cup"
    assert rows["/bits/7/download"]["text"] == "Pot"
    assert "1 of 2 PDF pages" in rows["/get?id=1"]["_warning"]
    assert [rows[f"/files/scan{number}.pdf"]["_reason"] for number in range(3)] == ["pdf_no_text"] * 3
    metrics = httpx.get(
        f"{root.url}/metrics", headers={"Authorization": f"Bearer {root.operator_key}"}, timeout=TEST_TIMEOUT_S
    ).text
    assert 'swarm_spot_checks_total{found="right"} 5' in metrics


# ── pages behind something other than a link ──────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    "archive",
    [
        html('<script>window.location = "/old/";</script>'),
        html("<table><tr onclick=\"location.href='/old/'\"><td>Old</table>"),
        html('<meta http-equiv="refresh" content="5; url=/old/">One moment'),
        Response(b"One moment", headers=(("Refresh", "5; url=/old/"),)),
    ],
    ids=["script", "onclick", "meta", "header"],
)
def test_scripts_and_slow_refreshes_are_followed(site, crawl, archive):
    items = site.items("/p/{}", 12)
    site.page("/", *items[:6], "/archive")
    site.page("/old/", *items[6:])
    site.pages["/archive"] = archive

    run = crawl()

    assert run.is_complete
    assert run.passes_strict


def test_the_targets_of_scripts_obey_the_scope_and_robots_txt(site, crawl):
    site.pages["/robots.txt"] = Response(b"User-agent: *\nDisallow: /secret", content_type="text/plain")
    buttons = "".join(f"<b onclick=\"location='{path}'\">x</b>" for path in ("/secret", "/excluded", "/logout"))
    site.pages["/"] = html(buttons, *site.items("/p/{}", 3))

    run = crawl(exclude=("/excluded",), request=RequestOptions(cookies={"member": "1"}))

    assert run.is_complete
    assert not run.report.gaps
    assert not run.served.requests.keys() & {"/secret", "/excluded", "/logout"}


def test_a_crawl_with_credentials_skips_the_targets_of_scripts_unless_they_are_linked(site, crawl):
    script = "<script>$('#o').click(() => location = '/exit.php'); $('#b').click(() => location = '/old/')</script>"
    items = site.items("/p/{}", 12)
    site.pages["/"] = html(script, *items[:6], "/archive")
    site.pages["/archive"] = Response(html("Archive", "/old/").body, headers=(("Refresh", "1800; url=/?timeout=1"),))
    site.page("/old/", *items[6:])

    run = crawl(request=RequestOptions(cookies={"member": "1"}))

    assert run.is_complete
    assert not run.report.gaps
    assert not run.served.requests.keys() & {"/exit.php", "/?timeout=1"}
    assert run.report.find("scripted").count == 2
