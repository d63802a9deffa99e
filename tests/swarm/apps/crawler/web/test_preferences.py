"""Content Signals and TDM reservations.

The Content Signals Policy and its example are in Cloudflare's documentation of managed robots.txt (``MANAGED``). The
IETF's draft-romm-aipref-contentsignals defines the three purposes, but has no syntax or examples. Paths (``SECTIONS``)
appear only on contentsignals.org, and follow third-party quotations of it.
"""

import io
import json
import zipfile

import pytest

from harness.kind_sites import Response, SiteModel, open_sites
from harness.sites import open_site, reply
from swarm.apps.crawler.executors.direct import open_direct_fetcher
from swarm.apps.crawler.jobs.keywords import split_keywords
from swarm.apps.crawler.web.fetcher import FetchSettings
from swarm.apps.crawler.web.preferences import TDM_FILE_PATH, parse_tdm_file, read_reservation
from swarm.apps.crawler.web.robots import RobotsRules, reduce_robots
from swarm.content.capture import TaskFailed
from swarm.wire import RequestOptions

SECTIONS = """
User-Agent: *
Content-Signal: /team ai-train=yes, search=yes, ai-input=yes
Allow: /team

User-Agent: *
Content-Signal: /news/ ai-train=no, search=yes, ai-input=no
Allow: /news/

User-Agent: *
Disallow: /account/
"""
MANAGED = """
# If a content-signal = no, the use is refused.
# search: a search index

User-Agent: *
Content-signal: search=yes, ai-train=no
Allow: /

User-agent: GPTBot
Disallow: /

User-agent: *
Disallow: /account/
"""
ANY = "User-agent: *\nContent-Signal: "


@pytest.mark.parametrize(
    ("robots", "path", "expected"),
    [
        (MANAGED, "/", "ai-train"),
        (MANAGED.partition("User-Agent")[0], "/", ""),
        (ANY + "ai-train=no, search=no, ai-input=no", "/", "search ai-input ai-train"),
        (ANY + "ai-train=no, search=yes, ai-input=no", "/a", "ai-input ai-train"),
        (ANY + "ai-train=yes, search=yes, ai-input=yes", "/", ""),
        ("user-agent: *\ncontent-signal:Search=NO,use=reference,ai-train=nope # ai-input=no", "/", "search"),
        ("# Content-Signal: ai-train=no", "/", ""),
        ("Content-Signal: ai-train=no\nUser-agent: *\nAllow: /", "/", "ai-train"),
        ("User-agent: otherbot\nContent-Signal: ai-train=no\nAllow: /", "/", ""),
        (ANY + "search=no\nAllow: /\nUser-agent: task-swarm\nContent-Signal: ai-input=no", "/", "ai-input"),
        (ANY + "search=yes\n\nUser-agent: otherbot\nContent-Signal: search=no", "/", ""),
        (SECTIONS, "/team/ada", ""),
        (SECTIONS, "/news/1", "ai-input ai-train"),
        (SECTIONS, "/news", ""),
        (ANY + "ai-train=no, search=no\nContent-Signal: /open/ ai-train=yes", "/open/a", "search"),
        (ANY + "ai-train=yes\nContent-Signal: ai-train=no", "/", "ai-train"),
        (ANY + "/*/café$\tsearch=no", "/fr/caf%C3%A9", "search"),
        ("User-agent: *\nAllow: /\nContent-Usage: train-ai=n, search=y", "/", "ai-train"),
        ("User-agent: *\nContent-Usage: train-ai=n\nContent-Usage: /open/ train-ai=y", "/open/a", ""),
        ("User-agent: otherbot\nContent-Usage: train-ai=n", "/", ""),
    ],
)
def test_content_signals(robots, path, expected):
    assert RobotsRules(reduce_robots(robots)).list_opt_outs(f"https://site.example{path}") == expected.split()


@pytest.mark.parametrize("robots", [MANAGED, SECTIONS], ids=["managed", "sections"])
def test_signals_do_not_change_what_may_be_fetched(robots):
    rules = RobotsRules(reduce_robots(robots))
    assert [rules.allowed(f"https://site.example{path}") for path in ("/news/1", "/account/")] == [True, False]


def tdm_file(*rules):
    return json.dumps(
        [{"location": path, "tdm-reservation": value, "tdm-policy": "/p"} for path, value in rules]
    ).encode()


GROUPS = tdm_file(("/papers/", 1), ("/site/pages/", 1), ("/site/photos/*.jpg", 0), ("/site/", 1))


@pytest.mark.parametrize(
    ("file", "reserved", "free"),
    [
        (tdm_file(("/", 1)), ["/", "/a/b?c"], []),
        (GROUPS, ["/papers/a.pdf", "/site/pages/a", "/site/photos/a.png"], ["/site/photos/a.jpg", "/", "/Papers/"]),
        (tdm_file(("/", 0), ("/a", 1)), [], ["/a"]),
        (tdm_file(("/only/this$", 1)), ["/only/this"], ["/only/this/too"]),
        (tdm_file(("/a/*/c", 1)), ["/a/b/b/c/d"], ["/a/c"]),
        (tdm_file(("/price-%24", 1), ("/%7Eada/x", 1)), ["/price-$", "/~ada/x"], ["/price-", "/~ada%2Fx"]),
        (tdm_file(("/a", 2), ("/b", "yes"), (None, 1), ("/c", "1")), ["/c"], ["/a", "/b"]),
        (b"\xef\xbb\xbf" + tdm_file(("/", 1)), ["/"], []),
        (b'{"location": "/", "tdm-reservation": 1}', [], ["/"]),
        (b"<h1>Not found</h1>", [], ["/"]),
    ],
)
def test_tdm_file(file, reserved, free):
    rules = parse_tdm_file(file)
    assert [path for path in (*reserved, *free) if rules.opts_out(f"https://site.example{path}")] == reserved


def epub(metadata):
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        archive.writestr("mimetype", "application/epub+zip")
        archive.writestr("book/content.opf", f"<package><metadata>{metadata}</metadata>", zipfile.ZIP_DEFLATED)
    return buffer.getvalue()


@pytest.mark.parametrize(
    ("headers", "body", "expected"),
    [
        ({"content-type": "image/jpeg", "tdm-reservation": "1"}, b"", True),
        ({"tdm-reservation": "1", "tdm-policy": "https://site.example/policy"}, b"<p>Tea", True),
        ({"tdm-reservation": "0"}, b"", False),
        ({"tdm-reservation": "true"}, b"", None),
        ({}, b'<meta name="tdm-reservation" content="1"><meta name="tdm-policy" content="/policy">', True),
        ({"tdm-reservation": "0"}, b"<META CONTENT=1 NAME=TDM-Reservation>", True),
        ({"tdm-reservation": "1"}, b"<meta name='tdm-reservation' content='0'/>", False),
        ({"tdm-reservation": "1"}, b'<meta name="tdm-reservation" content="01">', True),
        ({}, b'<!-- <meta name="tdm-reservation" content="1"> -->', None),
        ({}, b'<script>"<meta name=tdm-reservation content=1>"</script>&lt;meta name=tdm-reservation content=1>', None),
        ({"content-type": "text/plain"}, b'<meta name="tdm-reservation" content="1">', None),
        ({}, epub('<meta name="tdm:reservation" content="1" />'), True),
        ({}, epub('<meta property="tdm:reservation">1</meta>'), True),
        ({}, epub("")[:80], None),
        ({}, b"%PDF-1.7\n<rdf:Description><tdm:reservation>1</tdm:reservation></rdf:Description>", True),
    ],
    ids=lambda value: "body" if isinstance(value, bytes) else None,
)
def test_reservation_in_a_response(headers, body, expected):
    assert read_reservation(headers, body) is expected


@pytest.fixture
def served():
    site = SiteModel()
    site.pages["/robots.txt"] = Response(f"{ANY}/signal ai-input=no".encode(), content_type="text/plain")
    site.pages[TDM_FILE_PATH] = Response(tdm_file(("/file", 1)))
    site.pages["/header"] = Response(headers=(("TDM-Reservation", "1"),))
    site.pages["/file/lifted"] = Response(headers=(("TDM-Reservation", "0"),))
    site.page("/late", head=" " * 100_000 + '<meta name="tdm-reservation" content="1">')
    site.redirect("/moved", site.page("/signal"))
    site.page("/file")
    with open_sites({"site": site}) as sites:
        yield sites["site"]


async def fetch_all(served, paths, **options):
    """Return the opt-outs or the failure reason of each path."""
    found = []
    async with open_direct_fetcher(FetchSettings(allow_private=True), role="test") as fetcher:
        for path in paths.split():
            try:
                found.append(" ".join((await fetcher.get(served.origin + path, **options)).opt_outs))
            except TaskFailed as exc:
                found.append(exc.reason)
    return found


async def test_a_purpose_rejects_the_pages_that_opt_out(served):
    assert await fetch_all(served, "/signal /moved /file /header /late", purpose="ai-input") == ["opted_out"] * 5
    assert (served.requests["/signal"], served.requests[TDM_FILE_PATH]) == (0, 1)
    assert await fetch_all(served, "/file/lifted /file/missing", purpose="ai-input") == ["", ""]
    assert await fetch_all(served, "/signal", purpose="ai-input", is_sitemap=True) == ["ai-input"]


@pytest.mark.parametrize("purpose", [None, "search"])
async def test_other_opt_outs_are_only_reported(served, purpose):
    assert await fetch_all(served, "/moved /header /file", purpose=purpose) == ["ai-input", "ai-input ai-train", ""]
    assert TDM_FILE_PATH not in served.requests


@pytest.mark.parametrize(("status", "expected"), [(404, ""), (403, ""), (401, ""), (503, "http_5xx")])
async def test_unavailable_tdm_file(served, status, expected):
    served.site.pages[TDM_FILE_PATH] = Response(tdm_file(("/", 1)), status)
    assert await fetch_all(served, "/file", purpose="ai-train") == [expected]


@pytest.mark.parametrize(
    "response", [Response(status=302, headers=(("Location", TDM_FILE_PATH),)), Response(b"[404] Not found")]
)
async def test_response_for_unknown_urls_is_not_a_tdm_file(served, response):
    served.site.pages[TDM_FILE_PATH] = response
    assert await fetch_all(served, "/file", purpose="ai-train") == [""]


@pytest.mark.parametrize("file", [tdm_file(("/", 1))[:-1], tdm_file(("/", 1), ("/" + "a" * 1024**2, 0))], ids=len)
async def test_unreadable_tdm_file_fails_the_pages(served, file):
    served.site.pages[TDM_FILE_PATH] = Response(file)
    assert await fetch_all(served, "/file /file", purpose="ai-train") == ["tdm_unreadable"] * 2
    assert served.requests[TDM_FILE_PATH] == 1


@pytest.mark.parametrize("path", ["/*.json$", "/.well-known/"])
async def test_robots_txt_does_not_hide_the_tdm_file(served, path):
    served.site.pages["/robots.txt"] = Response(f"User-agent: *\nDisallow: {path}".encode(), content_type="text/plain")
    assert await fetch_all(served, "/file", purpose="ai-train") == ["opted_out"]


async def test_content_usage_header(served):
    served.site.pages["/usage"] = Response(headers=(("Content-Usage", "search=y, train-ai=n"),))
    assert await fetch_all(served, "/usage", purpose="ai-train") == ["opted_out"]
    assert await fetch_all(served, "/usage", purpose="search") == ["ai-train"]


async def test_tdm_file_gets_the_credentials_of_its_own_site_only():
    def show_file(request):
        return reply(tdm_file(("/", 1))) if "authorization" in request.headers else reply(status=403)

    options = RequestOptions(headers={"Authorization": "Bearer secret"})
    with (
        open_site({"/": reply(b"Tea"), TDM_FILE_PATH: show_file}) as site,
        open_site({"/": reply(status=302, headers={"Location": site.url})}) as other,
    ):
        async with open_direct_fetcher(FetchSettings(allow_private=True), role="test") as fetcher:
            assert (await fetcher.get(other.url, options=options, purpose="ai-train")).body == b"Tea"
            assert not any("authorization" in request.headers for request in site.requests)
            with pytest.raises(TaskFailed, match=r"tdmrep\.json has tdm-reservation: 1"):
                await fetcher.get(site.url, options=options, purpose="ai-train")


@pytest.mark.filterwarnings("error")
def test_purpose_is_still_a_field_name():
    assert split_keywords({"purpose": ".purpose"}, ()) == ({"purpose": ".purpose"}, {})
    assert split_keywords({"purpose": "ai-train"}, ()) == ({}, {"purpose": "ai-train"})
    with pytest.raises(UserWarning, match="is read as a field"):
        split_keywords({"purpose": "ai_train"}, ())
