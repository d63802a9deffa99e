"""Pages built by scripts, crawled by a real root and a worker with a real browser."""

import json
from pathlib import Path

import msgspec
import pytest
from warcio.archiveiterator import ArchiveIterator

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene, until
from harness.sites import open_site, reply
from swarm import crawl
from swarm.model import Status
from swarm.wire import RequestOptions
from tests.acceptance.test_login import PASSWORD, Shop
from tests.conformance import test_steps
from tests.conformance.test_steps import last_job

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("rendering")]

client, swarm, site, other_site = test_steps.client, test_steps.swarm, test_steps.site, test_steps.other_site

WORKER = ("--p2p", "off", "--allow-private", "on")
RENDER = ("--render", "always")
#: Every page has the same bytes. Its content is at /api, followed by its own path.
SHELL = """<!doctype html><meta charset=windows-1252><body><script>
fetch('/api' + location.pathname).then(response => response.json()).then(page => document.body.innerHTML = page.html)
</script>"""
ORDER_SCRIPT = b"fetch('/order/7').then(response => response.text()).then(html => document.body.innerHTML = html)"


@pytest.fixture(scope="module")
def scene(tmp_path_factory):
    with Scene(tmp_path_factory.mktemp("rendering")) as scene:
        yield scene


@pytest.fixture(scope="module")
def root(scene, needs_browser):
    root = scene.root(*WORKER, "--host-rate", "0", "--newcomer-budget", "0", "--first-lease", f"{TEST_TIMEOUT_S:g}")
    scene.worker(
        root, *WORKER, "--render", "on", "--render-tabs", "1", "--deny-host", "localhost", name="alice", link=root.url
    )
    return root


def publish(site, pages):
    for path, html in pages.items():
        site.pages |= {path: SHELL, f"/api{path}": {"html": html}}


def titles(result):
    return sorted(row["title"] for row in result.rows)


def test_identical_shells_give_different_rows_and_stored_pages_need_no_browser(swarm, client, site):
    publish(site, {"/": "<a href=/a>a</a><a href=/b>b</a>", "/a": "<h1>Thé</h1><i>1</i>", "/b": "<h1>茶</h1><i>2</i>"})

    result = swarm("crawl", site.url, *RENDER, "-e", "title=h1::text", "--acceptance", "spot-check")

    assert (result.code, titles(result)) == (0, ["Thé", "茶"])
    assert site.requests["GET", "/a"] == 1
    job, requests = last_job(client).id, site.requests.total()
    assert sorted(row["n"] for row in swarm("parse", job, "-e", "n=i::text").rows) == ["1", "2"]
    assert swarm("results", job, "-o", "pages.warc").code == 0
    with Path("pages.warc").open("rb") as file:
        records = {
            record.rec_type: record.content_stream().read().decode()
            for record in ArchiveIterator(file)
            if record.rec_headers["WARC-Target-URI"] == f"{site.url}/b"
        }
    assert records["response"] == SHELL
    assert "<h1>茶</h1>" in records["conversion"]
    assert site.requests.total() == requests


def test_since_finds_a_change_behind_an_unchanged_shell(swarm):
    def shell(request):
        return reply(b"", status=304) if "if-none-match" in request.headers else reply(SHELL.encode(), headers=etag)

    etag, page = {"ETag": '"shell"'}, {}
    with open_site({"/": shell, "/api/": lambda _: reply(json.dumps(page).encode())}) as site:
        changes = []
        for title in ("Old", "Old", "New"):
            page["html"] = f"<h1>{title}</h1>"
            result = swarm("crawl", site.url, *RENDER, "--scope", "page", "-e", "title=h1::text", "--since", "last")
            changes += [(row["title"], row["_change"]) for row in result.rows]

    assert changes == [("Old", "new"), ("Old", "unchanged"), ("New", "changed")]


def test_scripts_use_the_jobs_login_and_renew_it(client):
    def order(request):
        return shop.order(request) if shop.posts > 1 else reply(b"", status=401)

    shop = Shop()
    home = b"<h1>Home</h1><a href=/orders></a>"
    shop.routes |= {
        "/": lambda request: reply(
            home + (b"<a href=/logout></a>" if "sid=" in request.headers.get("cookie", "") else b"")
        ),
        "/orders": reply(b"<body><script src=/app.js></script>"),
    }
    shop.routes |= {"/app.js": reply(ORDER_SCRIPT), "/order/7": order}
    with open_site(shop.routes) as site:
        login = {"url": f"{site.url}/login", "fields": {"user": "ada", "pw": PASSWORD}}
        request = msgspec.convert({"login": login}, RequestOptions)
        rows = crawl(site.url, client=client, title="h1::text", request=request, options={"render": "always"})

        assert sorted(row["title"] for row in rows) == ["/order/7", "Home"]
    assert shop.posts == 2


def test_purpose_applies_to_what_scripts_load(swarm):
    pages = {
        "/robots.txt": reply(b"User-agent: *\nContent-Signal: /closed ai-train=no"),
        "/": reply(b"<h1>Home</h1><a href=/moved></a><a href=/loaded></a>"),
        "/moved": reply(b"<body><script>location = '/closed'</script>"),
        "/closed": reply(b"<h1>Closed</h1>"),
        "/loaded": reply(b"<body><script>" + ORDER_SCRIPT + b"</script>"),
        "/order/7": reply(b"<h1>Reserved</h1>", headers={"tdm-reservation": "1"}),
    }
    with open_site(pages) as site:
        result = swarm("crawl", site.url, *RENDER, "-e", "title=h1::text", "--purpose", "ai-train")

    assert titles(result) == ["Home"]
    assert "2 pages skipped" in result.err


@pytest.mark.browser
@pytest.mark.parametrize("mode", ["always", "auto"])
def test_listed_urls_keep_their_fragments(swarm, site, mode):
    site.pages["/"] = "<h1>Shop</h1><script>document.querySelector('h1').append(location.hash)</script>"
    Path("urls.txt").write_text(f"{site.url}/#item=5\n{site.url}/#6\n")

    swarm("submit", "urls.txt", f"{site.url}/#item=7", "--render", mode, "-e", "name=h1::text", "-o", "o.jsonl")

    rows = map(json.loads, Path("o.jsonl").read_text().splitlines())
    assert {row["_url"].removeprefix(site.url): row["name"] for row in rows} == {
        "/#item=5": "Shop#item=5",
        "/#6": "Shop#6",
        "/#item=7": "Shop#item=7",
    }


@pytest.mark.browser
def test_list_is_scrolled_and_its_hash_routes_are_detail_pages(swarm, site):
    site.pages["/"] = """<!doctype html><style>li { height: 900px }</style><body><script>
    const add = (n) => document.body.insertAdjacentHTML('beforeend', `<li><a href="#/item/${n}">${n}</a></li>`);
    if (location.hash) document.write(`<b>${location.hash}</b>`);
    else setTimeout(() => add(1), 2100);  // too late to be awaited without --wait-for
    onscroll = () => { onscroll = null; add(2); history.pushState(0, '', '/2') };
    </script>"""
    actions = ("--render", "auto", "--wait-for", "li", "--scroll", "3", "--strict")
    fields = ("--each", "li", "-e", "n=a::text", "--detail", "a", "--detail-extract", "route=b::text")

    result = swarm("crawl", site.url, *actions, *fields)

    assert result.code == 0
    assert [(row["n"], row["route"], row["_url"]) for row in result.rows] == [
        ("1", "#/item/1", f"{site.url}/"),
        ("2", "#/item/2", f"{site.url}/"),
    ]


def test_next_button_gives_the_rows_of_all_pages_and_the_users_limit_is_no_warning(swarm, site):
    site.pages["/"] = """<main></main><button onclick="show(++at)">Next</button><script>let at = 1;
    const show = (n) => { document.querySelector('main').innerHTML = `<div class=row><b>${n}</b></div>` };
    show(1)</script>"""
    options = ("--click", "button", "--max-clicks", "2", "--each", ".row", "-e", "n=b::text", "--strict")

    result = swarm("crawl", site.url, *RENDER, *options)

    assert (result.code, [row["n"] for row in result.rows]) == (0, ["1", "2", "3"])
    assert "Complete, up to --scroll or --max-clicks." in result.err


def test_missing_button_is_a_warning_only_on_a_start_page(swarm, site):
    site.pages |= {"/": "<h1>Start</h1><a href=/a>a</a>", "/a": "<h1>Found</h1>"}

    result = swarm("crawl", site.url, *RENDER, "--click", ".more", "-e", "title=h1::text")

    assert {row["title"]: bool(row.get("_warning")) for row in result.rows} == {"Start": True, "Found": False}


def test_steps_are_rendered_and_send_the_jobs_headers_only_to_its_site(swarm, site, other_site):
    publish(other_site, {"/a": "<b class=sku>A1</b>"})
    publish(site, {"/": f"<li><a href={other_site.url}/a>a</a></li><a class=next href=/2></a>"})
    publish(site, {"/2": "<li><a href=/b>b</a></li>", "/b": "<b class=sku>B2</b>"})
    steps = ("--next", "a.next", "--detail", "a", "--detail-extract", "sku=.sku::text", "--header", "X-Token: secret")

    result = swarm("crawl", site.url, *RENDER, "--each", "li", "-e", "name=a::text", *steps)

    assert sorted((row["name"], row["sku"]) for row in result.rows) == [("a", "A1"), ("b", "B2")]
    assert (site.tokens, other_site.tokens) == ({"secret"}, set())


def test_counted_pagination_ends_where_the_api_rejects_the_number_and_strict_reports_it(swarm, site):
    site.pages["/"] = SHELL.replace("location.pathname", "location.search")
    site.pages["/api"] = lambda query: {"html": f"<h1>{query['page']}</h1>"} if query["page"] < "3" else 404

    result = swarm(
        "crawl", f"{site.url}/?page=1", *RENDER, "-e", "title=h1::text", "--next-param", "page=+1", "--strict"
    )

    assert titles(result) == ["1", "2"]
    assert "past the last page" in result.err
    assert "render_incomplete" not in result.err
    assert "Incomplete:\n  1 page may lack content" in result.err
    assert result.code != 0


def test_screenshots_are_saved_beside_the_output_and_other_responses_are_not_rendered(swarm, client, site):
    publish(site, {"/tea": "<h1>Tea</h1>"})
    site.pages["/data"] = {"n": 1}
    Path("out").mkdir()
    urls = [f"{site.url}/{name}" for name in ("tea", "data", "missing")]
    statuses = ("--spec", '{"ok_status": [200, 404]}')

    assert swarm("submit", *urls, *RENDER, *statuses, "--screenshot", "-o", "out/pages.jsonl").code == 0

    rows = {row["_url"]: row for row in map(json.loads, Path("out/pages.jsonl").read_text().splitlines())}
    assert [(rows[url]["status"], "_screenshot" in rows[url]) for url in urls] == [
        (200, True),
        (200, False),
        (404, False),
    ]
    assert Path("out", rows[urls[0]]["_screenshot"]).read_bytes().startswith(b"\x89PNG")
    assert b"<h1>Tea</h1>" in client.content(rows[urls[0]]["body"])


def test_refused_script_is_a_warning_if_a_field_is_empty_and_a_failure_if_all_are(swarm, client, site, other_site):
    excluded = other_site.url.replace("127.0.0.1", "localhost")
    site.pages["/partial"] = f"<h1>Tea</h1><script src={excluded}/price.js></script>"
    site.pages["/whole"] = f"<h1>Milk</h1><b>2.50</b><script src={excluded}/tracker.js></script>"
    site.pages["/empty"] = "<script src=/private/app.js></script>"

    urls = [f"{site.url}/{name}" for name in ("partial", "whole", "empty")]

    result = swarm("crawl", *urls, *RENDER, "-e", "title=h1::text", "-e", "price=b::text")

    warnings = {row["title"]: row.get("_warning") for row in result.rows}
    assert ("localhost" in warnings["Tea"], warnings["Milk"]) == (True, None)
    assert "1 page may lack content" in result.err
    job = last_job(client).id
    (task,) = [task for task in client.tasks(job=job, status=Status.COMPLETED) if urls[0] in task.urls]
    assert "1 page may lack content" in swarm("watch", job).err
    assert "localhost" in swarm("show", task.id).out
    assert "render_incomplete" in result.err
    assert not other_site.requests
    assert not site.requests["GET", "/private/app.js"]


def test_scripts_see_their_pages_cookies_but_no_state_of_an_earlier_job(client):
    page = b"""<h1></h1><script>
    document.querySelector('h1').textContent = `[${document.cookie}|${localStorage.seen || ''}]`;
    document.cookie = 'seen=1'; localStorage.seen = 1</script>"""

    with open_site({"/": reply(page, headers={"Set-Cookie": "csrf=1"})}) as site:
        for _ in range(2):
            (row,) = crawl(site.url, client=client, title="h1::text", options={"render": "always"})
            assert row["title"] == "[csrf=1|]"


def test_job_says_that_it_waits_for_a_rendering_worker_and_others_decline_its_pages(tmp_path, site):
    publish(site, {"/": "<h1>Tea</h1>"})
    task = {"kind": "fetch", "urls": [f"{site.url}/"], "spec": {"render": "always"}}
    with Scene(tmp_path) as scene:
        root = scene.root(*WORKER, "--host-rate", "0")
        scene.worker(root, *WORKER, name="bob")

        waiting = root.api.submit([task | {"requires": {"labels": ["render"]}}])
        (unlabelled,) = root.api.submit([task])["tasks"]

        assert "--render on" in root.api.job(waiting["job"])["stalls"][0]["hint"]
        until(lambda: "does not render" in str(root.api.history(unlabelled["id"])) or None, "the worker's refusal")
    assert not site.requests["GET", "/api/"]


@pytest.mark.parametrize("program", ["swarm-worker", "swarm"])
def test_missing_browser_is_reported_at_the_start_with_the_install_command(scene, root, tmp_path, program):
    arguments = {"swarm-worker": (root.join_link, "--render", "on"), "swarm": ("crawl", root.url, *RENDER)}[program]
    env = {"SWARM_BROWSER": str(tmp_path / "chromium"), "XDG_DATA_HOME": str(tmp_path), "SWARM_PROFILE": "none"}

    process = scene.start(program, [program, *arguments], env=env)

    assert process.wait(TEST_TIMEOUT_S) == 2
    assert "install a browser with" in process.tail()
