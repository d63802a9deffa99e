"""A learned row selector keeps the records that lack a field on later pages, or a warning says that it may not."""

import pytest

from harness.sites import open_site, reply
from swarm.apps.crawler.by_example.job import learn_selectors
from swarm.apps.crawler.extract.parse import extract
from swarm.apps.crawler.jobs.definition import JobDefinition

NAMES = [f"{colour} {thing}" for colour in ("Amber", "Green", "White", "Black") for thing in ("pot", "cup", "jar")]
CATEGORIES = "".join(f"<li class=item><h3>{name}</h3></li>" for name in ("Teas", "Gifts"))


def learn(frame, sold_out, messages="warnings"):
    """Return the names that the learned selectors find on a list of two pages, and the warnings."""
    cards = []
    for number, name in enumerate(NAMES):
        offer = f"<a href=/p/{number}><img src=/{number}.jpg></a><span class=price>${number}.50</span>"
        cards.append(f"<li class=item><h3>{name}</h3>{'' if name == sold_out else offer}</li>")
    pages = {
        "/shop": frame.format("".join(cards[:6])) + "<a rel=next href=/shop/page/2>Next</a>",
        "/shop/page/2": frame.format("".join(cards[6:])),
    }
    routes = {path: reply(html.encode(), headers={"Content-Type": "text/html"}) for path, html in pages.items()}
    options = {"example": {"name": "Green pot", "price": "3.50"}, "next": "a[rel=next]::attr(href)"}
    with open_site(routes) as site:
        urls = [f"{site.url}/shop"]
        job = JobDefinition("crawl", urls, options | {"allow_private": True, "rate_per_s": 0})
        learned = learn_selectors(job, urls, None)
    fields = learned.job["extract"]
    rows = [
        row
        for html in pages.values()
        for row in extract(html.encode(), None, fields, base_url=site.url, each=learned.job["each"])
    ]
    return [row["name"] for row in rows], getattr(learned, messages)


def test_records_are_told_from_a_menu_by_their_container():
    assert learn(f"<nav><ul>{CATEGORIES}</ul></nav><ul>{{}}</ul>", sold_out="Black pot") == (NAMES, [])


@pytest.mark.slow
def test_an_excluded_element_gives_a_warning_unless_the_first_page_has_it_too():
    frame = f"<ul>{CATEGORIES}{{}}</ul>"

    assert learn(frame, sold_out=None) == (NAMES, [])
    _, (warning,) = learn(frame, sold_out="Black pot")
    assert "leaves out elements that may be rows" in warning
    assert "/shop/page/2" in warning


@pytest.mark.slow
def test_the_report_says_if_the_selector_needs_certain_parts():
    _, report = learn(f"<ul>{CATEGORIES}{{}}</ul>", sold_out=None, messages="report")
    assert report[2] == "--each leaves out every .item that contains none of these: a, img, span"
    _, report = learn("<ul>{}</ul>", sold_out=None, messages="report")
    assert "leaves out" not in "".join(report)
