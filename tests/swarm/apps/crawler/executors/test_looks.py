"""The summaries by which the root compares workers' pages."""

from urllib.parse import quote

import pytest

from swarm.apps.crawler.executors.looks import describe_look
from swarm.content.capture import Capture
from swarm.wire import RequestOptions, TaskBody

SHOP = "http://shop.test"


def look_at(path, body, *, final_url=None, method="GET", links=()):
    url = SHOP + path
    request = RequestOptions(method=method)
    task = TaskBody(id="task", job="job", kind="fetch", urls=(url,), request=request, is_compared=True)
    page = Capture(
        url=url, final_url=final_url or url, status=200, headers={}, body=body.encode(), charset=None, took_s=0.1
    )
    return describe_look(task, page, links=links)


@pytest.mark.parametrize(
    "notice",
    [
        "<h1>Blocked</h1><p>http://shop.test/p/{n}</p>",
        "<h1>Blocked</h1><p>You may not open /p/{n}</p>",
        "<h1>Sign in</h1><a href='/login?next=http%3A%2F%2Fshop.test%2Fp%2F{n}'>",
        "<h1>Blocked</h1><p>At 12:00:0{n}, request ab{n}f9c</p>",
    ],
)
def test_copies_of_a_notice_look_the_same(notice):
    first, second = (look_at(f"/p/{n}", notice.format(n=n)) for n in (1, 2))

    assert (first.words, first.words_digest) == (second.words, second.words_digest)
    assert first.words


@pytest.mark.parametrize("quoted", [str, lambda url: quote(url, safe="")])
def test_words_of_the_url_do_not_make_notices_differ(quoted):
    paths = ["/the-closure-api.html", "/using_the_ffi/"]

    first, second = (look_at(path, f"Blocked: {quoted(SHOP + path)}") for path in paths)

    assert first.words_digest == second.words_digest


def test_markup_does_not_count():
    plain = look_at("/", "Blue jug")
    dressed = look_at("/", "<style>b</style><!-- <b>old --><p id=x>Blue</p><b>jug</b><SCRIPT>if (a<b) c</SCRIPT>")

    assert (plain.words, plain.size, plain.excerpt) == (dressed.words, 2, "Blue jug")


def test_pages_that_differ_in_numbers_share_their_words_but_not_their_text():
    first, second = (look_at(f"/p/{n}", f"<h1>Jug {n}</h1><b>4.50</b>") for n in (1, 2))

    assert first.words_digest == second.words_digest
    assert first.text_digest != second.text_digest


def test_text_without_spaces_is_split_at_tags():
    assert look_at("/", "<h1>访问被拒绝</h1><p>请联系管理员</p><p>编号4739</p>").size == 2


@pytest.mark.parametrize("unit", ["<", "<script ", "<!--", '"'])
def test_unclosed_markup_is_read(unit):
    assert look_at("/", "Jug " + unit * 200_000).excerpt.startswith("Jug")


@pytest.mark.parametrize(
    ("target", "is_redirect"),
    [("https://www.shop.test/", False), ("http://de.shop.test/", False), ("http://myshop.test/", True)],
)
def test_only_another_site_counts_as_a_redirect(target, is_redirect):
    assert bool(look_at("/", "<h1>Shop</h1>", final_url=target).redirect) == is_redirect


def test_links_do_not_make_a_page_the_sites():
    first, second = (look_at(path, "<h1>Blocked</h1>", links=[f"{SHOP}/a", f"{SHOP}/b"]) for path in ("/p/1", "/p/2"))

    assert first.has_links
    assert first == second


def test_response_to_a_post_has_no_look():
    assert look_at("/", "<h1>Thanks</h1>", method="POST") is None
