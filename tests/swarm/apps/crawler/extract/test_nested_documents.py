"""Shadow trees, inline frames and SVG links, which a browser shows without JavaScript."""

from html import escape

import pytest

from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.links import extract_links
from swarm.apps.crawler.extract.parse import extract

URL = "https://shop.example/"


def read(html, field):
    return extract(html.encode(), "utf-8", {"value": field}, base_url=URL)[0]["value"]


def list_links(html):
    return [link.removeprefix(URL) for link in extract_links(HtmlPage(html), html, b"", url=URL).links]


def host(shadow, light="", *, tag="x-card", mode="open"):
    return f"<{tag}><template shadowrootmode={mode}>{shadow}</template>{light}</{tag}>"


def frame(document, attributes=""):
    return f'<iframe {attributes} srcdoc="{escape(document)}"></iframe>'


@pytest.mark.parametrize(
    ("html", "text"),
    [
        (host("a <slot></slot> c", "b"), "a b c"),
        (host("a", "unassigned", mode="CLOSED"), "a"),
        (host("<slot name=x></slot> <slot></slot> <slot name=x>c</slot>", "b<i slot=x>a</i><i slot=y>no</i>"), "a b c"),
        (host("<slot>fallback</slot>", "<!-- comment -->"), "fallback"),
        (host("<slot>fallback</slot>a", " "), "a"),
        (host(host("a <slot name=in></slot>", "<slot name=out slot=in></slot>"), "<i slot=out>b</i>"), "a b"),
        (host("a <slot></slot>", host("b")), "a b"),
        (host("a <slot></slot>", "<template shadowrootmode=open>second</template>"), "a"),
        (host("inert", "a", mode="other"), "a"),
        (host("inert", "a", tag="b"), "a"),
        (f"<template>{host('inert')}</template>a", "a"),
    ],
)
def test_text_is_what_a_browser_shows(html, text):
    assert read(f"<body>{html}", "body text:") == text


def test_selectors_and_markdown_read_a_shadow_tree():
    page = "<main>" + host("<style>b {}</style><b class=price>€<slot></slot></b> <a href=/p/4>Jug</a>", "4.50")

    for field in (".price::text", "x-card ::text", "//b/text()"):
        assert read(page, field) == "€4.50"
    assert read(page, "markdown:") == f"**€4.50** [Jug]({URL}p/4)"
    assert read(page, "template a::text") == "Jug"


def test_a_hosts_unassigned_children_keep_their_links_and_data():
    page = host("<a href=/shown>a</a>", '<a href=/spare>b</a><script type=application/ld+json>{"@type":"Tea"}</script>')

    assert list_links(page) == ["shown", "spare"]
    assert read(page, 'jsonld:Tea[0]."@type"') == "Tea"


def test_an_inline_frame_adds_its_content_but_not_its_metadata():
    document = "<meta name=robots content=nofollow><base href=/other/><p>Terms of <a href=/sale>sale</a></p>"
    page = f"<main><h1>Tea</h1>{frame(document)}<a href=next>Next</a>"

    assert f"Terms of [sale]({URL}sale)" in read(page, "markdown:")
    assert f"Terms of [sale]({URL}sale)" in read(page, "main markdown:")
    assert list_links(page) == ["next", "sale"]
    assert read(page, "iframe::attr(srcdoc)") == document


def test_selectors_do_not_match_inside_a_frame():
    page = frame("<h1>Ad</h1>") + "<h1>Real</h1>"

    assert [read(page, field) for field in ("h1::text", "//h1/text()", "h1::text all:")] == ["Real", "Real", ["Real"]]


def test_nested_frames_have_markdown_and_links():
    inner = frame(host("<a href=/b>b</a>"))
    page = "<main>" + host(frame(f"<title>no</title><p>a</p>{inner}")) + frame("no", "hidden")

    assert read(page, "markdown:") == f"a\n\n[b]({URL}b)"
    assert list_links(page) == ["b"]


def test_svg_links_are_found():
    page = '<svg><a xlink:href="/r/1"/><a xlink:href="/old" href="/r/2"/><use xlink:href="/icons.svg#a"/></svg>'

    assert list_links(page) == ["r/1", "r/2"]
