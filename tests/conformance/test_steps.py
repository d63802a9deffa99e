"""Pagination, detail pages, downloads and unique rows, crawled by a real root and worker."""

import json
import sqlite3
import threading
from collections import Counter
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl

import pytest

from harness.crawls import read_incomplete
from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene
from swarm import crawl
from swarm.apps.crawler.jobs.crawls import submission_of
from swarm.cli.base import run
from swarm.cli.commands import cli
from swarm.cli.crawling.export_process import export
from swarm.client import Client
from swarm.errors import BadRun, IncompleteRun
from swarm.outputs import save
from swarm.protocol.deliveries import ExportRequest, ScheduleOutput
from swarm.wire import CrawlRules, RequestOptions
from tests.command import CommandResult

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("steps")]

ITEMS = [{"n": n} for n in range(7)]
API = {"each": "json:items", "n": "json:n"}
LIST = {"each": "li", "name": "b::text"}


class Site(ThreadingHTTPServer):
    """A server whose pages are HTML, JSON values, bytes, statuses, or functions of the request's parameters."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.pages = {"/robots.txt": "User-agent: *\nDisallow: /private"}
        self.requests = Counter()
        self.tokens = set()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        path, _, query = self.path.partition("?")
        body = self.rfile.read(int(self.headers.get("content-length", 0))).decode()
        self.server.requests[self.command, self.path] += 1
        self.server.tokens.update(self.headers.get_all("x-token", ()))
        page = self.server.pages.get(path, 404)
        if callable(page):
            page = page(json.loads(body) if body.startswith("{") else dict(parse_qsl(body or query)))
        content_type, content = "application/json", b"" if isinstance(page, bytes) else json.dumps(page).encode()
        if isinstance(page, str | bytes):
            content_type, content = ("text/html", page.encode()) if isinstance(page, str) else ("image/png", page)
        if path.endswith(".xml") and content.startswith(b"<?xml"):
            content_type = "application/xml"
        self.send_response(page if isinstance(page, int) else 200)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_POST = do_GET

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    with Scene(tmp_path_factory.mktemp("steps")) as scene:
        limits = ("--host-rate", "0", "--newcomer-budget", "0", "--first-lease", f"{TEST_TIMEOUT_S:g}")
        root = scene.root("--p2p", "off", "--allow-private", "on", *limits)
        scene.worker(root, "--p2p", "off", "--allow-private", "on", name="alice", link=root.url)
        yield root


@pytest.fixture
def client(root, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Client(root.url, root.operator_key) as client:
        yield client


@pytest.fixture
def swarm(root, client, tmp_path, monkeypatch, capsys):
    env = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key, "XDG_STATE_HOME": str(tmp_path)}
    for name, value in env.items():
        monkeypatch.setenv(name, value)

    def call(*arguments):
        code = run(cli, arguments, program="swarm")
        out, err = capsys.readouterr()
        return CommandResult(code=code, out=out, err=err)

    return call


def serve():
    with Site() as site:
        thread = threading.Thread(target=site.serve_forever, args=(0.01,))
        thread.start()
        yield site
        site.shutdown()
        thread.join()


site = pytest.fixture(serve, name="site")
other_site = pytest.fixture(serve, name="other_site")


def listing(*names, next_link=None):
    items = "".join(f'<li><b>{name}</b><a href="/p/{name}">more</a></li>' for name in names)
    return f'<ul>{items}</ul><a href="/tags">tags</a>' + (f'<a class=next href="{next_link}">' if next_link else "")


def items(start):
    return {"items": ITEMS[start : start + 3]}


def last_job(client):
    return next(client.jobs())


def numbers(client, url, params, request=None):
    return [row["n"] for row in crawl(url, client=client, options={"next-param": params}, request=request, **API)]


def test_next_link_is_the_only_link_followed_and_no_guard_ends_the_chain(client, site):
    def page(query):
        number = int(query.get("day", 1))
        names = ["a"] if number < 3 else ["z"] if number == 40 else []
        return listing(*names, next_link=number < 40 and f"/logout.zip?day={number + 1}&sid={number:032}")

    site.pages["/logout.zip"] = page
    rows = crawl(f"{site.url}/logout.zip", client=client, options={"next": ".next"}, **LIST)
    assert [row["name"] for row in rows] == ["a", "a", "z"]
    assert site.requests.total() == 41  # with robots.txt
    assert last_job(client).crawl.left_out == {}


def test_loop_back_to_a_copy_of_the_first_page_is_reported_and_adds_no_rows(client, site):
    first = listing("a", next_link="/2")
    site.pages |= {"/": first, "/1": first, "/2": listing("b", next_link="/1")}
    rows = crawl(site.url, client=client, options={"next": ".next"}, **LIST)
    assert [row["name"] for row in read_incomplete(rows)] == ["a", "b"]
    assert last_job(client).crawl.left_out == {"page_loop": 1}


@pytest.mark.parametrize(
    ("first", "past_end", "ending"),
    [(1, {"items": []}, {}), (0, 400, {"past_last_page": 1}), (1, items(0), {"repeated_page": 1})],
)
def test_counter_gets_every_page_whether_numbering_starts_at_0_or_1(client, site, first, past_end, ending):
    def page(query):
        index = int(query.get("page", first)) - first
        return items(3 * index) if index < 3 else past_end

    site.pages["/"] = page
    assert numbers(client, site.url, "page=+1") == [*range(7)]
    assert last_job(client).crawl.left_out == ending


@pytest.mark.parametrize(("increment", "code"), [(2, 4), (3, 0), (4, 4)])
@pytest.mark.parametrize("last_offset", [6, 100], ids=["repeats-last-page", "ends-with-empty-page"])
def test_offset_increment_that_is_not_the_page_size_is_a_warning(swarm, site, increment, code, last_offset):
    site.pages["/"] = lambda query: items(min(int(query.get("offset", 0)), last_offset))
    options = ("--each", "json:items", "-e", "n=json:n", "--next-param", f"offset=+{increment}", "--strict")
    result = swarm("crawl", site.url, *options)
    assert ("the --next-param increment is not the page size" in result.err) == bool(code)
    assert result.code == code


def test_suggested_try_command_includes_each(swarm, site):
    site.pages["/"] = items(0)
    result = swarm("crawl", site.url, "--each", "json:results", "-e", "n=json:n")
    assert f"swarm try {site.url}/ --each json:results -e n=json:n" in result.err


def test_cursor_is_set_in_a_nested_json_body_and_details_are_fetched_with_get(client, site):
    def page(body):
        start = body["variables"].get("after", 0)
        return items(start) | {"end": start < 6 and start + 3} if body["query"] == "q" else 400

    site.pages |= {"/": page, "/item": lambda query: {"square": int(query["n"]) ** 2}}
    options = {
        "next-param": "variables.after=json:end",
        "detail": "json:join('', ['item?n=', to_string(n)])",
        "detail-extract": "square=json:square",
    }
    request = {"method": "POST", "body": b'{"query": "q", "variables": {}}'}
    rows = crawl(site.url, client=client, options=options, request=request, **API)
    assert [row["square"] for row in rows] == [n**2 for n in range(7)]
    assert {path for method, path in site.requests if method == "POST"} == {"/"}


def test_parameters_that_a_response_omits_are_not_sent_again(client, site):
    responses = {(): items(0) | {"continue": {"a": "x&y"}}, (("a", "x&y"),): items(3) | {"continue": {"b": 0}}}
    site.pages["/"] = lambda query: (responses | {(("b", "0"),): items(6)}).get(tuple(query.items()), 400)
    assert numbers(client, site.url, "*=json:continue") == [*range(7)]


@pytest.mark.parametrize(("params", "hint"), [("page=+1", {"total_pages": 3}), ("page=json:more", {"more": 2})])
def test_failed_page_that_was_announced_makes_the_run_bad(client, site, params, hint):
    site.pages["/"] = lambda query: items(0) | hint if query["page"] == "1" else 404
    with pytest.raises(BadRun, match=r"pagination is incomplete.*page=2 returned HTTP 404"):
        numbers(client, f"{site.url}/?page=1", params)


@pytest.mark.parametrize("params", ["wrong=+1", "wrong=json:next_cursor"])
def test_parameter_that_the_site_ignores_is_a_gap(client, site, params):
    site.pages["/"] = items(0) | {"next_cursor": "c2"}
    rows = crawl(site.url, client=client, options={"next-param": params}, **API)
    assert [row["n"] for row in read_incomplete(rows)] == [0, 1, 2]
    assert "the site returned an earlier page" in str(rows.verdict)


@pytest.mark.parametrize(
    ("next_link", "detail"), [("//a[contains(@class, 'next')]", ".//a[contains(., 'more')]"), (".x, .next", "a, i")]
)
def test_link_selectors_may_contain_commas(client, site, next_link, detail):
    site.pages |= {"/": listing("a", next_link="/2"), "/2": listing("b"), "/p/a": "<i>1</i>", "/p/b": "<i>2</i>"}
    options = {"next": next_link, "detail": detail, "detail-extract": "sku=i::text"}
    assert [row["sku"] for row in crawl(site.url, client=client, options=options, **LIST)] == ["1", "2"]


def test_repeated_request_gets_new_rows_until_the_total_is_missed(swarm, client, site):
    starts = iter([0, 3, 6, 9])
    site.pages["/"] = lambda _: items(next(starts)) | {"scroll": "s", "total": 30}
    options = ("--each", "json:items", "-e", "n=json:n", "--next-param", "scroll=json:scroll", "--strict")
    result = swarm("crawl", site.url, *options, "--acceptance", "spot-check")
    assert [row["n"] for row in result.rows] == [*range(7)]
    assert "the pages ended before the total that the site declares" in result.err
    assert (result.code, last_job(client).crawl.details) == (4, {"missing_rows": "7 of 30 rows"})


@pytest.mark.parametrize("options", [{}, {"next-param": "after=json:data.next"}])
def test_error_beside_data_is_reported_once_with_its_message(client, site, options):
    errors = [{"message": "stock service unreachable", "path": ["results", 1]}]
    site.pages["/"] = {"data": {"results": [{"n": 0}, None, {"n": 2}], "next": None}, "errors": errors}
    rows = crawl(site.url, client=client, each="json:data.results", n="json:n", options=options)
    assert [row["n"] for row in read_incomplete(rows) if row["n"] is not None] == [0, 2]
    assert [gap.reason for gap in rows.verdict.gaps] == ["partial_page"]
    assert "stock service unreachable" in str(rows.verdict)


def test_css_selectors_on_a_json_response_give_no_rows_and_name_the_alternative(swarm, site):
    site.pages["/"] = {"html": "<h2>Café</h2>"}
    result = swarm("try", site.url, "--each", "h2", "-e", "name=::text", "--allow-private", "on")
    assert result.rows == []
    assert "the response is JSON; to search the HTML in one of its keys: --each 'json:KEY css:h2'" in result.err
    site.pages["/"] = {"results": [{"name": "Café"}]}
    result = swarm("try", site.url, "--each", "results", "-e", "name=json:name", "--allow-private", "on")
    assert "the response is JSON; to select that key: --each json:results" in result.err


def test_unique_key_that_lacks_its_detail_field_removes_no_row(client, site):
    site.pages["/"] = "<li><b>tea</b><a href=/green>x</a></li><li><b>tea</b><a href=/black>x</a></li>"
    options = {"detail": "a", "detail-extract": "sku=i::text", "unique": ["name", "sku"]}
    rows = crawl(site.url, client=client, options=options | {"scope": "page"}, **LIST)
    assert [row["_detail_url"] for row in read_incomplete(rows)] == [f"{site.url}/green", f"{site.url}/black"]


@pytest.mark.parametrize("unique", [(), ("--unique", "name")])
def test_rows_follow_the_order_in_which_pages_were_queued(swarm, site, unique):
    site.pages["/"] = "".join(f"<a href=/tea-{letter}>x</a>" for letter in "abcdefgh")
    for letter in "abcdefgh":
        site.pages[f"/tea-{letter}"] = f"<li><b>{letter}</b><i>{letter}</i></li><li><b>all</b><i>{letter}</i></li>"
    swarm("crawl", site.url, "--each", "li", "-e", "name=b::text", "-e", "page=i::text", *unique, "-o", "rows.jsonl")
    pages = "".join(json.loads(line)["page"] for line in Path("rows.jsonl").read_text().splitlines())
    assert pages == ("aabcdefgh" if unique else "aabbccddeeffgghh")


def test_summary_reports_identical_rows_and_an_unmatched_next_selector(swarm, site):
    site.pages["/"] = "<li><b>tea</b><a href=/tea?a>x</a></li><li><b>tea</b><a href=/tea?b>x</a></li><a href=/2>2</a>"
    site.pages["/tea"] = "<i>1</i>"
    detail = ("--detail", "a", "--detail-extract", "sku=i::text")
    result = swarm("crawl", site.url, "--each", "li", "-e", "name=b::text", *detail, "--next", ".next", "--strict")
    assert "1 row identical to an earlier one" in result.err
    assert result.code == 4


def test_summary_reports_rows_that_a_later_page_repeats(swarm, site):
    site.pages["/"] = "<li>tea</li><li>pot</li><a href=/all>Show all</a>"
    site.pages["/all"] = "<li>tea</li><li>pot</li><li>cup</li>"
    result = swarm("crawl", site.url, "--each", "li", "-e", "name=::text", "--next", "a")
    assert "2 rows identical to an earlier one" in result.err


def test_headers_without_sites_are_not_sent_to_a_detail_page_on_another_site(client, site, other_site):
    site.pages["/"] = {"items": [{"n": f"{other_site.url}/"}]}
    other_site.pages["/"] = "<i>1</i>"
    spec = {"each": "json:items", "extract": {"n": "json:n"}, "detail": "json:n", "detail_extract": {"sku": "i::text"}}
    crawl = submission_of(CrawlRules(start=(f"{site.url}/",), scope="page", has_steps=True), spec)
    job = client.submit(crawl.tasks, crawl=crawl.crawl, request=RequestOptions(headers={"X-Token": "secret"})).job
    assert [row["sku"] for result in client.results(job, follow=True) for row in result.records] == ["1"]
    assert (site.tokens, other_site.tokens) == ({"secret"}, set())


def test_recheck_of_a_detail_page_sends_neither_the_body_nor_the_headers_to_another_site(client, site, other_site):
    def detail(_):
        return "<i>1</i>" if other_site.requests.total() <= 40 else "<b>1</b>"

    links = [{"n": f"{other_site.url}/p?n={n}"} for n in range(80)]
    site.pages["/"] = lambda form: {"items": links if form["page"] == "1" else []}
    other_site.pages["/p"] = detail
    options = {"next-param": "page=+1", "detail": "json:n", "detail-extract": "sku=i::text"}
    request = {"method": "POST", "body": b"page=1", "headers": {"X-Token": "secret"}}
    with pytest.raises((IncompleteRun, BadRun)):
        list(crawl(site.url, client=client, options=options, request=request, **API))
    assert ({method for method, _ in other_site.requests}, other_site.tokens) == ({"GET"}, set())
    assert other_site.requests.total() > 81  # with robots.txt


def test_scheduled_run_passes_spot_checks_and_is_exported_with_its_details(root, swarm, client, site):
    site.pages |= {"/": lambda query: listing("a") if query["page"] == "1" else 404, "/p/a": "<i>1</i>"}
    job = ("crawl", f"{site.url}/?page=1", "--each", "li", "-e", "name=b::text", "--next-param", "page=+1")
    details = ("--detail", "a", "--detail-extract", "sku=i::text", "--acceptance", "spot-check")
    assert swarm("schedule", "add", "shop", "@yearly", *job, *details).code == 0
    assert swarm("schedule", "run", "shop").code == 0
    assert swarm("results", last_job(client).id, "--no-ids", "-o", "rows.csv").code == 0
    assert Path("rows.csv").read_text().split() == [
        "_url,_detail_url,_error,name,sku",
        f"{site.url}/?page=1,{site.url}/p/a,,a,1",
    ]
    assert set(site.requests.values()) == {1}
    job, output = last_job(client).id, ScheduleOutput(location=str(Path.cwd() / "delivered.csv"))
    options = {"name": "delivered.csv", "force": False, "is_truncated": False}
    delivery = export(ExportRequest(url=root.url, key=root.operator_key, job=job, output=output, **options))
    assert delivery.detail.startswith(f"pagination ended at {site.url}/?page=2: the site rejected the page number")


def test_crawl_without_pagination_options_warns_of_further_pages(swarm, site):
    site.pages["/"] = items(0) | {"has_next": True}
    result = swarm("crawl", site.url, "--each", "json:items", "-e", "n=json:n", "--strict")
    assert f"pagination ended at {site.url}/:" in result.err
    assert "--next-param" in result.err
    assert result.code == 4


def test_rows_get_their_details_and_files_or_a_reason_in_every_command(swarm, client, site, tmp_path):
    site.pages |= {
        "/": listing("a", "gone", "a", next_link="/2"),
        "/2": '<li><b>plain</b></li><li><b>hidden</b><a href="/private">x</a></li><li><b>b</b><a href="/p/a#b">x</a>',
        "/p/a": '<i>A1</i><img src="/..%2F..%2Fcon.png"><img src="/lost.png">',
        "/..%2F..%2Fcon.png": b"PNG",
    }
    options = ("--each", "li", "-e", "name=b::text", "--next", ".next", "--detail", "a", "--unique", "name")
    details = ("--detail-extract", "sku=i::text", "--detail-extract", "images=img::attr(src) all:")
    (tmp_path / "out").mkdir()
    result = swarm("crawl", site.url, *options, *details, "--download", "images", "-o", "out/rows.json")
    rows = json.loads((tmp_path / "out/rows.json").read_text())
    assert [(row["name"], row["sku"], row["_error"].partition(":")[0]) for row in rows] == [
        ("a", "A1", "http_4xx"),
        ("gone", None, "http_4xx"),
        ("plain", None, "no_link"),
        ("hidden", None, "robots"),
        ("b", "A1", "http_4xx"),
    ]
    path, lost = rows[0]["images_path"]
    assert ((tmp_path / "out" / path).read_bytes(), lost) == (b"PNG", None)
    assert path.startswith("files/con-")
    assert set(site.requests.values()) == {1}
    assert "1 repeated row removed" in result.err
    assert "5 rows without a detail page or file" in result.err
    assert [json.loads(line) for line in swarm("results").out.splitlines()] == rows
    assert swarm("parse", "-e", "title=h1::text").code == 2


def test_ordinary_crawl_fetches_a_detail_page_once_and_a_retry_completes_the_table(client, site):
    site.pages |= {"/": listing("a", "b"), "/tags": listing("c"), "/p/a": "<i>1</i>", "/p/c": "<i>3</i>"}
    rows = crawl(site.url, client=client, options={"detail": "a", "detail-extract": "sku=i::text"}, **LIST)
    assert [row["sku"] for row in read_incomplete(rows)] == ["1", None, "3"]
    assert site.requests["GET", "/p/a"] == 1
    job = last_job(client).id
    with pytest.raises(IncompleteRun):
        save(client, job, "rows.sqlite")
    site.pages["/p/b"] = "<i>2</i>"
    client.retry_job(job)
    save(client, job, "rows.sqlite")
    with closing(sqlite3.connect("rows.sqlite")) as database:
        assert database.execute("SELECT sku FROM pages ORDER BY name").fetchall() == [("1",), ("2",), ("3",)]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("--next", "a", "--since", "last"), "--since cannot be used with --next"),
        (("--next", "a", "--next-param", "page=+1"), "--next-param cannot be used with --next"),
        (("--next-param", "page=+x"), "--next-param: "),
        (("--body", "q=tea"), "requires --next-param"),
        (("--detail", "a", "--detail-extract", "name=i::text"), "already in use"),
        (("--download", "image"), "--download image is not an extracted field"),
    ],
)
def test_unsupported_combination_is_refused_before_any_request(swarm, site, options, message):
    result = swarm("crawl", site.url, "-e", "name=b::text", *options)
    assert message in result.err
    assert (result.code, site.requests) == (2, {})
