"""What pages, feeds and sitemaps lead to."""

from __future__ import annotations

import pytest

from swarm.content.outlinks import Outlinks
from swarm.extract.links import extract_links
from swarm.extract.parse import open_page

URL = "https://shop.example/books/"


def found(page: str, *, url: str = URL, records: bytes = b"", is_sitemap: bool = False) -> Outlinks:
    tree, text = open_page(page.encode(), None)
    return extract_links(tree, text, records, url=url, is_sitemap=is_sitemap)


def test_links_are_absolute_folded_and_each_there_once() -> None:
    page = """
        <a href="1?utm_source=x">one</a> <a href=" /2 ">two</a> <a href="/books/1#reviews">one again</a>
        <area href="//www.shop.example/map"> <iframe src="frame.html"></iframe>
        <a href="mailto:a@b.example">mail</a> <a href="javascript:void(0)">x</a> <a href="http://[broken/">x</a>
        <a href="#top">top</a> <a>none</a>
    """

    assert found(page).links == (
        "https://shop.example/books/1",
        "https://shop.example/2",
        "https://www.shop.example/map",
        "https://shop.example/books/frame.html",
    )


def test_the_pages_own_base_and_its_wishes_hold() -> None:
    assert found('<base href="/other/"><a href="1">one</a>').links == ("https://shop.example/other/1",)
    assert found('<a rel="ugc nofollow" href="1">one</a><a href="2">two</a>').links == ("https://shop.example/books/2",)
    assert found('<meta name="Robots" content="noindex, nofollow"><a href="1">one</a>').links == ()


def test_feeds_translations_and_the_next_page_are_followed_styles_arent() -> None:
    page = """
        <link rel="stylesheet" href="/a.css"><link rel="icon" href="/i"><link rel="next" href="?page=2">
        <link rel="alternate" type="application/rss+xml" href="/feed"><link rel="alternate" hreflang="de" href="/de">
        <link rel="alternate" type="application/json+oembed" href="/oembed">
    """

    assert found(page).links == (
        "https://shop.example/books/?page=2",
        "https://shop.example/feed",
        "https://shop.example/de",
    )


def test_a_query_is_sent_in_the_encoding_of_its_page_and_a_path_in_utf_8() -> None:
    tree, text = open_page('<a href="/Käse?q=Käse&amp;r=чай">x</a>'.encode(), None)

    (link,) = extract_links(tree, text, b"", url=URL, encoding=lambda: "cp1252").links

    assert link == "https://shop.example/K%C3%A4se?q=K%E4se&r=%26%231095%3B%26%231072%3B%26%231081%3B"


def test_the_encoding_of_a_page_is_found_out_once_for_all_its_links() -> None:
    tree, text = open_page("".join(f'<a href="/é?q=é{number}">x</a>' for number in range(9)).encode(), None)
    encodings = iter(["cp1252"])  # finding it out reads the whole page

    links = extract_links(tree, text, b"", url=URL, encoding=lambda: next(encodings)).links

    assert links == tuple(f"https://shop.example/%C3%A9?q=%E9{number}" for number in range(9))


def test_other_pictures_or_rows_are_news() -> None:
    one, other = found('<img src="/1.jpg?x=1">Untitled'), found('<img src="/2.jpg">Untitled')

    assert one.text != other.text
    assert one.text == found('<img src="/1.jpg?x=2">Untitled').text
    assert one.text != found('<img src="/1.jpg">Untitled', records=b'{"price":"1"}').text


def test_a_sitemap_names_pages_and_an_index_names_sitemaps() -> None:
    sitemap = """<?xml version="1.0"?><urlset xmlns="http://www.sitemaps.org/schemas/sitemap/0.9"
        xmlns:image="http://www.google.com/schemas/sitemap-image/1.1"><url><loc> https://shop.example/1 </loc>
        <image:image><image:loc>https://shop.example/1.jpg</image:loc></image:image></url></urlset>"""
    index = "<sitemapindex><sitemap><loc>https://shop.example/books.xml.gz</loc></sitemap></sitemapindex>"

    assert found(sitemap) == Outlinks(links=("https://shop.example/1",))
    assert found(index) == Outlinks(sitemaps=("https://shop.example/books.xml.gz",))
    listed = found("https://shop.example/1\r\nhttps://shop.example/2\r\n", is_sitemap=True)
    assert listed == Outlinks(links=("https://shop.example/1", "https://shop.example/2"))


def test_a_sitemap_says_when_its_pages_changed_last() -> None:
    dates = ("2026-01-31", "2026-01-31T12:00:00+02:00", "2026-01-31T12:00:00Z", "yesterday", "")
    urls = "".join(f"<url><loc>/{n}</loc><lastmod>{date}</lastmod></url>" for n, date in enumerate(dates))

    listed = found(f"<?xml version='1.0'?><urlset>{urls}<url><loc>/last</loc></url></urlset>")

    assert len(listed.links) == 6
    assert listed.modified == (1769947200, 1769853600, 1769860800, 0, 0, 0)


def test_feeds_name_their_items() -> None:
    rss = """<rss><channel><link>https://shop.example/</link><item><link>https://shop.example/1</link>
        <guid isPermaLink="false">tag:1</guid></item><item><guid>https://shop.example/2</guid></item></channel></rss>"""
    atom = """<feed xmlns="http://www.w3.org/2005/Atom"><link rel="self" href="/feed"/><link rel="next" href="?p=2"/>
        <entry><link href="/3"/><id>urn:3</id></entry></feed>"""

    assert found(rss).links == ("https://shop.example/", "https://shop.example/1", "https://shop.example/2")
    assert found(atom).links == ("https://shop.example/books/?p=2", "https://shop.example/3")


def test_a_list_that_answers_with_a_page_names_nothing() -> None:
    assert found('<a href="https://shop.example/a">A</a>', is_sitemap=True).links == ()
    assert found("<rss><channel><item><guid>abc-123</guid></item></channel></rss>").links == ()


def test_what_other_directives_say_is_no_refusal() -> None:
    page = '<meta name="robots" content="index, max-image-preview:none"><a href="1">one</a>'

    assert found(page).links == ("https://shop.example/books/1",)


def test_many_names_and_long_numbers_break_nothing() -> None:
    many = "".join(f'<link rel="canonical" href="/{number}">' for number in range(40))

    assert len(found(many + "9" * 5_000, url="https://a.example/2031/5").names) == 2


def test_two_pages_are_one_where_text_and_rows_are_the_same() -> None:
    row = b'{"title":"A"}\n'
    one = found("<p>A</p><script>x=1</script>", url=f"{URL}?a=1", records=row)
    other = found("<p>A</p><script>x=2</script>", url=f"{URL}?a=2", records=row)
    differing = found("<p>A</p>", url=f"{URL}?a=3", records=b'{"title":"B"}\n')

    assert set(one.names) & set(other.names)
    assert not set(one.names) & set(differing.names)
    assert one.names[0] == f"{URL}?a=1"


@pytest.mark.parametrize("days", [range(1, 31), range(1, 29)])
def test_a_calendar_says_nothing_new(days: range) -> None:
    def said(month: str, number: int) -> str:
        grid = " ".join(f"<td>{day}</td>" for day in days)
        page = f"<h1>{month} 2031</h1>{grid}<p>no events</p>"
        return found(page, url=f"https://a.example/calendar/2031/{number}").text

    assert said("May", 5) == said("June", 6)


def test_an_archive_by_date_does() -> None:
    def said(day: int, degrees: int) -> str:
        return found(f"<h1>{day} May 2021</h1>max {degrees}", url=f"https://a.example/2021/5/{day}").text

    assert said(3, 23) != said(4, 25)


def test_the_rendering_time_does_not_make_pages_differ():
    one, other = (found(f"Tea. Generated in about 0.00{n}s", records=b'{"t":"Tea"}\n') for n in (5, 6))

    assert one.names == other.names
