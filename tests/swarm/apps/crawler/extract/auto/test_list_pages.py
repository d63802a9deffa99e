"""Lists of posts: records without a wrapper, forum threads, and short pages beside a sidebar."""

from __future__ import annotations

import pytest

from swarm.apps.crawler.extract.auto.lists.find import learn_pattern
from swarm.apps.crawler.extract.auto.page_types import PAGE_TYPES
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.parse import extract
from swarm.content.steps import get_row_selector

URL = "https://blog.example/"
LAST = f"{URL}?page=5"
FIELDS = {column: f"auto:{column}" for column in PAGE_TYPES["list"].columns}
TEXT = "Green tea is steamed or roasted soon after the harvest, so that its leaves do not oxidise. " * 3
UNWRAPPED = (
    "<h2><a href=/p/{n}>Title {n}</a></h2><p class=post-meta>Posted by <a href=/by/{n}>Ann Lee</a> 2 years ago</p>"
    "<p>Text {n}. {text}</p><div><a href=/p/{n}>read more</a></div>"
)
DATE_FIRST = "<div class=date>2024-01-1{n}</div><h2><a href=/p/{n}>Title {n}</a></h2><p>Text {n}. {text}</p>"
ARTICLE = (
    "<article><div><a href=/p/{n}><time>2024-01-1{n}</time></a></div><div><header><h1><a href=/p/{n}>Title {n}</a></h1>"
    "</header><div><p>Text {n}. {text}<p>{text}</div><footer><a href=/tag/x>clay</a></footer></div></article>"
)
PLAIN = "<div class=entry><a href=/p/{n}>Title {n}</a> <span>2024-01-1{n}</span> <i>Text {n}.</i></div>"
COMMENT = "<div class={name}><a href=/user/{n}>ann</a> <time>2024-03-10</time><p>Text {n}. {text}</p></div>"


def repeat(template, count, **values):
    return "".join(template.format(n=n, text=TEXT, **values) for n in range(count))


def build_blog(posts, categories=6, counts=" (5)"):
    links = "".join(f"<li><a href=/c/{n}>Teas of region {n}</a>{counts}" for n in range(categories))
    return f"<div class=left>{posts}</div><div class=right><ul>{links}</ul></div>"


def find(html, url=URL, first_page=None):
    pattern = ""
    if first_page is not None:
        tree = HtmlPage(first_page)
        pattern = learn_pattern([(tree, PageData(tree, first_page, URL))])
    each = get_row_selector({"each": "auto:list", "step": {"pattern": pattern}})  # as a spot check reads the task
    return extract(html.encode(), None, FIELDS, base_url=url, each=each)


def assert_posts(rows, count):
    assert [(row["title"], row["url"]) for row in rows] == [(f"Title {n}", f"{URL}p/{n}") for n in range(count)]
    for n, row in enumerate(rows):
        assert f"Text {n}." in row["text"]
        assert row["text"].count("Title") == 1


@pytest.mark.parametrize("after", ["", "<h2>Archive</h2>"])
def test_a_record_without_a_wrapper_starts_at_its_heading(after):
    assert_posts(find(repeat(UNWRAPPED, 5) + after), 5)


def test_a_date_above_the_heading_stays_with_its_record():
    rows = find(repeat(DATE_FIRST, 5))

    assert_posts(rows, 5)
    assert [row["date"] for row in rows] == [f"2024-01-1{n}" for n in range(5)]


@pytest.mark.parametrize("counts", ["", " (5)", " <span>5</span>"])
@pytest.mark.parametrize("categories", [6, 40, 200])
@pytest.mark.parametrize(("posts", "url"), [(1, LAST), (2, LAST), (5, URL)])
def test_a_sidebar_does_not_replace_the_posts(posts, url, categories, counts):
    assert_posts(find(build_blog(repeat(UNWRAPPED, posts), categories, counts), url), posts)


@pytest.mark.parametrize("headline", ["", "<h1>Blog</h1>"])
def test_a_lone_article_keeps_its_columns(headline):
    rows = find(headline + repeat(ARTICLE, 1), LAST)

    assert_posts(rows, 1)
    assert rows[0]["date"] == "2024-01-10"


@pytest.mark.parametrize("template", [UNWRAPPED, DATE_FIRST, ARTICLE, PLAIN])
@pytest.mark.parametrize("count", [0, 1, 2, 10])
def test_a_later_page_is_read_like_the_first(template, count):
    first_page = build_blog(repeat(template, 10))

    rows = find(build_blog(repeat(template, count), 12), f"{URL}?after=x", first_page)

    assert_posts(rows, count)
    assert rows == find(first_page)[:count]


def test_a_notice_in_place_of_the_records_is_not_a_row():
    assert find(build_blog("<div class=entry>No more posts</div>"), LAST, build_blog(repeat(PLAIN, 10))) == []


def test_later_pages_may_have_another_layout_than_the_first():
    assert_posts(find(build_blog(repeat(ARTICLE, 5)), LAST, build_blog(repeat(UNWRAPPED, 5))), 5)


@pytest.mark.parametrize("name", ["comment", "post"])
@pytest.mark.parametrize("wrapper", ["", "<div id=comments>"])
def test_a_forum_thread_is_a_list(name, wrapper):
    rows = find(f"<h1>Which kettle?</h1>{wrapper}{repeat(COMMENT, 10, name=name)}")

    assert [(row["date"], row["text"].split()[3]) for row in rows] == [("2024-03-10", f"{n}.") for n in range(10)]


def test_comments_below_an_article_are_not_a_list():
    assert find(f"<h1>Which kettle?</h1><p>{TEXT}</p>{repeat(COMMENT, 10, name='comment')}") == []


def test_a_tooltip_completes_a_date():
    date = """<div class=date title="March 10, 2024, 10 a.m.">10 Mar '24</div>"""
    rows = find(repeat(f"<div class=topic><h3><a href=/p/{{n}}>Title {{n}}</a></h3>{date}</div>", 5))

    assert [row["date"] for row in rows] == ["2024-03-10"] * 5


def test_a_longer_subheading_is_not_the_title():
    entry = "<div class=entry><h2>Title {n}</h2><h5>What is title {n}?</h5><p>{text}</p><a href=/p/{n}>Open</a></div>"

    assert [row["title"] for row in find(repeat(entry, 10))] == [f"Title {n}" for n in range(10)]


def test_a_box_of_random_records_is_not_part_of_the_list():
    box = f"<div class='posts random-posts'><h2>Discover</h2>{repeat(PLAIN, 3)}</div>"
    page = f"{box}<div class=posts><h2>All</h2>{repeat(PLAIN, 10)}</div>"

    assert_posts(find(page), 10)
    assert_posts(find(page, LAST, first_page=page), 10)
