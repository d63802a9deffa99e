"""Records under day headings and other dividers, in lists and in tables."""

import itertools

import pytest

from swarm.apps.crawler.extract.parse import extract
from tests.swarm.apps.crawler.extract.auto.test_list_pages import LAST, URL, find
from tests.swarm.apps.crawler.extract.learning.test_examples import learn

NAMES = list(
    map(" ".join, itertools.product(["Quiet", "Amber", "Hollow", "Salt"], ["Orchard", "Lantern", "Meadow"] * 2))
)
EVENT = "<a href=/e/{n}>{name}</a><p>An evening of music in hall {n}, with tea in the interval.</p>"
CELLS = "<tr><td>19:{n:02}<td><a href=/e/{n}>{name}</a><td>Hall {n}"
#: The page, a day with its records, and a record.
LAYOUTS = {
    "headings": ("{}", "<h3>{day}</h3>{records}", f"<div class=e>{EVENT}</div>"),
    "linked headings": ("{}", "<h3><a href='/d/{day}'>{day}</a></h3>{records}", f"<div class=e>{EVENT}</div>"),
    "plain blocks": ("{}", "<div>{day}</div>{records}", f"<div>{EVENT}</div>"),
    "list items": ("<ul>{}</ul>", "<li class=day>{day}</li>{records}", f"<li>{EVENT}</li>"),
    "a list for each day": ("{}", "<h3>{day}</h3><ul>{records}</ul>", f"<li>{EVENT}</li>"),
    "a section for each day": ("{}", "<section><h3>{day}</h3>{records}</section>", f"<div class=e>{EVENT}</div>"),
    "terms": ("<dl>{}</dl>", "<dt>{day}</dt>{records}", f"<dd>{EVENT}</dd>"),
    "no wrappers": ("{}", "<h2>{day}</h2>{records}", "<h3><a href=/e/{n}>{name}</a></h3><p>Music in hall {n}.</p>"),
    "wide cells": ("<table>{}</table>", "<tr><td colspan=3>{day}{records}", CELLS),
    "header cells": ("<table><tr><th>Time<th>Event<th>Place{}</table>", "<tr><th colspan=3>{day}{records}", CELLS),
    "empty cells": ("<table>{}</table>", "<tr class=day><td><div>{day}</div><td><td>{records}", CELLS),
    "row groups": ("<table>{}</table>", "<tbody><tr><th colspan=3>{day}{records}</tbody>", CELLS),
    "a table for each day": ("{}", "<h3>{day}</h3><table>{records}</table>", CELLS),
}
COUNTS = {"1-2": [1, 2] * 3, "2-1": [2, 1] * 3 + [2], "2-3": [2, 3] * 3, "2": [2] * 5, "rare": [1] * 7 + [2, 1]}
#: Fossil 2.21's /timeline, without its graph.
TIMELINE = (
    "<table class=timelineTable>{}</table>",
    "<tr class=timelineDateRow><td><div class='divider timelineDate'>{day}</div><td><td>{records}",
    "<tr><td class=timelineTime><a class=timelineHistLink href='/timeline?c={n}'>03:{n:02}</a><td class=timelineGraph>"
    "<td class=timelineModernCell><span class=timelineModernComment>{name}</span> <span class=timelineModernDetail>"
    "check-in: <a href=/e/{n}>5b0365bc{n:02}</a> user: <a href='/timeline?u=ann&c={n}'>ann</a> tags: "
    "<a href='/timeline?r=trunk&c={n}'>trunk</a></span>",
)


def build(layout, counts, label="2026-03-{}"):
    """Return a page, and the title, URL and date of each of its records."""
    page, section, record = layout
    sections, expected = [], []
    for day, count in enumerate(counts, 10):
        numbers = range(len(expected), len(expected) + count)
        records = "".join(record.format(n=n, name=f"{NAMES[n]} {n}") for n in numbers)
        sections.append(section.format(day=label.format(day), records=records))
        expected += [(f"{NAMES[n]} {n}", f"{URL}e/{n}", f"2026-03-{day}") for n in numbers]
    return f"<h1>Events</h1><div>{page.format(''.join(sections))}</div>", expected


def read(html, **options):
    return [(row["title"], row["url"], row["date"]) for row in find(html, **options)]


@pytest.mark.parametrize("counts", COUNTS.values(), ids=COUNTS)
@pytest.mark.parametrize("layout", [*LAYOUTS.values(), TIMELINE], ids=[*LAYOUTS, "timeline"])
def test_each_record_is_a_row_with_the_date_above_it(layout, counts):
    html, expected = build(layout, counts)

    assert read(html) == expected
    assert not any("2026" in row["text"] for row in find(html))


@pytest.mark.parametrize("counts", [[1] * 8, [8], [2, 0, 1, 0, 0, 3, 2, 0]], ids=["one each", "one day", "empty days"])
@pytest.mark.parametrize("layout", [LAYOUTS["headings"], LAYOUTS["wide cells"], LAYOUTS["header cells"], TIMELINE])
def test_days_may_have_any_number_of_records(layout, counts):
    html, expected = build(layout, counts, "Tuesday, {} March 2026")

    assert read(html) == expected


@pytest.mark.parametrize("label", ["Tuesday {} March", "Stage {}", "03/04/20{}"])
@pytest.mark.parametrize("layout", ["headings", "list items", "wide cells", "empty cells"])
def test_a_divider_without_a_certain_date_gives_none(layout, label):
    html, expected = build(LAYOUTS[layout], COUNTS["1-2"], label)

    assert read(html) == [(title, url, None) for title, url, _ in expected]


@pytest.mark.parametrize("divider", ["<h3>Today</h3>", "<h2>Date to be announced</h2>"])
def test_a_date_ends_at_the_next_heading(divider):
    html, expected = build(LAYOUTS["headings"], COUNTS["1-2"])

    rows = read(html.replace("<h3>2026-03-15</h3>", divider))

    assert rows == expected[:-2] + [(title, url, None) for title, url, _ in expected[-2:]]


@pytest.mark.parametrize("first", [[1] * 8, COUNTS["1-2"]])
@pytest.mark.parametrize("counts", [[1], [2], [1, 1], COUNTS["2-1"]])
@pytest.mark.parametrize("layout", [LAYOUTS["headings"], LAYOUTS["wide cells"], TIMELINE])
def test_a_later_page_is_divided_like_the_first(layout, counts, first):
    html, expected = build(layout, counts)

    assert read(html, url=LAST, first_page=build(layout, first)[0]) == expected


@pytest.mark.parametrize(
    "layout",
    [
        ("{}", "{records}<div class=date>{day}</div>", f"<div class=e>{EVENT}</div>"),
        (
            "{}",
            "{records}<h4>{day}</h4><p><a href='/a/{day}'>Ann</a> plays.<p><a href='/b/{day}'>Bo</a> sings.",
            "<h2><a href=/e/{n}>{name}</a></h2>",
        ),
    ],
    ids=["below", "in the middle"],
)
def test_a_date_that_follows_the_title_stays_with_its_record(layout):
    html, expected = build(layout, [1] * 8)

    assert read(html) == expected


@pytest.mark.parametrize("title", ["Newsletter 1{} March 2024", "Weeknotes 2024-03-1{}", "Release 24.{}."])
@pytest.mark.parametrize("summary", ["", "<p>All about tea and kettles, part {0}.</p>"])
def test_a_title_with_a_date_is_not_a_divider(title, summary):
    post = "<article><h2><a href=/p/{0}>{1}</a></h2><ul><li><a href=/u/{0}>Ann</a><li><a href=/c/{0}>News</a></ul>"
    html = "".join(f"{post}{summary}</article>".format(n, title.format(n)) for n in range(1, 9))

    assert read(html) == [(title.format(n), f"{URL}p/{n}", None) for n in range(1, 9)]


def test_a_day_is_the_title_of_a_post_with_tags_and_a_text():
    post = (
        "<article><h2><a href=/p/{0}>1{0} March 2024</a></h2><ul><li><a href=/u/{0}>Ann</a><li><a href=/c/{0}>News</a>"
        "</ul><p>All about tea and kettles, part {0}.</p></article>"
    )

    assert [url for _, url, _ in read("".join(map(post.format, range(8))))] == [f"{URL}p/{n}" for n in range(8)]


def test_the_date_of_a_page_is_not_that_of_its_records():
    html, expected = build(LAYOUTS["headings"], [8], "Updated {} March 2026")

    assert read(html) == [(title, url, None) for title, url, _ in expected]


@pytest.mark.parametrize("label", ["2026-03-{}", "Posted on {} March 2026"])
@pytest.mark.parametrize("missing", [[3], [0, 3], [3, 7]], ids=str)
@pytest.mark.parametrize("is_table", [False, True])
def test_a_missing_date_below_a_record_shifts_no_others(is_table, missing, label):
    below = "<tr><td colspan=3>{day}" if is_table else "<div class=date>{day}</div>"
    page, _, record = LAYOUTS["wide cells" if is_table else "headings"]
    html, expected = build((page, "{records}" + below, record), [1] * 8, label)
    for n in missing:
        html = html.replace(below.format(day=label.format(10 + n)), "")

    # Without the last date, the page could also be one that starts in the middle of a day.
    dated = set() if is_table or 7 in missing else set(range(8)).difference(missing)
    assert read(html) == [(title, url, date if n in dated else None) for n, (title, url, date) in enumerate(expected)]


def test_a_page_may_start_in_the_middle_of_a_day():
    html, expected = build(LAYOUTS["headings"], COUNTS["1-2"])

    assert read(html.replace("<h3>2026-03-10</h3>", "")) == [(*expected[0][:2], None), *expected[1:]]


@pytest.mark.parametrize(("text", "title"), [("Fix <i>tea</i> {0}", "Fix tea {}"), ("", "5b0365b{}")])
def test_a_commit_is_named_by_its_message_or_its_hash(text, title):
    row = "<tr><td>Annabel Lee{0}<td><a href=/c/{0}>5b0365b{0}</a><td>" + text + "<td>2024-03-1{0}"

    rows = read(f"<h1>Commits</h1><table>{''.join(map(row.format, range(8)))}</table>")

    assert rows == [(title.format(n), f"{URL}c/{n}", f"2024-03-1{n}") for n in range(8)]


def test_months_above_the_days_are_not_records():
    html, expected = build(LAYOUTS["headings"], COUNTS["1-2"] * 2)
    for day in (10, 13, 16, 19):
        html = html.replace(f"<h3>2026-03-{day}", f"<h2>Month {day}</h2><h3>2026-03-{day}")

    assert read(html) == expected


def test_a_date_among_the_details_of_an_author_does_not_divide_a_thread():
    details = ["<dl><dt>Joined<dd>Dec 23, 2009</dl>", "<dl><dt>Posts<dd>4</dl>", "<dl><dt>Home<dd>Spain</dl>"]
    post = "<article><h4><a href=/u/{0}>Ann {0}</a></h4><i>Member</i><div>{1}</div><p>Try kettle {0}.</article>"
    html = "".join(post.format(n, "".join(details[: 2 + n % 2])) for n in range(8))

    assert [title for title, _, _ in read(html)] == [f"Ann {n}" for n in range(8)]


def test_a_row_below_each_record_does_not_date_the_next():
    html, expected = build(("<table>{}</table>", "{records}<tr><td colspan=3>{day}", CELLS), [1] * 8)

    assert read(html) == [(title, url, None) for title, url, _ in expected]


@pytest.mark.parametrize("layout", ["headings", "wide cells"])
def test_an_example_finds_each_record(layout):
    html, expected = build(LAYOUTS[layout], COUNTS["1-2"])

    rows = learn(html, {"name": expected[1][0]})[1]

    assert [row["name"] for row in rows] == [title for title, _, _ in expected]


def test_an_example_may_include_the_date_above_each_record():
    html, expected = build(LAYOUTS["headings"], [1] * 8)

    rows = learn(html, {"name": expected[1][0], "day": expected[1][2]})[1]

    assert [(row["name"], row["day"]) for row in rows] == [(title, date) for title, _, date in expected]


def read_table(html, *columns):
    fields = {name: f"auto:{name}" for name in columns}
    rows = extract(html.encode(), None, fields, base_url=URL, each="auto:table")
    return [tuple(map(row.get, columns)) for row in rows]


@pytest.mark.parametrize("cells", ["<td colspan=3>{day}", "<td>{day}<td><td>", "<th>{day}<td><td>", "<td>{day}"])
def test_a_day_is_a_section_of_a_table(cells):
    html, expected = build((LAYOUTS["header cells"][0], f"<tr>{cells}{{records}}", CELLS), COUNTS["1-2"])

    assert read_table(html, "Event", "_section") == [(title, date) for title, _, date in expected]


@pytest.mark.parametrize(
    ("name", "position"), [*itertools.product(["Calle 5 de Mayo", "Theresa May 2", "1.2."], [0, 1]), ("May 2", 1)]
)
def test_a_row_with_only_a_name_is_not_a_day(name, position):
    rows = [("Lab", "1"), ("Main Street", "3")]
    rows.insert(position, (name, None))
    html = "".join(f"<tr><td>{first}<td>{second or ''}" for first, second in rows)

    assert read_table(f"<table><tr><th>Name<th>Count{html}</table>", "Name", "Count") == rows


def test_a_day_without_values_is_a_row_of_a_table_of_days():
    html = "<table><tr><th>Day<th>Rain<tr><td>2026-03-10<td>4<tr><td>2026-03-11<td><tr><td>2026-03-12<td>7</table>"

    assert read_table(html, "Day", "Rain") == [("2026-03-10", "4"), ("2026-03-11", None), ("2026-03-12", "7")]
