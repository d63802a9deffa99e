"""Jobs with examples: learning on the start page, checking on similar pages, and crawling."""

import pytest

import swarm as swarm_package
from harness.sites import open_site, reply
from swarm.apps.crawler.by_example.job import learn_selectors
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.client.jobs.validation import InvalidOption
from swarm.content.request_options import read_options

HTML = {"Content-Type": "text/html; charset=utf-8"}
EXAMPLES = {"name": "GREEN TEA", "price": "12.50"}
FIELDS = {"name": "main h1 text:", "price": ".amount number:"}
LOCAL = {"allow_private": True, "rate_per_s": 0}


def product(name, price, offer=""):
    links = '<a href="/">Shop</a> <a href="/p/leave">Log out</a> <a href="/p/secret">Secret</a>'
    return reply(f'{links}<main><h1>{name}</h1>{offer}<p class="amount">{price} €</p></main>'.encode(), headers=HTML)


@pytest.fixture
def pages():
    return {
        "/robots.txt": reply(b"User-agent: *\nDisallow: /p/secret"),
        "/": reply(b'<h1>Shop</h1><a href="/p/green">1</a><a href="/p/black">2</a><a href="/p/white">3</a>', 200, HTML),
        # Judging by this page alone, the offer is the better match.
        "/p/green": product("Green tea", "12,50", '<p itemprop="lowest">12,50 €</p>'),
        "/p/black": product("Black tea", "9,90"),
        "/p/white": product("White tea", "20,00"),
    }


@pytest.fixture
def site(pages):
    with open_site(pages) as served:
        yield served


@pytest.mark.slow
def test_selectors_are_checked_on_similar_pages(site):
    url = f"{site.url}/p/green"
    job = JobDefinition("crawl", [url], {"example": EXAMPLES, "extract": {"link": "a::text"}, **LOCAL})
    learned = learn_selectors(job, [url], read_options({"cookies": {"session": "1"}}))

    assert learned.job.spec == {"extract": {**FIELDS, "link": "a::text"}}
    assert learned.report[2:5] == [
        f"checked on {site.url}/p/white, {site.url}/p/black:",
        "  name: found in 2 of 2 pages, such as 'Black tea'",
        "  price: found in 2 of 2 pages, such as 9.9",
    ]
    assert "robots.txt" in learned.report[5]
    assert learned.warnings == []
    assert site.paths == ["/robots.txt", "/p/green", "/", "/p/white", "/p/black"]
    assert {request.headers["cookie"] for request in site.requests[1:]} == {"session=1"}


@pytest.mark.parametrize(
    ("path", "hint"), [("/app", "to run its scripts, add --render auto"), ("/p/green", "copy each value from")]
)
def test_rendering_is_suggested_for_the_page_and_not_for_the_words_of_an_example(site, pages, path, hint):
    pages["/app"] = reply(b'<div id="app"></div><script src="/app.js"></script>', headers=HTML)
    url = site.url + path
    job = JobDefinition("crawl", [url], {"example": {"name": "Learning JavaScript"}, **LOCAL})
    with pytest.raises(InvalidOption) as error:
        learn_selectors(job, [url], None)
    assert error.value.hint.startswith(hint)


def test_a_cell_of_a_grid_is_selected_by_its_column(site, pages):
    cell = '<div class="cell" role="gridcell" grid-field="{}">{}</div><span class="handle"></span>'
    rows = (cell.format("a", f"Tea {number}") + cell.format("b", f"K-{number}") for number in range(5))
    pages["/grid"] = reply("".join(f'<div class="line">{row}</div>' for row in rows).encode(), headers=HTML)
    url = f"{site.url}/grid"
    job = JobDefinition("crawl", [url], {"example": {"name": "Tea 1", "sku": "K-1"}, **LOCAL})
    learned = learn_selectors(job, [url], None)

    assert learned.job.spec["extract"] == {"name": '[grid-field="a"] text:', "sku": '[grid-field="b"] text:'}
    assert learned.warnings == []


@pytest.mark.slow
def test_a_field_that_most_similar_pages_lack_gets_a_warning(site, pages):
    for name in ("green", "red"):
        pages[f"/p/{name}"] = product(name, "1,00", "<i class=stock>In stock</i>")
    urls = [f"{site.url}/p/{name}" for name in ("green", "red")]
    job = JobDefinition("crawl", urls, {"example": {"name": "green", "price": "1", "stock": "In stock"}, **LOCAL})

    assert learn_selectors(job, urls, None).warnings == ["stock was not found in most of the checked pages"]


def test_selectors_that_miss_the_users_other_page_get_a_warning(site, pages):
    pages["/a"], pages["/b"] = (reply(text, headers=HTML) for text in (b"<p class=pub>By Ann", b"<p class=pub>Von Bo"))
    urls = [f"{site.url}/a", f"{site.url}/b"]
    job = JobDefinition("crawl", urls, {"example": {"author": "Ann"}, **LOCAL})

    assert f"the selectors miss most fields on {site.url}/b" in learn_selectors(job, urls, None).warnings[0]


@pytest.mark.parametrize("split", [2, 4], ids=["unequal", "equal"])
@pytest.mark.parametrize("name", "AB")
def test_items_that_cannot_be_told_apart_get_a_warning(site, pages, split, name):
    items = [f"<p>Tea {letter}</p><p>Grown in {letter}land</p>" for letter in "ABCDEFGH"]
    sections = (f"<div class=section><h2>Teas</h2>{''.join(part)}</div>" for part in (items[:split], items[split:]))
    pages["/teas"] = reply("".join(sections).encode(), headers=HTML)
    url = f"{site.url}/teas"
    job = JobDefinition("crawl", [url], {"example": {"name": f"Tea {name}", "origin": f"Grown in {name}land"}, **LOCAL})

    assert "a row seems to have several items" in learn_selectors(job, [url], None, check=False).warnings[-1]


def test_a_page_that_only_the_worst_candidates_match_is_not_similar(site, pages):
    table = "<table class=form><tr><th>{}<td>{}<tr><th>{}<td>{}</table><a href=/note7>Note</a>"
    pages["/ticket3"] = reply(table.format("Title", "Leaking pot", "Status", "open").encode(), headers=HTML)
    pages["/note7"] = reply(table.format("Author", "Ann", "Date", "today").encode(), headers=HTML)
    url = f"{site.url}/ticket3"
    job = JobDefinition("crawl", [url], {"example": {"title": "Leaking pot", "status": "open"}, **LOCAL})
    learned = learn_selectors(job, [url], None)

    assert f"  skipped {site.url}/note7: it does not have most of the fields" in learned.report
    assert learned.warnings == []


@pytest.mark.slow
def test_a_resumed_crawl_keeps_its_selectors(site, pages, tmp_path, monkeypatch):
    for name in ("CONFIG", "DATA", "STATE"):
        monkeypatch.setenv(f"XDG_{name}_HOME", str(tmp_path / name))

    def crawl():
        return swarm_package.crawl(f"{site.url}/p/green", resumable=True, options={"example": EXAMPLES}, **LOCAL)

    interrupted = crawl()
    next(interrupted)
    interrupted.close()
    pages["/p/green"] = reply(status=410)

    assert {row["name"]: row["price"] for row in crawl()} == {"Green tea": 12.5, "Black tea": 9.9, "White tea": 20.0}


def test_a_job_file_reports_why_it_cannot_learn(site, swarm, tmp_path):
    (tmp_path / "shop.toml").write_text(f'urls = ["{site.url}/p/green"]\nscope = "page"\nexample.name = "Grean tea"')

    refused = swarm("run", "shop.toml")
    assert "pass --allow-private to crawl" in refused.err
    assert site.paths == []

    misspelled = swarm("run", "shop.toml", "--allow-private", "on")
    assert misspelled.code == 2
    assert "name=Grean tea is not on the page; the closest text is 'Green tea'" in misspelled.err


def test_invalid_options_are_rejected_before_any_request(site, swarm):
    result = swarm("crawl", site.url, "--example", "name=Tea", "-e", "name=h1", "--allow-private", "on")

    assert "the field name is given in both --example and --extract" in result.err
    assert site.paths == []
