"""The ways in which a pagination ends, and whether each is reported as complete."""

import itertools
from contextlib import closing

import pytest

from harness.ledger import World
from swarm.apps.crawler.parsing.parser import open_parser
from tests.conformance.paginated import API, LIST, ORIGIN, Crawler, Reply, items, listing

ALL = [*range(15)]
PAGE = {"next_param": {"page": "+1"}}
OFFSET = {"next_param": {"offset": "+3"}}
NEXT = {"next": "a.next"}


@pytest.fixture
async def crawl(tmp_path):
    with closing(World(tmp_path / "ledger.sqlite")) as world:
        async with open_parser(max_processes=1) as parser:
            yield Crawler(world, parser).crawl


def page_of(number):
    return ALL[3 * number - 3 : 3 * number]


def numbered(build, name="page"):
    """Return a site that builds each response from its page number."""
    return lambda query: build(int(query.get(name, 1)))


def link(href, is_shown=True):
    return f'<a class=next href="{href}">Next</a>' * is_shown


def linked(number):
    return listing(page_of(number), link(f"?page={number + 1}", number < 5))


@pytest.mark.slow
async def test_error_with_status_200_is_retried_and_then_fails(crawl):
    for spec, build, error in (
        (API, lambda n: items(page_of(n)), {"success": False, "code": 429, "message": "Slow down"}),
        (API, lambda n: items(page_of(n)), {"items": [], "status": "error"}),
        (API, lambda n: items(page_of(n)), {"code": 10001, "msg": "busy", "items": None}),
        (API, lambda n: items(page_of(n)), {"error": 7, "message": "Rate limit exceeded: no more requests today"}),
        (API, lambda n: items(page_of(n)), {"code": 500, "message": "Server error, no data"}),
        (API, lambda n: items(page_of(n)), "Busy"),
        (LIST, lambda n: listing(page_of(n)), "<h1>Please try again later</h1>"),
        (LIST, lambda n: listing(page_of(n)), listing([], "<h1>Something went wrong</h1>")),
        (API, lambda n: items(page_of(n)), items([], message="Busy, please try again")),
        (LIST, linked, "<h1>Bitte warten</h1>"),
    ):
        for times, numbers, causes in ((1, ALL, set()), (9, ALL[:6], {"error_page", "bad_run"})):
            errors = [error] * times
            site = numbered(lambda n, errors=errors, build=build: errors.pop() if n == 3 and errors else build(n))
            result = await crawl(site, spec | PAGE, "?page=1")
            assert (result.numbers, result.causes) == (numbers, causes), error


@pytest.mark.slow
async def test_well_formed_empty_page_is_the_end(crawl):
    for end in (
        items([]),
        items([], total=0),
        {"items": None, "message": "OK"},
        {"kind": "books"},
        {"success": False, "message": "No more results"},
        {"items": None, "message": "Nothing found"},
        items([], message="Nothing matched your search. Please try again with other keywords."),
        items([], errors={"count": 0}),
        Reply("", 200),
        Reply({"error": "invalid page"}, 400),
    ):
        result = await crawl(
            numbered(lambda n, end=end: items(page_of(n), kind="books", message="OK") if n <= 5 else end),
            API | PAGE,
            "?page=1",
        )
        assert (result.numbers, result.causes) == (ALL, set()), end


@pytest.mark.slow
async def test_rate_limit_with_status_400_is_not_the_end(crawl):
    site = numbered(lambda n: items(page_of(n)) if n < 3 else Reply({"error": "Rate limit exceeded"}, 400))
    result = await crawl(site, API | PAGE, "?page=1")
    assert (result.numbers, result.causes) == (ALL[:6], {"bad_run"})


@pytest.mark.slow
async def test_error_in_the_sites_frame_is_not_the_end_while_earlier_pages_are_served(crawl):
    for (spec, build, notice), rows in (
        ((LIST, listing, listing([], "<p>Something went wrong</p>")), ALL[:6]),
        ((LIST, listing, listing([], "<p>Too many requests</p>")), ALL[:5]),
        ((API, items, items([], message="Please try again later")), ALL[:6]),
    ):
        site = numbered(lambda n, b=build, rows=rows, notice=notice: b(rows[3 * n - 3 : 3 * n]) if n < 3 else notice)
        result = await crawl(site, spec | PAGE, "?page=1")
        assert (result.numbers, result.causes) == (rows, {"error_page", "bad_run"}), notice


async def test_status_400_that_also_replaces_the_previous_page_is_a_block(crawl):
    for message in ("Rate limit exceeded", "Zu viele Anfragen"):
        requests = itertools.count()
        limit = Reply({"error": message}, 400)
        site = numbered(lambda n, sent=requests, limit=limit: items(page_of(n)) if next(sent) < 2 else limit)
        result = await crawl(site, API | PAGE, "?page=1")
        assert (result.numbers, result.causes) == (ALL[:6], {"blocked", "bad_run"})


@pytest.mark.slow
async def test_wording_of_an_empty_page_after_a_short_one_does_not_matter(crawl):
    for text, wrap in itertools.product(
        ("Your search did not match anything. Please try again.", "No teas here, try again later", "Keine Treffer"),
        (lambda notice: listing([], notice), str),
    ):
        notice = wrap(f"<p>{text}</p>")
        site = numbered(lambda n, notice=notice: listing(ALL[:8][3 * n - 3 : 3 * n]) if n < 4 else notice, "p")
        result = await crawl(site, LIST | {"next_param": {"p": "+1"}}, "?p=1")
        assert (result.numbers, result.causes) == (ALL[:8], set()), notice


async def test_notice_in_place_of_the_first_or_second_page_is_an_error(crawl):
    for number, notice in ((1, "<h1>Zu viele Anfragen</h1>"), (2, listing([], "<h1>Zu viele Anfragen</h1>"))):
        site = numbered(lambda n, number=number, notice=notice: notice if n == number else listing(page_of(n)))
        assert "error_page" in (await crawl(site, LIST | PAGE, "?page=1")).causes


async def test_hidden_link_to_another_list_is_passed_over(crawl):
    def thread(other, last):
        def site(query):
            if "board" in query:
                return listing([99])
            number = int(query.get("page", 1))
            return other + listing(page_of(number), link(f"?page={number + 1}", number < last))

        return site

    board = link("/board?board=1&amp;page=2")
    hidden = f'<div style="display: none"><p>{board}</p></div>'
    for other, last, numbers, losses in (
        (hidden, 5, ALL, set()),
        (hidden, 1, [0, 1, 2, 99], {"ambiguous_next"}),
        (board, 5, [0, 1, 2, 99], {"ambiguous_next"}),
    ):
        result = await crawl(thread(other, last), LIST | NEXT)
        assert (result.numbers, result.losses) == (numbers, losses), (other, last)
        assert losses or not result.causes


@pytest.mark.slow
async def test_hidden_pager_of_the_list_itself_is_followed(crawl):
    for extra in ("", link("#"), link("javascript:void(0)")):
        site = numbered(
            lambda n, extra=extra: listing(page_of(n), f"<nav hidden>{link(f'?page={n + 1}', n < 5)}</nav>{extra}")
        )
        result = await crawl(site, LIST | NEXT)
        assert (result.numbers, result.causes, result.losses) == (ALL, set(), set()), extra


@pytest.mark.slow
async def test_page_numbers_may_start_at_zero(crawl):
    for first, last, causes in ((0, 5, set()), (0, 4, {"paginated"}), (1, 5, set()), (1, 4, {"paginated"})):

        def build(n, first=first, last=last):
            return items(page_of(n), page=n - 1 + first, totalPages=5, next=f"?page={n + 1}" if n < last else None)

        result = await crawl(numbered(build), API | {"next": "json:next"})
        assert (result.numbers, result.causes) == (ALL[: 3 * last], causes), (first, last)


async def test_json_of_another_shape_is_not_an_empty_page(crawl):
    result = await crawl(numbered(lambda n: items(page_of(n)) if n < 3 else {"wait": 5}), API | PAGE, "?page=1")
    assert (result.numbers, result.causes) == (ALL[:6], {"empty_page"})


@pytest.mark.slow
async def test_disabled_link_may_lead_past_the_end(crawl):
    for options, end in itertools.product((NEXT, PAGE), (listing([]), Reply("", 404), None)):
        last = listing(page_of(5), f"<span class=disabled>{link('?page=6')}</span>")
        site = numbered(lambda n, end=end, last=last: linked(n) if n < 5 else end if n > 5 and end else last)
        result = await crawl(site, LIST | options, "?page=1")
        assert (result.numbers, result.causes) == (ALL, set()), (options, end)


@pytest.mark.slow
async def test_disabled_button_elsewhere_does_not_excuse_an_error(crawl):
    site = numbered(lambda n: linked(n) + "<button class=next disabled></button>" if n < 3 else Reply("", 404))
    for options in (NEXT, PAGE):
        result = await crawl(site, LIST | options, "?page=1")
        assert (result.numbers, result.causes) == (ALL[:6], {"bad_run"})


async def test_errors_beside_partial_data_are_reported(crawl):
    def site(query):
        data = {"data": items(ALL[int(query.get("after", 0)) :][:9], end=None if query else 9)}
        return data | ({} if query else {"errors": [{"message": "timeout", "path": ["items", 9]}]})

    result = await crawl(site, API | {"each": "json:data.items", "next_param": {"after": "json:data.end"}})
    assert (result.numbers, result.causes) == (ALL, {"partial_page"})


@pytest.mark.slow
async def test_declared_total_must_be_reached(crawl):
    for fields, headers in (
        ({"total": 30}, {}),
        ({"meta": {"total_count": "30"}}, {}),
        ({"total": {"value": 30, "relation": "eq"}}, {}),
        ({"count": 30}, {}),
        ({}, {"X-Total-Count": "30"}),
    ):
        for end in (items([]), Reply({}, 400), items([6, 7, 8])):

            def site(query, fields=fields, headers=headers, end=end):
                offset = int(query.get("offset", 0))
                return Reply(items(ALL[offset : offset + 3], **fields), headers=headers) if offset < 9 else end

            result = await crawl(site, API | OFFSET)
            assert (result.numbers, result.causes) == (ALL[:9], {"missing_rows"})
            assert result.job.crawl.details == {"missing_rows": "9 of 30 rows"}


async def test_filter_may_leave_no_rows_on_the_last_page(crawl):
    site = numbered(lambda n: items(page_of(n), **({"after": n + 1} if n < 5 else {})))
    result = await crawl(site, API | {"each": "json:items[?n < `4`]", "next_param": {"page": "json:after"}})
    assert (result.numbers, result.causes) == (ALL[:4], set())


@pytest.mark.slow
async def test_numbers_that_are_not_the_total_of_the_rows_are_ignored(crawl):
    for fields, each, start, numbers in (
        ({"total": 3}, "json:items", 1, ALL),  # the page size
        ({"total": 5}, "json:items", 1, ALL),  # the number of pages
        ({"stars": {"totalCount": 900}}, "json:items", 1, ALL),
        ({"total": 15}, "json:items[?n != `4`]", 1, ALL[:4] + ALL[5:]),
        ({"total": 15}, "json:items", 3, ALL[6:]),
    ):
        site = numbered(lambda n, fields=fields: items(page_of(n), **fields))
        result = await crawl(site, API | PAGE | {"each": each}, f"?page={start}")
        assert (result.numbers, result.causes) == (numbers, set()), fields
    result = await crawl(numbered(lambda n: items([0, 1] * (n == 1), count=20)), API | PAGE)
    assert (result.numbers, result.causes) == ([0, 1], set())


async def test_error_after_the_declared_total_is_the_end(crawl):
    site = numbered(lambda n: items(page_of(n), total=15, next=n + 1) if n <= 5 else {"error": "out of range"})
    result = await crawl(site, API | PAGE, "?page=1")
    assert (result.numbers, result.causes) == (ALL, set())


@pytest.mark.slow
async def test_request_is_repeated_while_its_rows_are_new(crawl):
    for spec, build in (
        (API | {"next_param": {"scroll": "json:scroll"}}, lambda n: items(page_of(n), scroll="s1")),
        (LIST | NEXT, lambda n: listing(page_of(n), link("?action=next", n < 5))),
        (LIST | NEXT, lambda n: listing(page_of(min(n, 5)), link("?action=next"))),
    ):
        position = itertools.count(1)
        result = await crawl(lambda _, build=build, position=position: build(next(position)), spec)
        assert (result.numbers, result.causes) == (ALL, set())


async def test_retry_of_a_repeated_request_may_have_skipped_a_page(crawl):
    position = itertools.count(1)

    def site(_):
        number = next(position)
        return Reply("", 502) if number == 3 else items(page_of(number), scroll="s1")

    result = await crawl(site, API | {"next_param": {"scroll": "json:scroll"}})
    assert (result.numbers, result.causes) == (ALL[:6] + ALL[9:], {"retried_page"})


@pytest.mark.slow
async def test_next_page_that_does_not_advance_is_incomplete(crawl):
    def arrows(n):
        return listing(page_of(n), link(f"?page={n - 1}", n > 1) + link(f"?page={n + 1}"))

    for spec, site, count, cause in (
        (LIST | NEXT, numbered(arrows), 6, "page_loop"),
        (LIST | NEXT, lambda _: listing(page_of(1), link("#")), 3, "bad_next_link"),
        (LIST | NEXT, lambda _: listing(page_of(1), link("?page=2")), 3, "stuck_page"),
        (LIST | PAGE, lambda _: listing(page_of(1), "<a rel=next href=?pg=2>More</a>"), 3, "stuck_page"),
        (LIST | PAGE, lambda _: listing(page_of(1), "<button>Load more</button>"), 3, "stuck_page"),
        (API | PAGE, lambda _: items(page_of(1)), 3, "stuck_page"),
        (LIST | {"next": "a.typo"}, numbered(linked), 3, "no_next_page"),
        (API | {"next_param": {"scroll": "json:typo"}}, lambda _: items(page_of(1), scroll="s"), 3, "no_next_page"),
    ):
        result = await crawl(site, spec)
        assert (result.numbers, result.causes) == (ALL[:count], {cause})


async def test_lists_that_share_a_next_page_are_incomplete(crawl):
    def site(query):
        return listing(page_of({"oak": 1, "elm": 3}.get(query.get("q"), 4)), link("?p=2", "q" in query))

    result = await crawl(site, LIST | NEXT, "?q=oak", "?q=elm")
    assert (sorted(result.numbers), result.causes) == (ALL[:3] + ALL[6:12], {"shared_page"})


async def test_start_urls_may_be_pages_of_one_list(crawl):
    site = numbered(lambda n: items(page_of(n), total=15, next=n < 5 and f"?page={n + 1}"))
    result = await crawl(site, API | {"next": "json:next"}, "?page=1", "?page=3")
    assert (sorted(result.numbers), result.causes) == (ALL, set())


@pytest.mark.slow
async def test_last_page_may_have_a_link_that_leads_nowhere(crawl):
    for href in ("?page=5", "#", "javascript:void(0)"):
        site = numbered(lambda n, href=href: linked(n) + link(href, n == 5))
        result = await crawl(site, LIST | NEXT)
        assert (result.numbers, result.causes) == (ALL, set())


@pytest.mark.slow
async def test_list_may_have_only_one_page(crawl):
    for spec, page in (
        (LIST | NEXT, listing([0, 1])),
        (LIST | NEXT, listing([0, 1], f"<span class=disabled>{link('#')}</span>")),
        (LIST | NEXT, listing([0, 1], link("/list"))),
        (LIST | NEXT, Reply(listing([0, 1]), headers={"Last-Modified": "today", "X-Nextjs-Cache": "HIT"})),
        (LIST | PAGE, listing([0, 1])),
        (API | PAGE, items([0, 1], total=2)),
        (API | {"next": "json:next"}, items([0, 1], next=None)),
        (API | {"next": "json:next"}, items([0, 1], next="/list")),
    ):
        result = await crawl(lambda _, page=page: page, spec)
        assert (result.numbers, result.causes) == ([0, 1], set()), page


async def test_repeated_page_is_recognised_despite_a_rotating_advert(crawl):
    for past_end in (3, 1):
        adverts = itertools.count(100)
        site = numbered(lambda n, end=past_end, ads=adverts: listing([*page_of(n if n <= 3 else end), next(ads)]))
        result = await crawl(site, LIST | PAGE, "?page=1")
        assert (result.numbers, result.causes) == ([0, 1, 2, 100, 3, 4, 5, 101, 6, 7, 8, 102], set())


@pytest.mark.slow
async def test_pinned_or_shifted_rows_are_not_a_repeated_page(crawl):
    for pages in (
        [[90, 91, 92, n] for n in range(4)],
        [[0, 1, 80, 81], [2, 3, 90, 91], [4, 5, 90, 91], [6]],
        [[0, 1, 2], [3, 4, 5], [4, 5, 6], [7]],
        [[*range(10 * n)] for n in range(1, 5)],
    ):
        site = numbered(lambda n, pages=pages: listing(pages[n - 1] if n <= len(pages) else []))
        result = await crawl(site, LIST | PAGE, "?page=1")
        assert (result.numbers, result.causes) == ([*itertools.chain(*pages)], set())


async def test_cursor_from_the_last_row_ends_at_an_empty_page(crawl):
    def site(query):
        return items(ALL[int(query.get("after", -1)) + 1 :][:3])

    result = await crawl(site, API | {"next_param": {"after": "json:items[-1].n"}})
    assert (result.numbers, result.causes) == (ALL, set())


async def test_next_page_may_be_in_a_header(crawl):
    for options, name, value in (
        ({"next": "headers:Link"}, "Link", '<?page=1>; rel=first, <?page={}>; title="a, b"; rel="last next"'),
        ({"next_param": {"page": "headers:X-Next-Page-Token"}}, "x-next-page-token", "{}"),
        ({"next_param": {"page": r"headers:range regex:\d+"}}, "Range", "from {}"),
    ):

        def build(n, name=name, value=value):
            return Reply(items(page_of(n)), headers={name: value.format(n + 1)} if n < 5 else {})

        result = await crawl(numbered(build), API | options)
        assert (result.numbers, result.causes) == (ALL, set())


async def test_rows_and_next_link_may_be_html_in_json(crawl):
    site = numbered(lambda n: {"html": linked(n), "total": 15})
    result = await crawl(site, LIST | {"each": "json:html css:li.row", "next": "json:html css://a[@class='next']"})
    assert (result.numbers, result.causes) == (ALL, set())
    result = await crawl(site, LIST | PAGE | {"each": "li"})
    assert result.numbers == []
    assert "returned JSON; select HTML in it with --each 'json:KEY css:SELECTOR'" in str(result.verdict)


@pytest.mark.slow
async def test_postback_sends_a_large_view_state_until_there_is_no_target(crawl):
    requests = itertools.count()

    def site(form):
        number = int(form.get("state", "1")[0]) + ("target" in form)
        state = f"<input name=state value={number}{'+/' * 50_000}{next(requests)}>"
        return listing(page_of(number), state + link("javascript:__doPostBack('grid$next','')", number < 5))

    params = {"state": "input::attr(value)", "target": "a.next::attr(href) regex:'(.+?)'"}
    result = await crawl(site, LIST | {"next_param": params}, body=b"q=")
    assert (result.numbers, result.causes) == (ALL, set())
    result = await crawl(site, LIST | {"next_param": params | {"target": "a.typo::attr(href)"}}, body=b"q=")
    assert (result.numbers, result.causes) == (ALL[:3], {"stuck_page"})


@pytest.mark.slow
async def test_workers_that_report_no_progress_cause_no_false_alarm(crawl):
    for old_pages, past_end in itertools.product(({0}, {1}, {3}, {4}, {*range(9)}), (1, 5, 6)):
        site = numbered(lambda n, end=past_end: items(page_of(n if n <= 5 else end), total=15))
        result = await crawl(site, API | PAGE, "?page=1", old_pages=old_pages)
        assert (result.numbers, result.causes) == (ALL, set()), (old_pages, past_end)


def pager(number, last=5, end="#"):
    """Return a pager whose URLs count from 0, and whose final item is the link ``end``."""
    numbers = "".join(
        f"<li class=active><a href=#>{n}</a></li>\n" if n == number else f"<li><a href=?page={n - 1}>{n}</a></li>\n"
        for n in range(1, last + 1)
    )
    return f"<ul class=pagination>{numbers}<li class={'disabled' if end == '#' else 'end'}><a href={end}>»</a></ul>"


def with_pager(end="#"):
    def site(query):
        number = int(query.get("page", 0)) + 1
        return listing(page_of(number), pager(number, end=end))

    return site


@pytest.mark.slow
async def test_link_to_a_later_page_overrules_an_apparent_end(crawl):
    moved = numbered(lambda n: linked(n).replace("class=next", "") if n > 1 else linked(n))
    for options, site, numbers, causes in (
        ({"next": ".pagination li:last-child a"}, with_pager(), ALL[:3], {"paginated"}),
        ({"next": ".pagination li:nth-child(2) a"}, with_pager(), ALL[:6], {"paginated"}),
        ({"next": ".end a"}, with_pager("?page=4"), ALL[:3] + ALL[12:], {"skipped_page"}),
        ({"next_param": {"page": "+3"}}, with_pager(), ALL[:3] + ALL[9:12], {"skipped_page", "empty_page"}),
        (NEXT, moved, ALL[:6], {"paginated"}),
        ({"next": ".active + li a"}, with_pager(), ALL, set()),
        (PAGE, with_pager(), ALL, set()),
    ):
        result = await crawl(site, LIST | options)
        assert (result.numbers, result.causes) == (numbers, causes), options


@pytest.mark.slow
async def test_other_links_on_the_last_page_are_not_a_later_page(crawl):
    for extra in (
        "<a href=?page=1>Next</a>",
        "<a href=?page=6 hidden>Next</a>",
        "<a href=/news?page=6>Next</a>",
        "<a href=?page=5&amp;comments_page=2>Next</a>",
        "<b class=active>8</b><a href=?page=5&amp;size=9>9</a>",
    ):
        result = await crawl(numbered(lambda n, extra=extra: linked(n) + extra * (n == 5)), LIST | NEXT)
        assert (result.numbers, result.causes) == (ALL, set()), extra


@pytest.mark.slow
async def test_page_without_the_closing_tag_of_the_others_is_cut_off(crawl):
    for cut, times, numbers, causes in (
        (3, 1, ALL, set()),
        (3, 9, ALL[:6], {"truncated_html", "bad_run"}),
        (1, 1, [0, *ALL[3:]], {"cut_page"}),
    ):
        failures = [True] * times

        def build(n, cut=cut, failures=failures):
            page = f"<html>{listing(page_of(n))}</html>"
            return page[: page.index("</b>")] if n == cut and failures and failures.pop() else page

        result = await crawl(numbered(build), LIST | PAGE, "?page=1")
        assert (result.numbers, result.causes) == (numbers, causes)


async def test_closing_tag_is_optional(crawl):
    for build in (lambda n: f"<html>{linked(n)}", lambda n: f"<html>{linked(n)}</html>" if n == 1 else linked(n)):
        result = await crawl(numbered(build), LIST | NEXT)
        assert (result.numbers, result.causes) == (ALL, set())


@pytest.mark.slow
async def test_empty_page_in_the_middle_is_reported(crawl):
    def api(n):
        return items(page_of(n), next=f"?page={n + 1}" if n < 5 else None)

    for spec, build, third, numbers, cause in (
        (API | {"next": "json:next"}, api, {}, ALL[:6], "empty_page"),
        (API | PAGE, api, items([], next="?page=4"), ALL[:6], "empty_page"),
        (LIST | NEXT, linked, listing([], link("?page=4")), ALL[:6] + ALL[9:], "blank_page"),
        (LIST | PAGE, linked, listing([], "No results" + link("?page=4")), ALL[:6], "empty_page"),
    ):
        result = await crawl(numbered(lambda n, b=build, third=third: third if n == 3 else b(n)), spec, "?page=1")
        assert (result.numbers, result.causes) == (numbers, {cause}), third


async def test_page_past_the_end_may_name_a_next_page(crawl):
    site = numbered(lambda n: listing(page_of(n), link(f"?page={n + 1}", n != 5)))
    result = await crawl(site, LIST | PAGE, "?page=1")
    assert (result.numbers, result.causes) == (ALL, set())
    site = numbered(lambda n: items(ALL[:14][3 * n - 3 : 3 * n], next=f"?page={n + 1}"))
    result = await crawl(site, API | PAGE, "?page=1")
    assert (result.numbers, result.causes) == (ALL[:14], set())


async def test_page_number_suggests_that_a_missing_cursor_is_mistyped(crawl):
    for fields, causes in (({}, {"no_next_page"}), ({"per_page": 20}, set()), ({"total": 3}, set())):
        page = items(page_of(1), page=1, **fields)
        result = await crawl(lambda _, page=page: page, API | {"next_param": {"cursor": "json:typo"}})
        assert (result.numbers, result.causes) == (ALL[:3], causes), fields


@pytest.mark.slow
async def test_site_may_repeat_its_last_row_past_the_end(crawl):
    for rows in (ALL, ALL[:14], ALL[:13], ALL[:2]):
        result = await crawl(
            lambda q, rows=rows: listing(rows[int(q.get("offset", 0)) :][:3] or rows[-1:]), LIST | OFFSET
        )
        assert (result.numbers, result.causes) == (rows, set())


async def test_bare_total_may_count_something_else(crawl):
    for build in (
        lambda n: items(ALL[:14][3 * n - 3 : 3 * n], total=4599, has_more=n < 5),
        lambda n: items(ALL[:14][3 * n - 3 : 3 * n], total=4599, currency="EUR"),
    ):
        result = await crawl(numbered(build), API | PAGE, "?page=1")
        assert (result.numbers, result.causes) == (ALL[:14], set())


async def test_misused_option_is_answered_with_the_right_one(crawl):
    site = numbered(lambda n: items(page_of(n), next=f"{ORIGIN}/list?page={n + 1}"))
    for options, advice in (
        ({"next_param": {"cursor": "json:next"}}, "the value for cursor is a URL; use --next json:next"),
        (PAGE | {"each": "items"}, "returned JSON; use --each json:items"),
    ):
        assert advice in str((await crawl(site, API | options)).verdict)


@pytest.mark.parametrize("options", [NEXT, PAGE])
async def test_a_short_last_page_of_an_auto_list_is_read_like_the_first(crawl, options):
    sidebar = "".join(f"<li><a href=/c/{n}>Teas of region {n}</a> ({n})" for n in range(100, 106))

    def build(number):
        posts = "".join(
            f"<div class=entry><a href=/p/{n}>Post {n}</a> <span>2024-01-11</span> <i>On brewing tea well.</i></div>"
            for n in range(21)[10 * number - 10 : 10 * number]
        )
        pager = link(f"?page={number + 1}", number < 3)
        return f"<div class=left>{posts}</div>{pager}<div class=right><ul>{sidebar}</ul></div>"

    spec = {"each": "auto:list", "extract": {"n": "auto:title number:"}}
    result = await crawl(numbered(build), spec | options, "?page=1")

    assert (result.numbers, result.causes) == ([*range(21)], set())
