"""The verdict on real crawls, and the outputs that it protects."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import httpx
import pytest

from swarm import crawl
from swarm.cli.crawling.export_process import export
from swarm.errors import IncompleteRun
from swarm.outputs import read_verdict
from swarm.protocol.deliveries import ExportRequest, ScheduleOutput
from tests.acceptance.harness import until
from tests.conformance.test_steps import client, root, site, swarm  # noqa: F401 -- fixtures
from tests.patience import TEST_TIMEOUT_S

# ruff: noqa: F811 -- the fixtures are imported

pytestmark = [pytest.mark.acceptance, pytest.mark.xdist_group("steps")]

FIELDS = ("--each", "li", "-e", "name=b::text")
PYTHON = {"each": "li", "name": "b::text"}


def fill(site, *names, links=("/a", "/b")):
    """Serve a start page with a row for each name, and two linked pages with one row."""
    site.pages["/"] = "".join(
        [*(f"<li><b>{name}</b></li>" for name in names), *(f"<a href={url}>x</a>" for url in links)]
    )
    site.pages |= {"/a": "<li><b>Ash</b>", "/b": "<li><b>Beech</b>"}


def test_every_interface_gives_the_same_verdict(swarm, client, root, site, tmp_path):
    fill(site, "Oak")
    site.pages["/b"] = 403
    cause = "1 page failed: forbidden"

    result = swarm("crawl", site.url, *FIELDS)
    job = next(client.jobs()).id
    rows = crawl(site.url, client=client, **PYTHON)

    assert result.code == 0
    assert f"Incomplete:\n  {cause}\n      such as {site.url}/b" in result.err
    assert result.err.endswith("--login, --cookie or --header\n")
    assert swarm("crawl", site.url, *FIELDS, "--strict").code == 4
    assert f"Incomplete:\n  {cause}" in swarm("results", job).err
    assert rows.verdict is None
    assert {row["name"] for row in rows} == {"Oak", "Ash"}
    assert [gap.cause for gap in rows.verdict.gaps] == [gap.cause for gap in read_verdict(client, job).gaps] == [cause]
    with pytest.raises(IncompleteRun, match=cause):
        list(crawl(site.url, client=client, options={"strict": True}, **PYTHON))
    output = ScheduleOutput(str(tmp_path / "out.csv"))
    request = ExportRequest(
        url=root.url, key=root.operator_key, job=job, output=output, name="out.csv", force=False, is_truncated=False
    )
    assert export(request).summary == f"incomplete: {cause}; 2 rows in out.csv"
    with httpx.Client(base_url=root.url, headers={"Origin": root.url}, timeout=TEST_TIMEOUT_S) as browser:
        assert browser.post("/login", data={"key": root.operator_key}).is_redirect
        until(lambda: cause in browser.get(f"/jobs/{job}").text, "the dashboard's verdict")


def test_dead_links_and_the_users_limits_leave_a_crawl_complete(swarm, site):
    fill(site, "Oak", links=("/a", "/private", "/b"))
    assert swarm("crawl", site.url, *FIELDS, "--strict").err.endswith("\nComplete.\n")

    limited = swarm("crawl", site.url, *FIELDS, "--strict", "--max-pages", "2")
    assert (limited.code, limited.err.splitlines()[-1]) == (0, "Complete, up to --max-pages 2.")

    site.pages["/b"] = 404
    broken = swarm("crawl", site.url, *FIELDS, "--strict")
    assert broken.code == 4
    assert "1 page failed: http_4xx" in broken.err
    assert "Complete.\nerror: --strict does not accept broken links" in broken.err


def test_a_missing_start_page_or_a_crawl_without_rows_is_incomplete(client, site):
    fill(site, "Oak")
    crawls = [
        crawl(site.url, f"{site.url}/typo", client=client, **PYTHON),
        crawl(site.url, client=client, name=".typo::text"),
    ]

    assert [len(list(rows)) for rows in crawls] == [3, 0]
    assert [[gap.reason for gap in rows.verdict.gaps] for rows in crawls] == [["http_4xx"], ["no_rows"]]


@pytest.mark.parametrize(
    ("control", "gaps"),
    [
        ("<button>Load more</button>", ["unpressed_button"]),
        ("<button>Show more</button>", []),
        ("<button>Load more</button><a rel=next href=/a>2</a>", []),
    ],
)
def test_a_list_with_an_unpressed_button_is_incomplete(client, site, control, gaps):
    fill(site, "Oak", "Elm", "Fir")
    site.pages["/"] += control
    rows = crawl(site.url, client=client, **PYTHON)

    assert len(list(rows)) == 5
    assert [gap.reason for gap in rows.verdict.gaps] == gaps


def test_a_field_without_any_value_is_a_warning(swarm, site):
    fill(site, "Oak")
    lines = swarm("crawl", site.url, *FIELDS, "-e", "price=.prize::text").err.splitlines()

    assert lines[-2].startswith("warning: no row has a value for price;")
    assert lines[-1] == "Complete, unless a warning above applies."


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
    fill(site, "Oak", links=("/a", "/b", "/#/route"))
    site.pages["/b"] = 403
    incomplete = run()

    for name in ("a.jsonl", "a.json", "a.csv", "a.tsv", "a.sqlite", "a.parquet", "a.warc", "a.car"):
        assert swarm("results", complete, "-o", name).code == 0
        before = read_output(name)
        result = swarm("results", incomplete, "-o", name)
        assert (result.code, read_output(name)) == (6, before), name
        assert f"{name} was not changed because this run is incomplete" in result.err
        if name in ("a.jsonl", "a.json", "a.csv", "a.tsv", "a.parquet"):
            assert "it would replace 24 rows with 2" in result.err
        assert swarm("results", incomplete, "-o", name, "--accept").code == 0
        assert read_output(name) != before


def test_other_runs_replace_an_output(swarm, site):
    def run(*names):
        fill(site, *names)
        site.pages["/b"] = status
        code = swarm("crawl", site.url, *FIELDS, "-o", "a.jsonl").code
        return code, {json.loads(line)["name"] for line in Path("a.jsonl").read_text().splitlines()} - {"Ash"}

    status = 404
    run("Oak", "Elm", "Fir")
    assert run("Oak", "Elm") == (0, {"Oak", "Elm"}), "a complete run may have fewer rows"
    status = 403
    assert run("Oak") == (6, {"Oak", "Elm"})
    assert run("Oak", "Fir") == (0, {"Oak", "Fir"}), "an incomplete run has as many rows"
    assert run("Oak") == (0, {"Oak"}), "the output is incomplete too"


def test_a_page_that_needs_authentication_is_not_a_dead_link(client, site):
    fill(site, "Oak")
    site.pages |= {"/a": 404, "/b": 401}
    rows = crawl(site.url, client=client, **PYTHON)

    assert [row["name"] for row in rows] == ["Oak"]
    assert [gap.example for gap in rows.verdict.gaps] == [f"{site.url}/b: returned HTTP 401"]
    assert [gap.example for gap in rows.verdict.dead_links] == [f"{site.url}/a: returned HTTP 404"]


def test_a_kept_output_is_not_blamed_on_the_selectors(swarm, site):
    fill(site, "Oak")
    swarm("crawl", site.url, *FIELDS, "-o", "a.csv")
    site.pages["/b"] = 403
    result = swarm("crawl", site.url, *FIELDS, "-o", "a.csv")

    assert result.code == 6
    assert "no selector matched" not in result.err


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
