"""Sites that choose a response by the ``Accept`` header, or end it by closing the connection."""

import json
from pathlib import Path

import pytest

from harness.sites import head, open_site, reply
from swarm.apps.crawler.reports.builder import read_report
from tests.conformance import test_steps
from tests.conformance.test_steps import last_job

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("negotiation")]

root, client, swarm = test_steps.root, test_steps.client, test_steps.swarm

HTML = {"Content-Type": "text/html"}


def negotiate(request):
    if "text/html" in request.headers["accept"]:
        return reply(f"<h1>Tea {request.target}</h1><a href=/2></a>".encode(), headers=HTML)
    if request.target == "/api":
        return reply(b'{"name": "Tea"}', headers={"Content-Type": "application/json"})
    return reply(status=406)


def submit(swarm, *arguments):
    swarm("submit", *arguments, "-o", "rows.jsonl")
    return [json.loads(line) for line in Path("rows.jsonl").read_text().splitlines()]


@pytest.fixture
def shop():
    with open_site(dict.fromkeys(("/1", "/2", "/api"), negotiate)) as site:
        yield site


def test_fields_that_read_html_ask_for_it(swarm, shop):
    crawled = swarm("crawl", f"{shop.url}/1", "-e", "name=h1::text")
    listed = submit(swarm, f"{shop.url}/1", "-e", "name=h1::text")

    assert sorted(row["name"] for row in crawled.rows) == ["Tea /1", "Tea /2"]
    assert [row["name"] for row in listed] == ["Tea /1"]


def test_fields_that_read_json_do_not_ask_for_html(swarm, shop):
    assert [row["name"] for row in swarm("crawl", f"{shop.url}/api", "-e", "name=json:name").rows] == ["Tea"]


def test_the_users_header_wins_and_a_406_suggests_one(swarm, client, shop):
    swarm("crawl", f"{shop.url}/1", "-e", "name=h1::text", "-H", "Accept: text/plain")

    (finding,) = read_report(client, last_job(client).id).findings
    assert finding.example.endswith("returned HTTP 406")
    assert finding.remedy[1].options == {"header": ["Accept:text/html"]}


def build_list(rows, end, *, has_length=False):
    body = ("<html><body>" + "".join(f"<p class=r>Tea {number}</p>" for number in range(rows)) + end).encode()
    return reply(body, headers=HTML) if has_length else head(200, HTML | {"Connection": "close"}) + body


@pytest.mark.parametrize(
    ("other_end", "has_length", "is_reported"), [("</html>", False, True), ("", False, False), ("</html>", True, False)]
)
def test_a_page_that_is_cut_off_is_a_doubt(swarm, client, other_end, has_length, is_reported):
    pages = {"/whole": build_list(40, other_end), "/list/cut": build_list(21, "", has_length=has_length)}
    with open_site(pages) as site:
        rows = submit(swarm, *(site.url + path for path in pages), "--each", ".r", "-e", "t=::text")

    assert len(rows) == 61
    findings = [(one.code, one.count, one.example) for one in read_report(client, last_job(client).id).findings]
    assert findings == ([("unclosed_pages", 1, f"{site.url}/list/cut")] if is_reported else [])


def test_a_page_that_is_cut_off_within_a_value_fails(swarm, client):
    with open_site({"/": build_list(1, "</html>"), "/cut": build_list(1, "<p class=r>12")}) as site:
        swarm("submit", f"{site.url}/cut", "--each", ".r", "-e", "t=::text", "--attempts", "1", "-o", "rows.jsonl")

    report = read_report(client, last_job(client).id)
    assert report.has_only_failures
    assert [finding.code for finding in report.findings] == ["truncated_html"]
