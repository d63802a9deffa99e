"""Link extraction and fingerprints for pages, feeds and sitemaps."""

from __future__ import annotations

import pytest

from swarm.apps.crawler.extract.links import extract_links
from swarm.apps.crawler.extract.parse import open_page
from swarm.content.outlinks import Outlinks
from swarm.system.net.urls import canonical, join_url

URL = "https://shop.example/books/"


def links_of(page: str, *, url: str = URL, records: bytes = b"", is_sitemap: bool = False) -> Outlinks:
    tree, text = open_page(page.encode(), None)
    return extract_links(tree, text, records, url=url, is_sitemap=is_sitemap)


def test_links_are_resolved_cleaned_and_deduplicated() -> None:
    page = """
        <a href="1?utm_source=x">one</a> <a href=" /2 ">two</a> <a href="/books/1#reviews">one again</a>
        <area href="//www.shop.example/map"> <iframe src="frame.html"></iframe>
        <a href="mailto:a@b.example">mail</a> <a href="javascript:void(0)">x</a> <a href="http://[broken/">x</a>
        <a href="#top">top</a> <a>none</a>
    """

    assert links_of(page).links == (
        "https://shop.example/books/1",
        "https://shop.example/2",
        "https://www.shop.example/map",
        "https://shop.example/books/frame.html",
    )


def test_embedded_documents_are_followed_like_frames() -> None:
    page = '<embed src="/a.pdf"><object data="/b" type="application/pdf"></object><embed src="/c" type="video/mp4">'
    assert links_of(page).links == ("https://shop.example/a.pdf", "https://shop.example/b")


def test_base_href_and_nofollow_are_honoured() -> None:
    assert links_of('<base href="/other/"><a href="1">one</a>').links == ("https://shop.example/other/1",)
    assert links_of('<a rel="ugc nofollow" href="1">one</a><a href="2">two</a>').links == (
        "https://shop.example/books/2",
    )
    assert links_of('<meta name="Robots" content="noindex, nofollow"><a href="1">one</a>').links == ()


def test_only_feed_translation_and_pager_link_tags_are_followed() -> None:
    page = """
        <link rel="stylesheet" href="/a.css"><link rel="icon" href="/i"><link rel="next" href="?page=2">
        <link rel="alternate" type="application/rss+xml" href="/feed"><link rel="alternate" hreflang="de" href="/de">
        <link rel="alternate" type="application/json+oembed" href="/oembed">
    """

    assert links_of(page).links == (
        "https://shop.example/books/?page=2",
        "https://shop.example/feed",
        "https://shop.example/de",
    )


def test_a_query_is_sent_in_the_encoding_of_its_page_and_a_path_in_utf_8() -> None:
    tree, text = open_page('<a href="/Käse?q=Käse&amp;r=чай">x</a>'.encode(), None)

    (link,) = extract_links(tree, text, b"", url=URL, encoding=lambda: "cp1252").links

    assert link == "https://shop.example/K%C3%A4se?q=K%E4se&r=%26%231095%3B%26%231072%3B%26%231081%3B"


def test_encoding_is_detected_once_per_page() -> None:
    tree, text = open_page("".join(f'<a href="/é?q=é{number}">x</a>' for number in range(9)).encode(), None)
    encodings = iter(["cp1252"])  # a second call would fail

    links = extract_links(tree, text, b"", url=URL, encoding=lambda: next(encodings)).links

    assert links == tuple(f"https://shop.example/%C3%A9?q=%E9{number}" for number in range(9))


def test_images_and_rows_affect_the_digest() -> None:
    first, other = links_of('<img src="/1.jpg?x=1">Untitled'), links_of('<img src="/2.jpg">Untitled')

    assert first.text != other.text
    assert first.text == links_of('<img src="/1.jpg?x=2">Untitled').text
    assert first.text != links_of('<img src="/1.jpg">Untitled', records=b'{"price":"1"}').text


def test_a_sitemap_names_pages_and_an_index_names_sitemaps() -> None:
    sitemap = """<?xml version="1.0"?><urlset xmlns="http://www.sitemaps.org/schemas/sitemap/0.9"
        xmlns:image="http://www.google.com/schemas/sitemap-image/1.1"><url><loc> https://shop.example/1 </loc>
        <image:image><image:loc>https://shop.example/1.jpg</image:loc></image:image></url></urlset>"""
    index = "<sitemapindex><sitemap><loc>https://shop.example/books.xml.gz</loc></sitemap></sitemapindex>"

    assert links_of(sitemap) == Outlinks(links=("https://shop.example/1",))
    assert links_of(index) == Outlinks(sitemaps=("https://shop.example/books.xml.gz",))
    listed = links_of("https://shop.example/1\r\nhttps://shop.example/2\r\n", is_sitemap=True)
    assert listed == Outlinks(links=("https://shop.example/1", "https://shop.example/2"))


def test_feed_items_are_links() -> None:
    rss = """<rss><channel><link>https://shop.example/</link><item><link>https://shop.example/1</link>
        <guid isPermaLink="false">tag:1</guid></item><item><guid>https://shop.example/2</guid></item></channel></rss>"""
    atom = """<feed xmlns="http://www.w3.org/2005/Atom"><link rel="self" href="/feed"/><link rel="next" href="?p=2"/>
        <entry><link href="/3"/><id>urn:3</id></entry></feed>"""

    assert links_of(rss).links == ("https://shop.example/", "https://shop.example/1", "https://shop.example/2")
    assert links_of(atom).links == ("https://shop.example/books/?p=2", "https://shop.example/3")


def test_html_sitemap_and_opaque_guid_yield_no_links() -> None:
    assert links_of('<a href="https://shop.example/a">A</a>', is_sitemap=True).links == ()
    assert links_of("<rss><channel><item><guid>abc-123</guid></item></channel></rss>").links == ()


def test_other_robots_directives_do_not_imply_nofollow() -> None:
    page = '<meta name="robots" content="index, max-image-preview:none"><a href="1">one</a>'

    assert links_of(page).links == ("https://shop.example/books/1",)


def test_many_canonicals_and_long_numbers_are_handled() -> None:
    many = "".join(f'<link rel="canonical" href="/{number}">' for number in range(40))

    assert len(links_of(many + "9" * 5_000, url="https://a.example/2031/5").names) == 2


def test_pages_with_equal_text_and_rows_are_duplicates() -> None:
    row = b'{"title":"A"}\n'
    first = links_of("<p>A</p><script>x=1</script>", url=f"{URL}?a=1", records=row)
    other = links_of("<p>A</p><script>x=2</script>", url=f"{URL}?a=2", records=row)
    differing = links_of("<p>A</p>", url=f"{URL}?a=3", records=b'{"title":"B"}\n')

    assert set(first.names) & set(other.names)
    assert not set(first.names) & set(differing.names)
    assert first.names[0] == f"{URL}?a=1"


@pytest.mark.parametrize("days", [range(1, 31), range(1, 29)])
def test_empty_calendar_pages_share_a_digest(days: range) -> None:
    def digest(month: str, number: int) -> str:
        grid = " ".join(f"<td>{day}</td>" for day in days)
        page = f"<h1>{month} 2031</h1>{grid}<p>no events</p>"
        return links_of(page, url=f"https://a.example/calendar/2031/{number}").text

    assert digest("May", 5) == digest("June", 6)


def test_archive_pages_with_data_have_different_digests() -> None:
    def digest(day: int, degrees: int) -> str:
        return links_of(f"<h1>{day} May 2021</h1>max {degrees}", url=f"https://a.example/2021/5/{day}").text

    assert digest(3, 23) != digest(4, 25)


def test_the_rendering_time_does_not_make_pages_differ():
    first, other = (links_of(f"Tea. Generated in about 0.00{n}s", records=b'{"t":"Tea"}\n') for n in (5, 6))

    assert first.names == other.names


@pytest.mark.parametrize("base", ["https://a.example", "https://A.example:443/x/y.html?to=/z/", "http://a.example/é/"])
def test_plain_paths_are_resolved_like_any_other(base: str) -> None:
    hrefs = ["a", "a/", "/a/b.html", "a//b", "//b.example/a", "a/./b", "a/../b", ".a", "a.", "/", "a:b/c", "é", "a%7e"]
    links = links_of("".join(f'<a href="{href}">x</a>' for href in (*hrefs, "a" * 4_096)), url=base).links

    assert links == tuple(dict.fromkeys(canonical(join_url(base, href)) for href in hrefs if ":" not in href))


def test_a_page_can_be_queried_after_its_links_were_extracted() -> None:
    tree, text = open_page(b"<script>x=1</script><p>A</p>", None)
    extract_links(tree, text, b"", url=URL)

    assert [node.text() for node in tree.elements("script")] == ["x=1"]


@pytest.mark.parametrize(
    ("records", "has_evidence"), [(b"", True), (b'{"t":"Page 2"}\n', True), (b'{"t":"A"}\n', False)]
)
def test_trusted_rows_replace_the_trap_evidence(records: bytes, *, has_evidence: bool) -> None:
    full, trusting = (
        extract_links(*open_page(b"<h1>A</h1>", None), records, url=URL, trusts_rows=trusts) for trusts in (False, True)
    )

    assert (trusting == full, bool(trusting.fingerprint.template)) == (has_evidence, has_evidence)
    assert (trusting.names, trusting.fingerprint.outline) == (full.names, full.fingerprint.outline)
