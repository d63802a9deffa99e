"""A learned row selector keeps the records that lack a field on later pages, or the job's report counts them."""

import orjson
import trio

from swarm.content.manifest import UrlOutcome
from swarm.crawler.by_example.job import learn_selectors
from swarm.crawler.jobs.definition import JobDefinition
from swarm.crawler.parsing.parser import open_parser
from swarm.crawler.reports.builder import ReportBuilder
from swarm.web.capture import Capture
from tests.sites import open_site, reply
from tests.swarm.crawler.reports.jobs import JOB, build_result

NAMES = [f"{colour} {thing}" for colour in ("Amber", "Green", "White", "Black") for thing in ("pot", "cup", "jar")]
CATEGORIES = "".join(f"<li class=item><h3>{name}</h3></li>" for name in ("Teas", "Gifts"))
HTML = {"content-type": "text/html"}


def build_list(frame, sold_out=()):
    cards = []
    for number, name in enumerate(NAMES):
        offer = f"<a href=/p/{number}><img src=/{number}.jpg></a><span class=price>${number}.50</span>"
        cards.append(f"<li class=item><h3>{name}</h3>{'' if name in sold_out else offer}</li>")
    return {
        "/shop": frame.format("".join(cards[:6])) + "<a rel=next href=/shop/page/2>Next</a>",
        "/shop/page/2": frame.format("".join(cards[6:])),
    }


def learn(pages):
    options = {"example": {"name": "Green pot", "price": "3.50"}, "next": "a[rel=next]::attr(href)"}
    with open_site({path: reply(html.encode(), headers=HTML) for path, html in pages.items()}) as site:
        urls = [f"{site.url}/shop"]
        job = JobDefinition("crawl", urls, options | {"allow_private": True, "rate_per_s": 0})
        return learn_selectors(job, urls, None)


async def run_job(job, pages):
    """Return the names that a job finds, and its finding on the elements that it left out."""
    names = []
    builder = ReportBuilder(JOB)
    async with open_parser(max_processes=1) as parser:
        for path, html in pages.items():
            url = f"https://shop.example{path}"
            page = Capture(url=url, final_url=url, status=200, headers=HTML, body=html.encode(), charset=None, took_s=0)
            parsed = await parser.extract(page, job["extract"], each=job["each"])
            names += [orjson.loads(line)["name"] for line in parsed.records.splitlines()]
            builder.add(build_result(url, page=UrlOutcome(url, record_count=parsed.count, losses=parsed.losses)))
    builder.add(build_result("https://shop.example/p/1", role="detail"))  # the row selector does not apply to it
    builder.inspect(job.spec, {})
    return names, builder.build().find("excluded_elements")


def test_records_are_told_from_a_menu_by_their_container():
    pages = build_list(f"<nav><ul>{CATEGORIES}</ul></nav><ul>{{}}</ul>", sold_out=["Black pot"])

    learned = learn(pages)

    assert trio.run(run_job, learned.job, pages) == (NAMES, None)
    assert not learned.warnings


def test_excluded_elements_are_counted_unless_every_page_has_them():
    frame = f"<ul>{CATEGORIES}{{}}</ul>"
    pages = build_list(frame)
    learned = learn(pages)

    assert learned.report[2] == "--each leaves out every .item that contains none of these: a, img, span"
    assert not learned.warnings
    assert trio.run(run_job, learned.job, pages) == (NAMES, None)

    names, finding = trio.run(run_job, learned.job, build_list(frame, sold_out=["White pot", "Black pot"]))
    assert len(names) + finding.count == len(NAMES)
    assert finding.message.startswith("2 elements gave no row")
    assert finding.example == "https://shop.example/shop/page/2"


def test_the_report_names_no_parts_if_the_selector_needs_none():
    assert "leaves out" not in "".join(learn(build_list("<ul>{}</ul>")).report)
