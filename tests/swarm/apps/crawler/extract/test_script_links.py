"""The URLs that are read from scripts and refreshes, and the text that only looks like one."""

import pytest

from swarm.apps.crawler.extract.links import extract_links
from swarm.apps.crawler.extract.parse import open_response
from swarm.content.outlinks import Outlinks

SITE = "http://shop.test"


def read_links(html: str) -> Outlinks:
    page, text, _ = open_response(html.encode(), "utf-8", {}, base_url=f"{SITE}/a/")
    outlinks = extract_links(page, text, b"", url=f"{SITE}/a/")
    assert not outlinks.problems
    return outlinks


def list_paths(html: str) -> list[str]:
    return [link.removeprefix(SITE) for link in read_links(html).links]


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
        ('<meta http-equiv=refresh content="5; url=/p/o\'brien">', "/p/o'brien"),
        ("<script>location.href='/p',done=1</script>", "/p"),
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
        "<script>base = location.replace('index.html', '')</script>",
        "<meta http-equiv=refresh content='300; url='>",
        pytest.param("<script>" + f"location='{'/' * 4000} x';" * 20 + "</script>", id="slashes"),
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
        "<button data-confirm=Sure onclick=\"location = '/p'\">x</button>",
        "<button title=Delete onclick=\"location = '/p'\"><i></i></button>",
        "<button aria-label='Log out' onclick=\"location = '/p'\"><i></i></button>",
        "<a href=\"javascript:if (confirm ('Sure?')) location = '/p'\">x</a>",
        "<a href=/p onclick=\"return confirm('Sure?')\">x</a>",
        "<a href=/p title=Delete><i></i></a>",
        "<body onload=\"setTimeout(() => location = '/p', 1800000)\">",
        "<script>setTimeout(function () { location.href = '/p' }, 1800000)</script>",
        "<script>$('#o').click(function () { location.href = '/p' })</script>",
        "<script>Swal.fire('Delete all?').then(() => location.href = '/p')</script>",
        "<script>function ask() { confirm('Sure?') }; location.href = '/p'</script>",
    ],
)
def test_a_target_that_may_change_data_or_end_a_session_is_an_action(html: str) -> None:
    outlinks = read_links(html)
    assert outlinks.links == outlinks.actions == (f"{SITE}/p",)


@pytest.mark.parametrize(
    "html",
    [
        "<meta http-equiv=refresh content='5; url=/p'>",
        "<b onclick=\"location = '/p'\">Tea</b>",
        "<a href=../p>Tea</a><script>function back() { location = '/p' }</script>",
    ],
)
def test_other_targets_are_not_actions(html: str) -> None:
    assert list_paths(html) == ["/p"]
    assert not read_links(html).actions


@pytest.mark.parametrize(
    "html",
    [
        "<a rel=nofollow href=/p onclick=\"location.href = '/p'\">x</a>",
        "<a rel=nofollow href=# onclick=\"location.href = '/p'\">x</a>",
        "<script>if (/Android/.test(navigator.userAgent)) location.href = '/p'</script>",
        "<script>if (navigator.language == 'de') location = '/p'</script>",
    ],
)
def test_nofollow_links_and_other_versions_of_the_site_are_kept_back(html: str) -> None:
    outlinks = read_links(html)
    assert (outlinks.links, outlinks.nofollow) == ((), (f"{SITE}/p",))


def test_a_page_that_is_marked_nofollow_keeps_its_targets_back() -> None:
    assert list_paths("<meta name=robots content=nofollow><script>location = '/p'</script>") == []
