"""Cases adapted from the bug reports and tests of other robots.txt parsers."""

from __future__ import annotations

import attrs
import pytest

from swarm.apps.crawler.web.robots import RobotsRules, decode_robots, reduce_robots
from swarm.system.net.urls import canonical

SITE = "https://shop.example"


@attrs.frozen(kw_only=True)
class Case:
    """A robots.txt with the paths that it allows and disallows."""

    source: str
    robots: bytes
    allowed: tuple[str, ...] = ()
    disallowed: tuple[str, ...] = ()
    crawl_delay_s: float | None = None


CASES = {
    "crawl delay before another agent's rules": Case(
        source="google/robotstxt#51",
        robots=b"User-agent: *\nCrawl-delay: 10\n\nUser-agent: badbot\nDisallow: /\n\nUser-agent: *\nDisallow:\n",
        disallowed=("/", "/tea"),
        crawl_delay_s=10,
    ),
    "escaped wildcards are plain characters": Case(
        source="google/robotstxt#57",
        robots=b"User-agent: *\nDisallow: /list-%2A.html\nDisallow: /price-%24\n",
        disallowed=("/list-*.html", "/price-$"),
        allowed=("/list-1.html", "/price-9"),
    ),
    "three bytes of one character": Case(
        source="google/robotstxt, robots_test.cc, ID_Encoding",
        robots="User-agent: *\nDisallow: /\nAllow: /tee/茶\n".encode(),
        allowed=("/tee/%E8%8C%B6", "/tee/茶"),
        disallowed=("/tee/",),
    ),
    "lines that end in a carriage return": Case(
        source="google/robotstxt, robots_test.cc, ID_LinesNumbersAreCountedCorrectly",
        robots=b"User-Agent: otherbot\rAllow: /\rUser-Agent: *\r\r\rDisallow: /tea",
        disallowed=("/tea",),
        allowed=("/",),
    ),
    "an index page stands for its folder": Case(
        source="google/robotstxt, robots_test.cc, GoogleOnly_IndexHTMLisDirectory",
        robots=b"User-agent: *\nDisallow: /\nAllow: /tea/index.html\n",
        allowed=("/tea/", "/tea/index.html"),
        disallowed=("/tea/green", "/"),
    ),
    "a byte order mark before the first agent": Case(
        source="scrapy/scrapy#6195",
        robots=b"\xef\xbb\xbfUser-agent: *\r\nDisallow: /\r\n",
        disallowed=("/",),
    ),
    "a comment in Latin-1": Case(
        source="scrapy/scrapy#6292",
        robots=b"# Stra\xdfe\nUser-agent: *\nDisallow: /tea\n",
        disallowed=("/tea",),
        allowed=("/",),
    ),
    "a value that is escaped in the URL": Case(
        source="scrapy/protego#28",
        robots=b"User-agent: *\nDisallow: /tea/*sort=*price*\n",
        disallowed=("/tea/green?sort=%3Aprice%3Aup",),
        allowed=("/tea/green?sort=%3Aname",),
    ),
    "an escaped slash isn't a slash": Case(
        source="crawler-commons/crawler-commons#195",
        robots=b"User-agent: *\nDisallow: /*%2F*\n",
        disallowed=("/go/https:%2F%2Fshop.example",),
        allowed=("/go/on/",),
    ),
    "UTF-16": Case(
        source="seomoz/reppy, tests/test_robots.py, test_utf16_bom",
        robots="User-agent: task-swarm\nAllow: /tea\n\nUser-agent: *\nDisallow: /tea\n".encode("utf-16"),
        allowed=("/tea",),
    ),
    "rules without a user agent": Case(
        source="seomoz/reppy#50",
        robots=b"Disallow: /tea\nSitemap: https://shop.example/map.xml\n",
        allowed=("/tea",),
    ),
    "another agent's crawl delay": Case(
        source="ropensci/robotstxt#48",
        robots=b"User-agent: *\nDisallow: /*/print$\nUser-agent: slow\nCrawl-delay: 10\nUser-agent: x\nDisallow: /\n",
        allowed=("/", "/tea/print/"),
        disallowed=("/tea/print",),
    ),
}


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_known_edge_case(case: Case) -> None:
    rules = RobotsRules(reduce_robots(decode_robots(case.robots)))

    assert [path for path in case.allowed if not rules.allowed(canonical(SITE + path))] == []
    assert [path for path in case.disallowed if rules.allowed(canonical(SITE + path))] == []
    assert rules.crawl_delay_s == case.crawl_delay_s
