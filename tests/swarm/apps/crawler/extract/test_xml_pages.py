"""Selectors over feeds, sitemaps and other XML."""

from __future__ import annotations

import gzip

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.apps.crawler.extract.parse import check_selectors, extract

RSS = """<?xml version="1.0" encoding="windows-1251"?>
<?xml-stylesheet href="/feed.css"?>
<!DOCTYPE rss [<!ENTITY a "b">]>
<rss version="2.0" xmlns:atom="http://www.w3.org/2005/Atom" xmlns:media="http://search.yahoo.com/mrss/">
<channel><atom:link href="/feed"/><title>Новости</title><link>http://news.example/</link>
<item><title><![CDATA[AT&T <b>&nbsp;]]></title><link>http://news.example/1</link><pubDate>Mon</pubDate>
<media:content url="/1.jpg" medium="image"/><dc:creator>Anna</dc:creator><guid isPermaLink="false">1</guid></item>
<item><title>Q&amp;A&nbsp;caf&eacute; R&D &a;</title><link>http://news.example/2</link></item>
</channel></rss>""".encode("cp1251")
ATOM = b"""<feed xmlns="http://www.w3.org/2005/Atom"><title>A</title><link rel="self" href="/a"/>
<entry><title type="html">One</title><link href="/1"/></entry></feed>"""
URL = "http://news.example/feed.xml"


def extract_one(selector: str, page: bytes = RSS, **options: str) -> str | None:
    (record,) = extract(page, None, {"value": selector}, base_url=URL, **options)
    return record["value"]


@pytest.mark.parametrize(
    ("selector", "value"),
    [
        ("channel > title::text", "Новости"),
        ("link::text", "http://news.example/"),
        ("//item/link/text()", "http://news.example/1"),
        ("item title::text", "AT&T <b>&nbsp;"),
        ("//item[2]/title/text()", "Q&A\xa0café R&D &a;"),
        ("pubDate::text", "Mon"),
        ("pubdate::text", "Mon"),
        ("//pubdate/text()", "Mon"),
        ("guid::attr(isPermaLink)", "false"),
        ("//guid/@ispermalink", "false"),
        ("media|content::attr(url)", "/1.jpg"),
        ("media\\:content::attr(url)", "/1.jpg"),
        ("//media:content[@medium='image']/@url", "/1.jpg"),
        ("atom|link::attr(href)", "http://news.example/feed"),
        ("dc|creator::text", "Anna"),
        ("//dc:creator/text()", "Anna"),
        ("creator::text", "Anna"),
        ("//*[local-name()='creator']/text()", "Anna"),
        ("count(//item)", "2"),
        ("//georss:point/text()", None),
        ("enclosure::attr(url)", None),
    ],
)
def test_a_feed_is_read_with_names_with_and_without_prefixes(selector: str, value: str | None) -> None:
    check_selectors({"value": selector})
    assert extract_one(selector) == value


def test_each_item_of_a_feed_is_a_record() -> None:
    fields = {"title": "title::text", "link": "link::text", "by": "//dc:creator/text()"}
    assert extract(RSS, None, fields, base_url=URL, each="item") == [
        {"title": "AT&T <b>&nbsp;", "link": "http://news.example/1", "by": "Anna"},
        {"title": "Q&A\xa0café R&D &a;", "link": "http://news.example/2", "by": None},
    ]
    assert extract(RSS, None, fields, base_url=URL, each="entry") == []


@pytest.mark.parametrize("each", ["entry", "atom|entry", "//entry", "//atom:entry"])
def test_atom_is_read_whether_or_not_its_namespace_is_named(each: str) -> None:
    fields = {"title": "title::text", "link": "link::attr(href)"}
    assert extract(ATOM, None, fields, base_url=URL, each=each) == [{"title": "One", "link": "http://news.example/1"}]


@pytest.mark.parametrize(
    ("page", "content_type", "is_xml"),
    [
        (b"<rss><link>a</link></rss>", "text/html", True),
        (b"\n<?xml version='1.0'?><x><link>a</link></x>", "text/html", True),
        (b"<x><link>a</link></x>", "application/vnd.shop+xml; charset=utf-8", True),
        (b"<x><link>a</link></x>", "Text/XML", True),
        (b"<x><link>a</link></x>", "text/html", False),
        (b"<?xml version='1.0'?><!DOCTYPE html><html><link>a", "text/html", False),
        (b"<?xml version='1.0'?><html xmlns='http://www.w3.org/1999/xhtml'><link>a", "application/xhtml+xml", False),
    ],
)
def test_xml_is_distinguished_from_html(page: bytes, content_type: str, is_xml: bool) -> None:
    assert extract_one("link::text", page, content_type=content_type) == ("a" if is_xml else None)


def test_gzipped_sitemap_is_decompressed() -> None:
    page = gzip.compress(b"<urlset xmlns='http://www.sitemaps.org/schemas/sitemap/0.9'><url><loc>http://a/</loc></url>")
    assert extract_one("loc::text", page, content_type="application/x-gzip") == "http://a/"
    assert extract_one("loc::text", page[:-9]) == "http://a/"
    assert extract_one("loc::text", page + b"rubbish") == "http://a/"


def test_multi_member_gzip_sitemap_is_decompressed() -> None:
    parts = b"<urlset>", b"<url><loc>http://a/</loc></url>", b"</urlset>"
    assert extract_one("loc::text", b"".join(map(gzip.compress, parts))) == "http://a/"


def test_unclosed_cdata_takes_linear_time() -> None:
    assert extract_one("x::text", b"<rss><x>a</x>" + b"<![CDATA[" * 200_000) == "a"


@given(st.text(alphabet="<>/&;![]?x: ='\"CDATA-", max_size=80))
def test_any_xml_gives_a_record(text: str) -> None:
    extract_one("x::text", b"<?xml version='1.0'?><rss>" + text.encode())
    extract_one("//x:x/@x", b"<?xml version='1.0'?>" + text.encode())


@pytest.mark.parametrize("name", [b":x", b"a::x", b"a:b:x"])
def test_malformed_element_name_does_not_break_selectors(name: bytes) -> None:
    assert extract_one("x::text", b"<rss><%s/><dc:x>a</dc:x></rss>" % name) == "a"


def test_document_with_invalid_root_name_is_parsed_as_html() -> None:
    assert extract_one("x::text", b"<?xml version='1.0'?><-><x>a</x>") == "a"
