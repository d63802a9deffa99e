"""The report on real crawls, which every interface gives alike, and the outputs that it protects."""

import json
import sqlite3
from contextlib import closing, nullcontext
from pathlib import Path
from typing import NamedTuple

import anyio
import httpx
import pytest
from markupsafe import escape

from harness.crawls import read_incomplete
from harness.forked_scrapy import running_scrapy_server
from harness.patience import TEST_TIMEOUT_S
from harness.preloaded import run
from harness.scene import Scene, until
from swarm import crawl
from swarm.apps.crawler.mcp.connection import Connection
from swarm.apps.crawler.mcp.policy import JOB_PREFIX, Policy
from swarm.apps.crawler.mcp.tools import Tools
from swarm.apps.crawler.web.guard import Guard
from swarm.cli.crawling.export_process import export
from swarm.client import Client
from swarm.errors import BadRun, IncompleteRun
from swarm.outputs import read_verdict, save
from swarm.protocol.deliveries import ExportRequest, ScheduleOutput
from swarm.wire import NewTask
from tests.conformance.test_steps import client, site, swarm  # noqa: F401 -- fixtures

# ruff: noqa: F811 -- the fixtures are imported

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("verdicts")]

PATHS = [f"/{number}" for number in range(1, 7)]
SITE = {path: f"<h1>Tea {path}</h1>" for path in PATHS}
SITE["/"] = "<h1>Teas</h1>" + "".join(f"<a href={path}>x</a>" for path in PATHS)
SHELL = '<div id="root"></div><script src="{}/app.js"></script>'
SPIDER = """
import scrapy

class Teas(scrapy.Spider):
    name = "teas"
    start_urls = {urls}

    def parse(self, response):
        yield {{"t": response.css("h1::text").get()}}
"""
START = """
    async def start(self):
        for url in self.start_urls:
            yield scrapy.Request(url, errback={errback})
"""


class Scenario(NamedTuple):
    pages: dict = {}  # noqa: RUF012
    fields: dict = {"t": "h1::text"}  # noqa: RUF012
    options: dict = {}  # noqa: RUF012
    #: The code, the severity and the count of the only finding.
    finding: tuple = ()
    message: str = ""
    #: The remedy for the command line, Python and MCP.
    remedies: tuple = ("", "", "")
    verdict: str = "Complete."
    rows: int = 7
    #: The exit codes of a crawl with ``--strict``, and of a list of the same URLs.
    strict_code: int = 0
    submit_code: int = 0

    @property
    def severity(self):
        return self.finding[1] if self.finding else None

    @property
    def is_complete(self):
        return self.severity != "gap"

    @property
    def code(self):
        return 0 if self.is_complete else 4

    @property
    def extract(self):
        return [word for name, selector in self.fields.items() for word in ("-e", f"{name}={selector}")]


SCENARIOS = {
    "healthy": Scenario(),
    "forbidden page": Scenario(
        pages={"/3": 403},
        finding=("forbidden", "gap", 1),
        message="1 page failed: forbidden",
        remedies=(
            "--cookie or --header; this takes effect only in a new job",
            'not public with options["exclude"], or log in with request["login"], request["cookies"]',
            "--login (user only)",
        ),
        verdict="Incomplete:",
        rows=6,
        strict_code=4,
        submit_code=4,
    ),
    "script shells": Scenario(
        pages={path: SHELL.format(path) for path in PATHS[:3]},
        finding=("script_pages", "doubt", 1),
        message="some pages appear to be built by JavaScript",
        remedies=("use --render auto", 'use options={"render": "auto"}', 'use {"render": "auto"}'),
        verdict="Complete, unless a warning above applies.",
        rows=4,
    ),
    "empty field": Scenario(
        fields={"t": "h1::text", "p": ".nope::text"},
        finding=("empty_fields", "doubt", 1),
        message="no row has a value for p",
        remedies=("with swarm try", "with swarm try", "with try_fields"),
        verdict="Complete, unless a warning above applies.",
    ),
    "broken link": Scenario(
        pages={"/3": 404},
        finding=("http_4xx", "note", 1),
        message="1 page failed: http_4xx",
        rows=6,
        strict_code=4,
        submit_code=4,
    ),
    "disallowed link": Scenario(
        pages={"/": SITE["/"] + "<a href=/private>x</a>", "/private": "<h1>Secret tea</h1>"},
        finding=("robots", "note", 1),
        message="1 page disallowed by robots.txt",
        submit_code=4,
    ),
    "page limit": Scenario(
        options={"max-pages": 3},
        finding=("max_pages", "note", 4),
        message="up to --max-pages 3",
        verdict="Complete, up to --max-pages 3.",
        rows=3,
    ),
}


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    with Scene(tmp_path_factory.mktemp("verdicts")) as scene:
        limits = ("--host-rate", "0", "--newcomer-budget", "0", "--first-lease", f"{TEST_TIMEOUT_S:g}")
        (exports := tmp_path_factory.getbasetemp() / "verdict-exports").mkdir(exist_ok=True)
        root = scene.root("--p2p", "off", "--allow-private", "on", "--allow-output", str(exports), *limits)
        scene.worker(root, "--p2p", "off", "--allow-private", "on", name="alice", link=root.url)
        yield root


@pytest.fixture(scope="module")
def python():
    with running_scrapy_server() as interpreter:
        yield interpreter


@pytest.fixture
def browser(root):
    with httpx.Client(base_url=root.url, headers={"Origin": root.url}, timeout=TEST_TIMEOUT_S) as browser:
        assert browser.post("/login", data={"key": root.operator_key}).is_redirect
        yield browser


@pytest.mark.parametrize("case", SCENARIOS.values(), ids=SCENARIOS)
def test_every_interface_gives_the_same_report(case, *, swarm, client, root, site, browser, python):
    site.pages |= SITE | case.pages
    options = [word for name, value in case.options.items() for word in (f"--{name}", str(value))]
    options += ["--name", f"{JOB_PREFIX}teas", "--save", "teas.toml"]
    result = swarm("crawl", site.url, *case.extract, *options)
    job = next(client.jobs()).id

    assert (result.code, len(result.out.splitlines())) == (case.code, case.rows)
    check_printed(case, result)
    check_commands(case, swarm, job)
    check_outputs(case, swarm, job)
    check_json(case, swarm, root, job)
    check_python(case, client, site, job)
    check_mcp(case, root, job)
    check_schedule(case, root, job)
    check_dashboard(case, browser, job)
    check_job_file(case, swarm)
    if not case.options:
        check_list(case, swarm, site)
    if case.severity != "doubt" and not case.options:  # a spider has its own fields and limits
        check_spider(case, swarm, site, python)


def check_printed(case, result, *, is_quiet=False):
    assert case.message in result.err
    assert case.remedies[0] in result.err
    assert ("warning:" in result.err) == (case.severity == "doubt")
    verdicts = [line for line in result.err.splitlines() if line.startswith(("Complete", "Incomplete"))]
    assert verdicts == ([] if is_quiet and case.verdict == "Complete." else [case.verdict])


def check_commands(case, swarm, job):
    for command in (["watch", job], ["results", job], ["parse", job, *case.extract]):
        result = swarm(*command)
        assert result.code == case.code, command
        check_printed(case, result, is_quiet=command[0] != "watch")
    assert swarm("watch", job, "--json").code == case.code
    assert case.verdict in swarm("show", job).err.splitlines()


def check_outputs(case, swarm, job):
    """Only a complete run without doubts may replace a file of seven rows with fewer."""
    may_replace = case.is_complete and (case.severity != "doubt" or case.rows == 7)
    full = "t\n" + "Tea\n" * 7
    for command in (["results", job], ["parse", job, *case.extract]):
        output = Path(f"{command[0]}.csv")
        output.write_text(full)
        result = swarm(*command, "-o", output.name)
        check_printed(case, result, is_quiet=True)
        assert (result.code, output.read_text() == full) == ((0, False) if may_replace else (6, True)), command
    for _ in range(2):  # the second export skips the results that the table has
        check_printed(case, swarm("results", job, "-o", "teas.sqlite"), is_quiet=True)


def check_json(case, swarm, root, job):
    response = httpx.get(
        f"{root.url}/v1/jobs/{job}/report",
        headers={"Authorization": f"Bearer {root.operator_key}"},
        timeout=TEST_TIMEOUT_S,
    )
    for report in (response.json()["data"], json.loads(swarm("show", job, "--json").out)):
        findings = [(finding["code"], finding["severity"], finding["count"]) for finding in report["findings"]]
        assert findings == ([case.finding] if case.finding else [])
        assert report["verdict"] == ("complete" if case.is_complete else "incomplete")


def check_python(case, client, site, job):
    for strict, code in ((False, case.code), (True, case.strict_code)):
        rows = crawl(site.url, client=client, extract=case.fields, options=case.options | {"strict": strict})
        assert rows.verdict is None
        delivered = []
        with pytest.raises(IncompleteRun, match=case.message) if code else nullcontext():
            delivered.extend(rows)
        assert len(delivered) == case.rows
    with pytest.raises(IncompleteRun, match=case.message) if case.code else nullcontext():
        save(client, job, "saved.jsonl")
    assert len(Path("saved.jsonl").read_text().splitlines()) == case.rows
    for verdict in (rows.verdict, read_verdict(client, job)):
        groups = {"gap": verdict.gaps, "doubt": verdict.doubts, "note": verdict.dead_links}
        findings = [(gap.reason, severity) for severity, gaps in groups.items() for gap in gaps]
        assert findings == ([case.finding[:2]] if case.finding and not case.options else [])
        assert verdict.limits == tuple(f"--{name} {value}" for name, value in case.options.items())
        assert case.remedies[1] in " ".join(gap.remedy for gaps in groups.values() for gap in gaps)


def check_mcp(case, root, job):
    async def ignore_progress(*_):
        pass

    with Client(root.url, root.operator_key) as client:
        tools = Tools(Policy({"max_pages": 100}, Guard()), Connection(lambda: client))
        status = anyio.run(tools.get_status, ignore_progress, job)

    assert status["complete"] == case.is_complete
    assert [key for key in ("gap", "doubt", "note") if status[f"{key}s"]] == [*case.finding[1:2]]
    text = " ".join([status["verdict"], *status["gaps"], *status["doubts"], *status["notes"]])
    assert case.message in text
    assert case.remedies[2] in text


def check_schedule(case, root, job):
    output = ScheduleOutput(str(Path("run.csv").resolve()))
    delivery = export(
        ExportRequest(
            url=root.url, key=root.operator_key, job=job, output=output, name="run.csv", force=False, is_truncated=False
        )
    )

    assert (delivery.state, delivery.rows) == ("delivered" if case.is_complete else "incomplete", case.rows)
    assert delivery.detail == (case.message or None)


def check_dashboard(case, browser, job):
    def read_page():
        page = browser.get(f"/jobs/{job}").text
        return "Checking whether" not in page and page

    page = until(read_page, "the dashboard's verdict")
    assert ("No data is known to be missing" in page) == case.is_complete
    assert escape(case.message) in page


def check_job_file(case, swarm):
    result = swarm("run", "teas.toml", "--strict")

    assert (result.code, len(result.out.splitlines())) == (case.strict_code, case.rows)
    assert ("error: --strict does not accept broken links" in result.err) == (case.is_complete and result.code == 4)
    check_printed(case, result)


def check_spider(case, swarm, site, python):
    Path("teas.py").write_text(SPIDER.format(urls=[site.url + path for path in SITE | case.pages]))
    command = ("runspider", "teas.py", "-O", "teas.jsonl", "--python", python)

    assert (swarm(*command).code, len(Path("teas.jsonl").read_text().splitlines())) == (case.code, case.rows)
    if case.strict_code != case.code:
        assert swarm(*command, "--strict").code == case.strict_code


def check_list(case, swarm, site):
    """A list has no dead links, because the user chose each URL."""
    result = swarm("submit", *(site.url + path for path in SITE | case.pages), *case.extract, "-o", "list.csv")

    assert result.code == case.submit_code
    check_printed(case._replace(verdict="Incomplete:") if case.submit_code else case, result, is_quiet=True)


def test_a_schedule_that_reaches_its_page_limit_is_delivered_with_an_alert(swarm, client, site, tmp_path_factory):
    site.pages |= SITE
    output = tmp_path_factory.getbasetemp() / "verdict-exports" / "teas.csv"
    command = ("crawl", site.url, "-e", "t=h1::text", "--max-pages", "3", "-o", str(output))
    assert swarm("schedule", "add", "teas", "@yearly", *command).code == 0
    assert swarm("schedule", "run", "teas").code == 0

    until(lambda: "teas.csv (up to --max-pages 3)" in str(client.status().get("alerts")), "the alert")
    assert next(client.schedule_runs("teas")).delivery.state == "delivered"


def test_a_report_is_visible_only_to_those_who_may_read_the_results(swarm, client, root, site):
    site.pages |= SITE
    swarm("crawl", site.url, "--scope", "page")
    job = next(client.jobs()).id
    other_key = run("swarm-root", "keys", "add", "requester", "bob", "--data", str(root.data)).stdout.strip()

    for key, status in ((root.operator_key, 200), (other_key, 404), ("unknown", 401)):
        for name in ("results", "report"):
            response = httpx.get(
                f"{root.url}/v1/jobs/{job}/{name}", headers={"Authorization": f"Bearer {key}"}, timeout=TEST_TIMEOUT_S
            )
            assert response.status_code == status


def test_a_kept_output_is_not_blamed_on_the_selectors(swarm, site):
    site.pages |= SITE
    swarm("crawl", site.url, "-e", "t=h1::text", "-o", "a.csv")
    site.pages["/3"] = 403
    result = swarm("crawl", site.url, "-e", "t=h1::text", "-o", "a.csv")

    assert result.code == 6
    assert "no selector matched" not in result.err


FIELDS = ("--each", "li", "-e", "name=b::text")
PYTHON = {"each": "li", "name": "b::text"}


def fill(site, *names, links=("/tree/a", "/tree/b")):
    """Serve a start page with a row for each name, and two linked pages with one row."""
    site.pages["/"] = "".join(
        [*(f"<li><b>{name}</b></li>" for name in names), *(f"<a href={url}>x</a>" for url in links)]
    )
    site.pages |= {"/tree/a": "<li><b>Ash</b>", "/tree/b": "<li><b>Beech</b>"}


@pytest.mark.parametrize(
    ("paths", "errback", "code", "message"),
    [
        (["/1", "/forbidden"], "lambda failure: None", 0, ""),
        (["/typo"], "None", 4, "1 response had HTTP status 404"),
        (["/1", "/untitled"], "None", 4, "/untitled: IndexError"),
    ],
)
def test_a_spider_is_incomplete_unless_it_handles_its_errors(swarm, site, python, *, paths, errback, code, message):
    site.pages |= SITE | {"/forbidden": 403, "/untitled": "<p>Tea</p>"}
    spider = SPIDER.format(urls=[site.url + path for path in paths]).replace(".get()", ".getall()[0]")
    Path("teas.py").write_text(spider + START.format(errback=errback))
    result = swarm("runspider", "teas.py", "-O", "teas.jsonl", "--python", python)

    assert result.code == code
    assert message in result.err


@pytest.mark.parametrize(
    ("output", "code", "message"),
    [
        ("teas.py/teas.jsonl", 4, "Not a directory: 'teas.py/teas.jsonl'"),
        ("/dev/full:jsonlines", 4, "No space left on device"),
        ("teas.jsonl", 0, "the spider was closed with the reason 'enough'"),
    ],
)
def test_a_spider_may_close_early_but_must_write_its_items(swarm, site, python, *, output, code, message):
    site.pages |= SITE
    close = '        raise scrapy.exceptions.CloseSpider("enough")'
    Path("teas.py").write_text(SPIDER.format(urls=[site.url]) + close)
    result = swarm("runspider", "teas.py", "-O", output, "-L", "CRITICAL", "--python", python)

    assert result.code == code
    assert message in " ".join(result.err.split())


def test_a_missing_start_page_or_a_crawl_without_rows_is_incomplete(client, site):
    fill(site, "Oak")
    crawls = [
        crawl(site.url, f"{site.url}/typo", client=client, **PYTHON),
        crawl(site.url, client=client, name=".typo::text"),
    ]

    assert [len(read_incomplete(rows)) for rows in crawls] == [3, 0]
    assert [[gap.reason for gap in rows.verdict.gaps] for rows in crawls] == [["http_4xx"], ["no_rows"]]


@pytest.mark.parametrize(
    ("control", "gaps"),
    [
        ("<button>Load more</button>", ["unpressed_button"]),
        ("<button>Show more</button>", []),
        ("<button>Load more</button><a rel=next href=/tree/a>2</a>", []),
    ],
)
def test_a_list_with_an_unpressed_button_is_incomplete(client, site, control, gaps):
    fill(site, "Oak", "Elm", "Fir")
    site.pages["/"] += control
    rows = crawl(site.url, client=client, **PYTHON)

    assert len(read_incomplete(rows) if gaps else list(rows)) == 5
    assert [gap.reason for gap in rows.verdict.gaps] == gaps


def test_detail_pages_can_be_limited_or_dropped(swarm, site):
    site.pages = {f"/{n}": f"<i>{n}</i>" for n in range(12)}
    site.pages["/"] = "".join(f"<li><b>Tree {n}</b><a href=/{n}>x</a>" for n in range(12))
    options = ("crawl", site.url, *FIELDS, "--next", ".next", "--strict")
    detail = ("--detail", "a", "--detail-extract", "n=i::text")

    assert swarm(*options, *detail, "--max-pages", "3").err.endswith("Complete, up to --max-pages 3.\n")
    assert swarm(*options, *detail).code == 0
    assert swarm(*options).code == 0


def read_output(name):
    if name.endswith(".sqlite"):
        with closing(sqlite3.connect(name)) as database:
            return database.execute("SELECT * FROM pages").fetchall()
    return Path(name).read_bytes()


def test_an_incomplete_run_does_not_shrink_a_complete_output(swarm, client, site):
    def run():
        swarm("crawl", site.url, *FIELDS)
        return next(client.jobs()).id

    fill(site, "Oak", '"Elm"\nand more', *(f"Tree {n}" for n in range(20)))
    complete = run()
    fill(site, "Oak", links=("/tree/a", "/tree/b", *(f"/#/route{n}" for n in range(5))))
    site.pages["/tree/b"] = 403
    incomplete = run()

    for name in ("a.jsonl", "a.json", "a.csv", "a.tsv", "a.sqlite", "a.parquet", "a.warc", "a.car"):
        assert swarm("results", complete, "-o", name).code == 0
        before = read_output(name)
        result = swarm("results", incomplete, "-o", name)
        assert (result.code, read_output(name)) == (6, before), name
        assert f"{name} was not changed because this run may lack data" in result.err
        if name in ("a.jsonl", "a.json", "a.csv", "a.tsv", "a.parquet"):
            assert "it would replace 24 rows with 2" in result.err
        assert swarm("results", incomplete, "-o", name, "--accept").code == 0
        assert read_output(name) != before


def test_other_runs_replace_an_output(swarm, site):
    def run(*names):
        fill(site, *names)
        site.pages["/tree/b"] = status
        code = swarm("crawl", site.url, *FIELDS, "-o", "a.jsonl").code
        return code, {json.loads(line)["name"] for line in Path("a.jsonl").read_text().splitlines()} - {"Ash"}

    status = 404
    run("Oak", "Elm", "Fir")
    assert run("Oak", "Elm") == (0, {"Oak", "Elm"}), "a complete run may have fewer rows"
    status = 403
    assert run("Oak") == (6, {"Oak", "Elm"})
    assert run("Oak", "Fir") == (4, {"Oak", "Fir"}), "an incomplete run has as many rows"
    assert run("Oak") == (4, {"Oak"}), "the output has the same gap"


def test_one_forbidden_page_does_not_let_more_of_them_shrink_an_output(swarm, client, root, site):
    def run(*forbidden):
        site.pages |= SITE | dict.fromkeys(forbidden, 403)
        code = swarm("crawl", site.url, "-e", "t=h1::text", "-o", "a.csv").code
        request = {"url": root.url, "key": root.operator_key, "job": next(client.jobs()).id, "name": "run.csv"}
        output = ScheduleOutput(str(Path("run.csv").resolve()))
        delivery = export(ExportRequest(**request, output=output, force=False, is_truncated=False))
        return code, delivery.state, [Path(name).read_text().count("Tea") for name in ("a.csv", "run.csv")]

    assert run("/3") == (4, "incomplete", [6, 6])
    assert run("/3", "/4") == (6, "withheld", [6, 6])
    assert run("/3") == (4, "incomplete", [6, 6])


def fill_list(site, rows, total):
    items = "".join(f"<li><b>Tree {n}</b></li>" for n in range(rows))
    site.pages["/"] = f"<ul>{items}</ul><p>Showing 1 to {rows} of {total} entries</p><script src=/pager.js></script>"


@pytest.mark.parametrize("name", ["a.csv", "a.sqlite", "a.car"])
def test_a_new_doubt_protects_an_output(swarm, client, site, name):
    def run(rows, total):
        fill_list(site, rows, total)
        return swarm("crawl", site.url, *FIELDS, "-o", name)

    assert run(60, 60).code == 0
    before = read_output(name)
    result = run(20, 60)
    assert (result.code, read_output(name)) == (6, before)
    assert "shows a total of 60" in result.err
    assert (swarm("results", "last", "-o", name).code, read_output(name)) == (6, before), "the export is repeated"
    with pytest.raises(BadRun, match="may lack data"):
        save(client, next(client.jobs()).id, name)

    assert swarm("results", "last", "-o", name, "--accept").code == 0
    before = read_output(name)
    assert run(10, 50).code == 0, "the output has the same doubt"
    assert read_output(name) != before


def test_a_much_greater_shortfall_is_a_new_doubt(swarm, site):
    for rows, code in ((50, 0), (10, 6)):
        fill_list(site, rows, 60)
        assert swarm("crawl", site.url, *FIELDS, "-o", "a.csv").code == code
    assert Path("a.csv").read_text().count("Tree") == 50


def test_a_new_doubt_withholds_a_delivery(swarm, client, root, site):
    def deliver(rows):
        fill_list(site, rows, 60)
        swarm("crawl", site.url, *FIELDS)
        request = {"url": root.url, "key": root.operator_key, "job": next(client.jobs()).id, "name": "run.csv"}
        output = ScheduleOutput(str(Path("run.csv").resolve()))
        return export(ExportRequest(**request, output=output, force=False, is_truncated=False))

    assert deliver(60).state == "delivered"
    delivery = deliver(20)
    assert (delivery.state, Path("run.csv").read_text().count("Tree")) == ("withheld", 60)
    assert "shows a total of 60" in delivery.detail


def test_a_listed_file_with_an_error_status_is_a_failure(swarm, client, site):
    site.pages |= {"/a.pdf": "%PDF-1.7", "/b.pdf": 401, "/c.pdf": 404}
    urls = [f"{site.url}/{name}.pdf" for name in "abc"]

    result = swarm("submit", *urls, "-o", "a.jsonl")
    assert (result.code, len(read_output("a.jsonl").splitlines())) == (4, 1)
    assert "Incomplete:\n  2 pages failed: http_4xx" in result.err
    with pytest.raises(IncompleteRun, match="2 pages failed"):
        save(client, client.submit([NewTask(kind="fetch", urls=(url,)) for url in urls]).job, "b.jsonl")

    assert swarm("submit", *urls, "--spec", '{"ok_status": [200, 401, 404]}', "-o", "c.jsonl").code == 0
    assert [json.loads(line)["status"] for line in read_output("c.jsonl").splitlines()] == [200, 401, 404]


def test_only_lost_siblings_protect_an_output(swarm, site):
    def run(pages):
        site.pages |= {"/": "".join(f"<a href={path}>x</a>" for path in [*products, *pages]), **products, **pages}
        code = swarm("crawl", site.url, "-e", "t=h1::text", "-o", "a.csv").code
        return code, Path("a.csv").read_text().count("Tea")

    products = {f"/p/{n}": f"<h1>Tea {n}</h1>" for n in range(12)}
    assert run({}) == (0, 12)
    assert run(dict.fromkeys([*products][6:], 404)) == (6, 12)
    assert run({"/p/11": 404, "/admin": 403}) == (0, 11)


def test_a_page_that_needs_authentication_is_not_a_dead_link(client, site):
    fill(site, "Oak", links=("/t/1", "/t/2", "/t/3"))
    site.pages |= {"/t/1": 404, "/t/2": 401, "/t/3": "<li><b>Ash</b>"}
    rows = crawl(site.url, client=client, **PYTHON)

    assert [row["name"] for row in read_incomplete(rows)] == ["Oak", "Ash"]
    assert [gap.example for gap in rows.verdict.gaps] == [f"{site.url}/t/2: returned HTTP 401"]
    assert [gap.example for gap in rows.verdict.dead_links] == [f"{site.url}/t/1: returned HTTP 404"]


def test_a_repeated_export_to_a_table_keeps_its_verdict(swarm, site):
    fill(site, "Oak", "elm")
    Path("schema.json").write_text(json.dumps({"properties": {"name": {"pattern": "^[A-Z]"}}}))
    swarm("crawl", site.url, *FIELDS, "--schema", "schema.json", "-o", "a.sqlite")

    assert "Incomplete:\n  1 row failed schema validation" in swarm("results", "last", "-o", "a.sqlite").err
    assert len(read_output("a.sqlite")) == 3


def test_a_new_table_needs_no_state_directory(swarm, site, monkeypatch):
    fill(site, "Oak")
    swarm("crawl", site.url, *FIELDS)
    monkeypatch.setenv("XDG_STATE_HOME", __file__)

    assert swarm("results", "last", "-o", "a.sqlite").code == 0
    assert len(read_output("a.sqlite")) == 3
