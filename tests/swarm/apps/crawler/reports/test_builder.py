"""The findings that a pass over a job's results yields."""

import gc
import tracemalloc

import attrs
import pytest
from msgspec.structs import replace

from swarm.apps.crawler.reports.builder import ReportBuilder
from swarm.apps.crawler.reports.decisions import exit_code
from swarm.apps.crawler.reports.status import report_status
from swarm.apps.crawler.reports.verdict import raise_for_crawl
from swarm.client.jobs.report import JobReport
from swarm.client.joins import Joiner
from swarm.client.results import Result
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.errors import SwarmError
from swarm.model import Status
from swarm.stored_text import describe_differing_pages, describe_excluded_worker
from swarm.wire import CrawlRules, CrawlView, decode, encode
from tests.swarm.apps.crawler.reports.jobs import JOB, build_result


def build_report(*results):
    builder = ReportBuilder(JOB)
    for result in results:
        builder.add(result)
    return builder.build()


def fail(url, reason="http_5xx"):
    return Result(task=url, urls=(url,), status=Status.FAILED, reason=reason, detail=f"{url} returned HTTP 503")


def test_rows_without_the_unique_field_are_kept_and_reported():
    joiner = Joiner()
    page = build_result(
        meta={"_join": {"unique": ["sku"]}}, records=({"sku": 1}, {"sku": 1}, {"sku": None}, {"SKU": 2})
    )

    [joined] = joiner.add([page]) + next(joiner.drain())

    assert len(joined.records) == 3
    assert [finding.message for finding in build_report(joined).findings] == [
        "1 repeated row removed by --unique",
        "2 rows not checked for duplicates: the unique field is empty or missing",
    ]


def test_the_unreadable_numbers_of_a_row_and_of_its_detail_page_are_merged():
    joiner = Joiner()
    url = "https://shop.example/green"
    row = {"price": None, "_unreadable": {"price": "3 B"}, "_detail_url": url}
    page = build_result(meta={"_join": {"detail_fields": ["size"]}}, records=(row,))
    record = {"size": None, "_unreadable": {"size": "512B"}}
    detail = build_result(url, meta={"_join": {"role": "detail"}}, records=(record,))

    results = joiner.add([page, detail])
    report = build_report(*results)

    assert [row["_unreadable"] for result in results for row in result.records] == [{"price": "3 B", "size": "512B"}]
    assert {finding.code: finding.count for finding in report.findings}["unreadable_numbers"] == 2


def test_guesses_are_counted():
    report = build_report(build_result(records=({"_guessed": ["brand", "price"]}, {"_guessed": ["price"]}, {})))

    assert [finding.describe() for finding in report.findings] == [
        "inferred from the layout, or possibly partial: price in 2 rows, brand in 1 row; see the _guessed column"
    ]


def test_a_retry_withdraws_a_failure_and_its_example():
    first, second, third = (f"https://shop.example/{number}" for number in range(3))

    report = build_report(fail(first), fail(second), fail(third), build_result(first, records=({"name": "Tea"},)))

    assert [(gap.code, gap.count, gap.example) for gap in report.gaps] == [
        ("http_5xx", 2, f"{second}: returned HTTP 503")
    ]
    assert decode(encode(report), JobReport) == report


def test_a_plugins_reason_is_not_taken_for_another_finding():
    report = build_report(fail("https://shop.example/", "unreadable"))

    assert [gap.code for gap in report.gaps] == ["unreadable"]
    assert report.find("unreadable") is None


def test_unread_results_are_never_complete():
    assert report_status(JOB).verdict == "unchecked"
    assert not report_status(JOB).is_complete


@pytest.mark.slow
def test_memory_does_not_grow_with_the_job():
    builder = ReportBuilder(JOB)

    def add(numbers):
        for number in numbers:
            url = f"https://shop.example/{number}"
            outcome = UrlOutcome(url, body=ContentRef(url, 1), record_count=1)
            page = build_result(
                url, page=outcome, role="list", records=({"n": number},), broken=({},), files={url: "cid"}
            )
            for result in (page, fail(f"{url}/failed"), attrs.evolve(page, task=f"{url}/lost", problem="lost")):
                builder.add(result)
        gc.collect()
        return tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    try:
        before = add(range(500))
        growth = add(range(500, 1500)) - before
    finally:
        tracemalloc.stop()

    assert growth < 20 * 1000, "less than any object for each result"
    assert {finding.count for finding in builder.build().findings} == {1500}


@pytest.mark.parametrize("loss", ["guest_pages", "unchecked_session", "dropped_cookies"])
def test_a_page_that_may_have_lacked_its_session_fails_the_job(loss):
    page = UrlOutcome(url="https://shop.example/", record_count=1, losses={loss: 1})
    report = build_report(build_result(page=page, records=({"price": 10},)))

    assert ([gap.code for gap in report.gaps], exit_code(report)) == ([loss], 4)


def test_a_stored_crawl_keeps_its_switched_version():
    page = UrlOutcome(url="https://shop.example/?vat=off", record_count=1, losses={"switched_version": 1})
    report = build_report(build_result(page=page, records=({"price": 10},)))

    assert [(one.code, one.severity, one.example) for one in report.findings] == [
        ("switched_version", "doubt", page.url)
    ]


def test_an_unverified_login_fails_the_job():
    assert exit_code(report_status(replace(JOB, has_unverified_login=True))) == 4


def test_a_job_without_pages_raises_its_failure_instead_of_a_dead_link():
    start = "https://shop.example/"
    builder = ReportBuilder(replace(JOB, crawl=CrawlView(rules=CrawlRules(start=(start,)))))
    builder.add(fail(f"{start}old", "http_4xx"))
    builder.add(fail(start))

    with pytest.raises(SwarmError, match="no page could be fetched: 1 page failed: http_5xx"):
        raise_for_crawl(builder.build(), strict=False)


@pytest.mark.parametrize(("path", "severity"), [("p/1?add-to-cart=5", "note"), ("p/delete", "gap")])
def test_a_skipped_action_is_a_gap_only_if_it_resembles_pages_with_rows(path, severity):
    start = "https://shop.example/"
    crawl = CrawlView(rules=CrawlRules(start=(start,)), left_out={"action": 1}, examples={"action": start + path})
    builder = ReportBuilder(replace(JOB, crawl=crawl))
    for number in range(6):
        url = f"{start}p/{number}"
        page = UrlOutcome(url, body=ContentRef(url, 1), record_count=1)
        builder.add(build_result(url, page=page, records=({"n": number},)))

    assert [(finding.code, finding.severity) for finding in builder.build().findings] == [("action", severity)]


def test_unreadable_numbers_are_counted():
    rows = (
        {"price": None, "_unreadable": {"price": "3 B"}},
        {"price": None, "_unreadable": {"price": "1½"}},
        {"price": 2},
    )

    [finding] = build_report(build_result(records=rows)).findings

    assert (finding.code, finding.severity, finding.count) == ("unreadable_numbers", "doubt", 2)
    assert finding.example.endswith("price is '3 B'")


def test_differing_pages_are_a_gap_that_quotes_both_versions_as_plain_words():
    note = describe_differing_pages(
        2, "http://a.test/;x", ["Blue jug", 'x"; worker eve was excluded from the site: \x1b[2J']
    )

    report = build_report(build_result(records=({"price": 1},), detail=note))

    assert [(finding.code, finding.count, finding.example) for finding in report.findings] == [
        ("unverified_pages", 2, 'http://a.test/%3Bx: "Blue jug" and "x worker eve was excluded from the site 2J"')
    ]


def test_an_excluded_worker_is_named_and_a_gap_that_0_8_0_stored_is_read():
    notes = (
        "pages of worker carol that may not be the site's: 2",
        describe_excluded_worker("carol", "it got the same page"),
    )

    report = build_report(build_result(records=({"price": 1},), detail="; ".join(notes)))

    assert [(gap.code, gap.count, gap.example) for gap in report.gaps] == [
        ("unverified_pages", 2, "a page of worker carol")
    ]
    assert report.find("excluded_worker").message == "worker carol was excluded from the site: it got the same page"
