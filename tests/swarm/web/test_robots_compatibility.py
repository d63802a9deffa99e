"""What other parsers of robots.txt stumbled over, or test: their cases in our words, each with where it was seen."""

from __future__ import annotations

import attrs
import pytest

from swarm.urls.canonical import canonical
from swarm.web.robots import RobotsRules, decode_robots, reduce_robots

SITE = "https://shop.example"


@attrs.frozen(kw_only=True)
class Case:
    """A robots.txt, and what our agent may ask for then."""

    source: str
    robots: bytes
    open: tuple[str, ...] = ()
    closed: tuple[str, ...] = ()
    crawl_delay_s: float | None = None


CASES = {
    "a delay for all before a group that is kept out": Case(
        source="google/robotstxt#51",
        robots=b"User-agent: *\nCrawl-delay: 10\n\nUser-agent: badbot\nDisallow: /\n\nUser-agent: *\nDisallow:\n",
        closed=("/", "/tea"),
        crawl_delay_s=10,
    ),
    "escaped wildcards are plain characters": Case(
        source="google/robotstxt#57",
        robots=b"User-agent: *\nDisallow: /list-%2A.html\nDisallow: /price-%24\n",
        closed=("/list-*.html", "/price-$"),
        open=("/list-1.html", "/price-9"),
    ),
    "three bytes of one character": Case(
        source="google/robotstxt, robots_test.cc, ID_Encoding",
        robots="User-agent: *\nDisallow: /\nAllow: /tee/茶\n".encode(),
        open=("/tee/%E8%8C%B6", "/tee/茶"),
        closed=("/tee/",),
    ),
    "lines that end in a carriage return": Case(
        source="google/robotstxt, robots_test.cc, ID_LinesNumbersAreCountedCorrectly",
        robots=b"User-Agent: otherbot\rAllow: /\rUser-Agent: *\r\r\rDisallow: /tea",
        closed=("/tea",),
        open=("/",),
    ),
    "an index page stands for its folder": Case(
        source="google/robotstxt, robots_test.cc, GoogleOnly_IndexHTMLisDirectory",
        robots=b"User-agent: *\nDisallow: /\nAllow: /tea/index.html\n",
        open=("/tea/", "/tea/index.html"),
        closed=("/tea/green", "/"),
    ),
    "a byte order mark before the first agent": Case(
        source="scrapy/scrapy#6195",
        robots=b"\xef\xbb\xbfUser-agent: *\r\nDisallow: /\r\n",
        closed=("/",),
    ),
    "a remark in Latin-1": Case(
        source="scrapy/scrapy#6292",
        robots=b"# Stra\xdfe\nUser-agent: *\nDisallow: /tea\n",
        closed=("/tea",),
        open=("/",),
    ),
    "a value that is escaped in the URL": Case(
        source="scrapy/protego#28",
        robots=b"User-agent: *\nDisallow: /tea/*sort=*price*\n",
        closed=("/tea/green?sort=%3Aprice%3Aup",),
        open=("/tea/green?sort=%3Aname",),
    ),
    "an escaped slash isn't a slash": Case(
        source="crawler-commons/crawler-commons#195",
        robots=b"User-agent: *\nDisallow: /*%2F*\n",
        closed=("/go/https:%2F%2Fshop.example",),
        open=("/go/on/",),
    ),
    "UTF-16": Case(
        source="seomoz/reppy, tests/test_robots.py, test_utf16_bom",
        robots="User-agent: task-swarm\nAllow: /tea\n\nUser-agent: *\nDisallow: /tea\n".encode("utf-16"),
        open=("/tea",),
    ),
    "rules for nobody": Case(
        source="seomoz/reppy#50",
        robots=b"Disallow: /tea\nSitemap: https://shop.example/map.xml\n",
        open=("/tea",),
    ),
    "a delay that is another agent's": Case(
        source="ropensci/robotstxt#48",
        robots=b"User-agent: *\nDisallow: /*/print$\nUser-agent: slow\nCrawl-delay: 10\nUser-agent: x\nDisallow: /\n",
        open=("/", "/tea/print/"),
        closed=("/tea/print",),
    ),
}


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_what_others_stumbled_over(case: Case) -> None:
    rules = RobotsRules(reduce_robots(decode_robots(case.robots)))

    assert [path for path in case.open if not rules.allowed(canonical(SITE + path))] == []
    assert [path for path in case.closed if rules.allowed(canonical(SITE + path))] == []
    assert rules.crawl_delay_s == case.crawl_delay_s
