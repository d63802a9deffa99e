from __future__ import annotations

import contextlib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.apps.crawler.web.refresh import refresh_of
from swarm.apps.crawler.web.transfer import Hop
from swarm.content.capture import TaskFailed

URL = "http://shop.example/old/page"


def hop(body: str, *, status: int = 200, **headers: str) -> Hop:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return Hop(url=URL, status=status, headers=named, location=None, body=body.encode("latin-1"))


@pytest.mark.parametrize(
    ("page", "target"),
    [
        ('<meta http-equiv="refresh" content="0;url=/new">', "http://shop.example/new"),
        ("<META content=\"1; URL='new?a=1&amp;b=2'\" HTTP-EQUIV=Refresh>", "http://shop.example/old/new?a=1&b=2"),
        ('<base href="/shop/"><meta http-equiv="refresh" content="0;url=new">', "http://shop.example/shop/new"),
        ('<base href="a/"><meta http-equiv="refresh" content="0;url=new">', "http://shop.example/old/a/new"),
        ('<base href="http://[x"><meta http-equiv="refresh" content="0;url=new">', "http://shop.example/old/new"),
        ('é<meta http-equiv="refresh" content="0; url=//other.example/">', "http://other.example/"),
    ],
)
def test_immediate_refresh_is_a_redirect(page: str, target: str) -> None:
    assert refresh_of(hop(page, content_type="text/html; charset=latin-1")) == target


def test_refresh_header_is_a_redirect() -> None:
    assert refresh_of(hop("", refresh='0; url="/new"')) == "http://shop.example/new"


@pytest.mark.parametrize(
    "page",
    [
        '<meta http-equiv="refresh" content="300">',
        '<meta http-equiv="refresh" content="5;url=/new">',
        '<meta http-equiv="refresh" content="0;url=">',
        f'<meta http-equiv="refresh" content="0;url={URL}#top">',
        '<noscript><meta http-equiv="refresh" content="0;url=/no-script"></noscript>',
        '<!-- <meta http-equiv="refresh" content="0;url=/new"> -->',
        '<meta http-equiv="refresh" content="0;url=http://[é/">',
        '<meta http-equiv="refresh" content="0;url=http://shop.example:port/">',
        "<p>How to refresh a page</p>",
    ],
)
def test_delayed_or_inactive_refresh_is_ignored(page: str) -> None:
    assert refresh_of(hop(page)) is None


def test_only_successful_html_responses_can_refresh() -> None:
    page = '<meta http-equiv="refresh" content="0;url=/">'
    assert refresh_of(hop(page, status=404)) is None
    assert refresh_of(hop(page, content_type="text/plain")) is None


def test_a_target_that_is_no_web_page_fails_with_bad_redirect() -> None:
    with pytest.raises(TaskFailed) as failed:
        refresh_of(hop('<meta http-equiv="refresh" content="0;url=mailto:a@shop.example">'))
    assert failed.value.reason == "bad_redirect"


TAGS = ["meta http-equiv=refresh content='0;url={}'", "base href='{}'"]


@pytest.mark.slow
@settings(max_examples=300)
@given(url=st.text(max_size=40), tag=st.sampled_from(TAGS))
def test_fuzzed_refresh(url: str, tag: str) -> None:
    page = f"<{tag.format(url)}><meta http-equiv=refresh content='0;url=next'>"
    with contextlib.suppress(TaskFailed):
        refresh_of(Hop(url=URL, status=200, headers={}, location=None, body=page.encode("utf-8", "replace")))
