"""The digests by which the root tells a site's pages from a filter's."""

import pytest

from swarm.apps.crawler.executors.looks import describe_look
from swarm.content.capture import Capture
from swarm.wire import RequestOptions, TaskBody

SHOP = "http://shop.test"


def look_at(path, body, *, final_url=None, method="GET", links=()):
    url = SHOP + path
    task = TaskBody(id="task", job="job", kind="fetch", urls=(url,), request=RequestOptions(method=method))
    page = Capture(
        url=url, final_url=final_url or url, status=200, headers={}, body=body.encode(), charset=None, took_s=0.1
    )
    return describe_look(task, page, b"", links=links)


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
    assert look_at("/p/1", notice.format(n=1)) == look_at("/p/2", notice.format(n=2))


def test_pages_of_a_site_share_only_their_layout():
    first, second = (look_at(f"/p/{n}", f"<h1>Jug {n}</h1><b>4.50</b>") for n in (1, 2))

    assert first.layout == second.layout != look_at("/p/3", "<h1>Sign in</h1><form>").layout
    assert first.content != second.content


@pytest.mark.parametrize(
    ("target", "is_redirect"),
    [("https://www.shop.test/", False), ("http://de.shop.test/", False), ("http://myshop.test/", True)],
)
def test_only_another_site_counts_as_a_redirect(target, is_redirect):
    assert look_at("/", "<h1>Shop</h1>", final_url=target).is_redirect == is_redirect


def test_links_do_not_make_a_page_the_sites():
    first, second = (look_at(path, "<h1>Blocked</h1>", links=[f"{SHOP}/a", f"{SHOP}/b"]) for path in ("/p/1", "/p/2"))

    assert first.has_links
    assert first.content == second.content != ""


def test_response_to_a_post_has_no_look():
    assert look_at("/", "<h1>Thanks</h1>", method="POST") is None
