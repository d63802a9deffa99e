"""The URLs that are read from scripts and refreshes, and the text that only looks like one."""

import pytest

from swarm.crawler.extract.links import extract_links
from swarm.crawler.extract.parse import open_response

SITE = "http://shop.test"


def list_paths(html: str, *, has_session: bool = False) -> list[str]:
    page, text, _ = open_response(html.encode(), "utf-8", {}, base_url=f"{SITE}/a/")
    outlinks = extract_links(page, text, b"", url=f"{SITE}/a/", finds_actions=has_session)
    assert not outlinks.problems
    return [link.removeprefix(SITE) for link in outlinks.links]


@pytest.mark.parametrize(
    ("html", "path"),
    [
        ("<script>location = 'next.html'</script>", "/a/next.html"),
        ("<script>window.top.location.href='next'\nrun()</script>", "/a/next"),
        ("<script>// it's old\ndocument.location.replace(`/new#top`)</script>", "/new"),
        (r'<script>location.assign("\/p?a=1\u0026b=2")</script>', "/p?a=1&b=2"),
        ("<script>setTimeout(\"location.href='/later'\", 5000)</script>", "/later"),
        ("<body onload=\"location='?page=2'\">", "/a/?page=2"),
        ("<a href=\"javascript:location.href='/p/1'\">Tea</a>", "/p/1"),
        ("<base href=/b/><meta http-equiv=Refresh content=\"300;URL='c'\">", "/b/c"),
        ('<meta http-equiv=refresh content="2.5, /c">', "/c"),
    ],
)
def test_a_literal_target_is_a_link(html: str, path: str) -> None:
    assert list_paths(html) == [path]


@pytest.mark.parametrize(
    "html",
    [
        "<script>location.href = '/p/' + id</script>",
        "<script>location.href = `/p/${id}`</script>",
        "<script>if (location.href == '/p/1') run()</script>",
        "<script>var location = 'Europe/Paris'; shop.location = '/p'; geolocation = '/p'</script>",
        "<script>location = 'Paris'</script>",
        "<script>location.hash = '/p'; location.href = '#/p'</script>",
        "<script>// location = '/p'\n/* x\nlocation = '/q' */ show(\"location = '/r'\")</script>",
        "<script type=text/template>location = '/p'</script>",
        "<pre>location = '/p'</pre>",
        "<meta http-equiv=refresh content=300>",
        "<noscript><meta http-equiv=refresh content='5; url=/p'></noscript>",
        "<body><noscript><meta http-equiv=refresh content='5; url=/p'></noscript>",
    ],
)
def test_other_text_is_not_a_link(html: str) -> None:
    assert list_paths(html) == []


@pytest.mark.parametrize(
    "html",
    [
        "<meta http-equiv=refresh content='1800; url=/p'>",
        "<b onclick=\"if (confirm('Sure?')) location = '/p'\">x</b>",
        "<input type=button value=Delete onclick=\"location = '/p'\">",
    ],
)
def test_a_crawl_with_credentials_leaves_out_actions_and_timeouts(html: str) -> None:
    assert list_paths(html) == ["/p"]
    assert list_paths(html, has_session=True) == []


def test_a_page_that_is_marked_nofollow_keeps_its_targets_back() -> None:
    assert list_paths("<meta name=robots content=nofollow><script>location = '/p'</script>") == []
