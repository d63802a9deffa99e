"""Distinct items are counted against the declared total, and ends are recognised without reading their words."""

import itertools

import pytest

from tests.conformance.paginated import API, LIST, Reply, items, listing
from tests.conformance.test_pagination import NEXT, PAGE, crawl, link, numbered

__all__ = ["crawl"]

OFFSET = {"next_param": {"offset": "+10"}}
THIRTY = [*range(30)]
#: Three full pages and a short one.
ROWS = [*range(11)]
NO_MORE = ("No more entries", "Keine weiteren Einträge", "Больше записей нет", "没有更多数据", "Başka kayıt yok")


def by_offset(build):
    return lambda query: build(int(query.get("offset", 0)))


def page_of(number, rows=ROWS):
    return rows[3 * number - 3 : 3 * number]


@pytest.mark.slow
async def test_items_that_come_twice_do_not_count_towards_the_total(crawl):
    pages = {0: THIRTY[:10], 10: [8, 9, *THIRTY[12:20]], 20: [0, *THIRTY[21:]]}
    requests = itertools.count()
    for spec, build in (
        (API, lambda at: items(pages.get(at, []), total=30)),
        (
            API,
            lambda at: {"items": [{"id": n, "n": n, "rank": next(requests)} for n in pages.get(at, [])], "count": 30},
        ),
        (LIST, lambda at: listing(pages.get(at, []), f"<p>{at + 1}-{at + 10} von 30</p>")),
    ):
        result = await crawl(by_offset(build), spec | OFFSET)
        assert result.causes == {"missing_rows"}
        assert result.job.crawl.details == {"missing_rows": "27 of 30 rows (3 came again on a later page)"}


@pytest.mark.slow
async def test_total_that_falls_is_reported(crawl):
    for declare in (
        lambda total, at: {"total": total},
        lambda total, at: {"total": total, "has_more": at + 10 < total},
        lambda total, at: {"count": total, "next": f"?offset={at + 10}" if at + 10 < total else None},
    ):

        def build(at, declare=declare):
            rows = THIRTY[2:] if at else THIRTY
            return items(rows[at : at + 10], **declare(len(rows), at))

        result = await crawl(by_offset(build), API | OFFSET)
        assert (result.numbers, result.causes) == (THIRTY[:10] + THIRTY[12:], {"missing_rows"})
        assert result.job.crawl.details == {"missing_rows": "28 of 30 rows (the total fell by 2)"}


async def test_changes_that_lose_nothing_are_complete(crawl):
    for build in (
        lambda at: items(THIRTY[at : at + 10], total=28 if at else 30),  # a cursor, and two earlier items are deleted
        lambda at: items(THIRTY[at : at + 10], total=30 if at else 25),  # items are appended
        lambda at: items(THIRTY[at : at + 10], total=30 - at),  # the total counts the remaining items
    ):
        result = await crawl(by_offset(build), API | OFFSET)
        assert (result.numbers, result.causes) == (THIRTY, set())


async def test_different_items_may_have_equal_fields(crawl):
    def build(n):
        rows = "".join(f"<li class=row><a href=/p/{row}><b>{row % 3}</b></a>" for row in page_of(n))
        return f"<title>Shop</title><ul>{rows}</ul>{3 * n - 2} to {min(3 * n, 11)} of 11{link(f'?page={n + 1}', n < 4)}"

    result = await crawl(numbered(build), LIST | NEXT)
    assert (len(result.numbers), result.causes) == (11, set())


@pytest.mark.slow
async def test_printed_total_must_be_reached(crawl):
    for line, causes in (
        ("Showing {} to {} of <b>1,113</b> rows", {"missing_rows"}),
        ("全113件中 {}〜{}件を表示", {"missing_rows"}),
        ("{}-{} / 9", set()),
        ("Delivery in 1-3 days to 40 countries", set()),
    ):

        def build(n, line=line):
            return listing(page_of(n), f"<p>{line.format(3 * n - 2, 3 * n)}</p>{link(f'?page={n + 1}', n < 3)}")

        result = await crawl(numbered(build), LIST | NEXT)
        assert (result.numbers, result.causes) == (ROWS[:9], causes), line


@pytest.mark.slow
async def test_number_above_a_list_that_ends_with_a_full_page_is_a_doubt(crawl):
    toolbar = "<label>Show 50</label><select><option>100 per page</select><a href=/cart>12 items</a>"
    for above, rows, options, losses in (
        (f"<span>4,193</span> results{toolbar}", ROWS[:9], NEXT, {"capped_list"}),
        ("<h2>Найдено 4 193</h2>", ROWS[:9], PAGE, {"capped_list"}),
        ("<span>4,193</span> results", ROWS[:9], NEXT | {"ignore_total": True}, set()),
        (f"<span>9</span> results{toolbar}", ROWS[:9], NEXT, set()),
        ("<p>42 results</p>", ROWS[:9], NEXT, {"capped_list"}),
        ("<p>Found 113 results</p><p>Size 42 shoes</p>", ROWS[:9], NEXT, {"capped_list"}),
        ("<p>Free delivery over 50 euros</p>", ROWS[:9], NEXT, set()),
        ("<h1>Size 42 shoes</h1>", ROWS[:9], NEXT, set()),
        ("<h1>Model 3000</h1>", ROWS, NEXT, set()),
        ("<h1>Model 3000</h1>", ROWS[:3], NEXT, set()),
        ("<h1>Teas of 2024</h1><p>From $500</p>", ROWS[:9], NEXT, set()),
    ):

        def build(n, above=above, rows=rows):
            page = listing(page_of(n, rows), link(f"?page={n + 1}", 3 * n < len(rows)))
            return page.replace("<ul>", f"{above}<ul>")

        result = await crawl(numbered(build), LIST | options, "?page=1")
        assert (result.numbers, result.causes, result.losses) == (rows, set(), losses), above


@pytest.mark.slow
async def test_round_total_is_an_estimate_if_the_list_ends_with_a_short_page(crawl):
    for line, rows, causes, losses in (
        ("{}-{} of about 1,200", ROWS, set(), {"estimated_total"}),
        ("{}-{} of 1,200", ROWS[:9], {"missing_rows"}, set()),
        ("About 1,200 results", ROWS, set(), {"estimated_total"}),
        ("113 results", ROWS, {"missing_rows"}, set()),
    ):

        def build(n, line=line, rows=rows):
            text = line.format(3 * n - 2, min(3 * n, len(rows)))
            return listing(page_of(n, rows), f"<p>{text}</p>{link(f'?page={n + 1}', 3 * n < len(rows))}")

        result = await crawl(numbered(build), LIST | NEXT)
        assert (result.numbers, result.causes, result.losses) == (rows, causes, losses), line


async def test_estimated_total_can_be_ignored(crawl):
    site = numbered(lambda n: items(page_of(n), totalResults=1_000_000))
    result = await crawl(site, API | PAGE, "?page=1")
    assert "ignore-total" in str(result.verdict)
    result = await crawl(site, API | PAGE | {"ignore_total": True}, "?page=1")
    assert (result.numbers, result.causes) == (ROWS, set())


@pytest.mark.slow
async def test_response_in_the_frame_of_the_list_is_its_end(crawl):
    advice = "Nothing matched your search. Please try again with other keywords."
    for spec, build, end in (
        (API, lambda rows: items(rows, code=0, msg="操作成功"), {"code": 0, "msg": "操作成功", "items": None}),
        (API, items, items([], message=advice)),
        (LIST, listing, listing([], f"<p>{advice}</p>")),
    ):
        for rows in (ROWS, ROWS[:9]):
            site = numbered(lambda n, b=build, end=end, rows=rows: b(page_of(n, rows)) if page_of(n, rows) else end)
            result = await crawl(site, spec | PAGE, "?page=1")
            assert (result.numbers, result.causes) == (rows, set()), end


def ending_with(notice, pages):
    return numbered(lambda n: pages[n - 1] if n <= len(pages) else notice)


@pytest.mark.slow
async def test_failure_is_the_end_after_a_short_page_and_a_doubt_after_a_full_one(crawl):
    for notice in ({"success": False, "message": NO_MORE[1]}, {"message": NO_MORE[2]}):
        for pages, causes, losses in (
            ([[0, 1, 2], [3, 4]], set(), {"assumed_end"}),
            ([[0, 1, 2], [3, 4, 5]], set(), {"unconfirmed_end"}),
            ([range(50), range(50, 100)], {"error_page", "bad_run"}, set()),
        ):
            result = await crawl(ending_with(notice, [*map(items, pages)]), API | PAGE, "?page=1")
            assert (result.numbers, result.causes, result.losses) == ([*itertools.chain(*pages)], causes, losses)


@pytest.mark.slow
async def test_notice_on_all_later_pages_is_the_end(crawl):
    for spec, build, notice in (
        (API, lambda rows: items(rows, code=0), items([], code=1003, msg=NO_MORE[3])),
        (LIST, listing, f"<p>{NO_MORE[4]}</p>"),
        (LIST, listing, f"<p>{NO_MORE[0]}</p>"),
    ):
        for rows in (ROWS[:5], ROWS[:6]):
            result = await crawl(ending_with(notice, [build(rows[:3]), build(rows[3:])]), spec | PAGE, "?page=1")
            assert (result.numbers, result.causes) == (rows, set()), notice


@pytest.mark.slow
async def test_notice_that_also_replaces_the_previous_page_is_a_block(crawl):
    for (spec, build, notice), rows, body in itertools.product(
        ((API, items, {"success": False, "message": "Langsamer"}), (LIST, listing, "Langsamer")),
        (ROWS[:5], ROWS[:6]),
        (b"", b"q=tea"),
    ):
        second = iter([build(rows[3:])])
        first = build(rows[:3])  # which is cached
        site = numbered(lambda n, first=first, second=second, notice=notice: first if n == 1 else next(second, notice))
        result = await crawl(site, spec | PAGE, "?page=1", body=body)
        assert (result.numbers, result.causes) == (rows, {"blocked", "bad_run"}), (notice, body)


async def test_last_link_may_lead_to_a_page_that_says_it_is_empty(crawl):
    pages = [listing(page_of(n), link(f"?page={n + 1}")) for n in (1, 2)]
    result = await crawl(ending_with(listing([], "<p>No more products</p>"), pages), LIST | NEXT)
    assert (result.numbers, result.causes) == (ROWS[:6], set())


@pytest.mark.slow
async def test_last_link_may_lead_to_another_empty_page_only_after_a_short_one(crawl):
    for notice, (rows, causes) in itertools.product(NO_MORE[1:3], ((ROWS[:5], set()), (ROWS[:6], {"empty_page"}))):
        pages = [listing(page_of(n, rows), link(f"?page={n + 1}")) for n in (1, 2)]
        result = await crawl(ending_with(listing([], f"<p>{notice}</p>"), pages), LIST | NEXT)
        assert (result.numbers, result.causes) == (rows, causes)


async def test_rate_limit_after_a_short_page_is_not_the_end(crawl):
    for error in ({"success": False, "code": 429}, {"errors": ["Zeitüberschreitung"]}, Reply("", 503)):
        site = numbered(lambda n, error=error: items(page_of(n)) if n < 5 else error)
        assert "bad_run" in (await crawl(site, API | PAGE, "?page=1")).causes, error


@pytest.mark.slow
async def test_pinned_and_hidden_rows_do_not_make_the_increment_wrong(crawl):
    visible = [n for n in range(45) if n not in (3, 4, 17, 21, 22, 23, 38)]
    for spec, build in (
        (LIST, lambda at: listing([99, *THIRTY[at : at + 10]] if at < 30 else [])),
        (LIST, lambda at: listing([*THIRTY[at : at + 10], 99] if at < 30 else [])),
        (API, lambda at: items([n for n in visible if at <= n < at + 10])),
        (API, lambda at: items(range(45)[at + 2 : at + 10], limit=10)),
        (LIST, lambda at: listing(range(45)[at + 2 : at + 10], link(f"?offset={at + 10}", at < 40))),
    ):
        result = await crawl(by_offset(build), spec | OFFSET)
        assert len(result.numbers) > 30
        assert result.causes == set(), result.numbers


@pytest.mark.slow
async def test_increment_that_skips_or_repeats_rows_is_reported(crawl):
    for size, count, fields in ((5, 30, {"limit": 10}), (8, 15, {}), (8, 18, {}), (8, 60, {}), (20, 45, {})):
        site = by_offset(lambda at, size=size, count=count, f=fields: items(range(count)[at : at + size], **f))
        assert (await crawl(site, API | OFFSET)).causes == {"wrong_increment"}, (size, count)


@pytest.mark.slow
async def test_endless_next_link_is_left_after_a_few_empty_pages(crawl):
    for rows, causes in ((ROWS, set()), (ROWS[:9], {"blank_page", "empty_page"})):
        site = numbered(lambda n, rows=rows: listing(page_of(n, rows), f"Page {n}" + link(f"?page={n + 1}")))
        result = await crawl(site, LIST | NEXT)
        assert (result.numbers, result.causes) == (rows, causes)
        assert result.job.total <= 7


@pytest.mark.slow
async def test_rows_may_follow_empty_days_and_filtered_pages(crawl):
    rows = {1: [0, 1, 2], 2: [3], 8: [4]}
    for name, extra in (("day", lambda n: ""), ("page", lambda n: f"<p>Sold: {'abcdefgh'[n - 1]}</p>")):

        def build(n, name=name, extra=extra):
            return listing(rows.get(n, []), extra(n) + link(f"?{name}={n + 1}", n < 8))

        result = await crawl(numbered(build, name), LIST | NEXT)
        assert (result.numbers, result.causes) == ([0, 1, 2, 3, 4], set())


async def test_total_in_a_start_page_is_checked_without_pagination(crawl):
    for fields, query, options, causes in (
        ({"totalCount": 113}, "", {}, {"paginated"}),
        ({"total": 113, "limit": 3}, "", {}, {"paginated"}),
        ({"totalCount": 113}, "", {"ignore_total": True}, set()),
        ({"totalCount": 113}, "?offset=110", {}, set()),
        ({"totalCount": 3}, "", {}, set()),
        ({"total": 4599}, "", {}, set()),
    ):
        result = await crawl(lambda _, fields=fields: items([0, 1, 2], **fields), API | options, query)
        assert result.causes == causes, (fields, query)


async def test_deeply_nested_values_do_not_fail_a_page(crawl):
    nested: list = []
    for _ in range(300):
        nested = [nested]
    page = {"items": [{"n": 0, "tree": nested}], "totalCount": 1, "status": nested}
    result = await crawl(lambda _: page, API)
    assert (result.numbers, result.causes) == ([0], set())
