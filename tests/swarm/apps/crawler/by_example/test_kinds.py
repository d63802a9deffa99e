"""A crawl with examples returns only pages of the example's kind."""

import json

import pytest

from harness.sites import open_site, reply
from swarm.apps.crawler.by_example.job import learn_selectors
from swarm.apps.crawler.extract.parse import extract
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.links.scope import matches
from swarm.cli.base import run
from swarm.cli.commands import cli

pytestmark = pytest.mark.slow

HTML = {"Content-Type": "text/html; charset=utf-8"}
LOCAL = {"allow_private": True, "rate_per_s": 0}
PRICES = {"Assam": "12.50", "Bancha": "9.90", "Ceylon": "7.20", "Dooars": "8.10", "Earl": "6.30", "Fujian": None}
TEMPLATES = {
    "bare": "<h1>{name}</h1>{price}",
    "wrapped": "<div class='row product'><div class=row><h1>{name}</h1>{price}</div><p>Loose leaves</div>",
    "beside": "<h1>{name}</h1>{price}<div class=brewing>Three minutes</div>",
}


def build_shop(template, path, prices=PRICES):
    """Build a shop whose category has a heading and prices too. ``path`` formats the path of each product."""
    paths = {name: path(name, number) for number, name in enumerate(prices)}
    cards = "".join(f"<li><a href={paths[name]}>{name}</a> <span class=price>1.00</span>" for name in prices)
    bodies = {"/": f"<h1>Shop</h1><ul>{cards}</ul>", "/teas": f"<h1>Teas</h1><ul>{cards}</ul>"}
    bodies |= {"/contact": "<h1>Contact</h1>", "/terms": "<h1>Terms</h1><p>None"}
    for name, price in prices.items():
        bodies[paths[name]] = TEMPLATES[template].format(
            name=name, price=f"<span class=price>{price}</span>" if price else ""
        )
    menu = "<nav><a href=/>Home</a> <a href=/teas>All</a> <a href=/contact>Mail</a> <a href=/terms>Law</a></nav>"
    return {path: f"<!doctype html>{menu}<main>{body}</main>".encode() for path, body in bodies.items()}, paths["Assam"]


def learn(bodies, start, examples=None, **options):
    """Return the learned job, and the names in the rows that it gives on the whole site."""
    with open_site({path: reply(body, headers=HTML) for path, body in bodies.items()}) as site:
        values = {"example": examples or {"name": "Assam", "price": "12.50"}, **LOCAL, **options}
        learned = learn_selectors(JobDefinition("crawl", [site.url + start], values), [site.url + start], None)
    job, names = learned.job, set()
    for path, body in bodies.items():
        if not job["extract_from"] or matches(site.url + path, tuple(job["extract_from"])):
            rows = extract(body, None, job["extract"], base_url=site.url, each=job["each"])
            names.update(row["name"] for row in rows if any(row.values()))
    return learned, names


def in_section(name, number):
    return f"/p/{name}"


def in_own_section(name, number):
    return f"/{name}/tea"


def numbered(name, number):
    return f"/item-{number}"


def flat(name, number):
    return f"/{name}"


@pytest.mark.parametrize(
    ("template", "path"),
    [
        *(("bare", path) for path in (in_section, in_own_section, numbered)),
        *(("wrapped", path) for path in (in_section, in_own_section, flat)),
        ("beside", flat),
    ],
)
def test_every_product_and_no_other_page_gives_a_row(template, path):
    learned, names = learn(*build_shop(template, path))

    assert names == set(PRICES)
    assert not any("another kind" in warning for warning in learned.warnings)


@pytest.mark.parametrize("template", ["bare", "wrapped"])
def test_a_sampled_product_without_a_price_keeps_its_row(template):
    prices = {"Assam": "12.50", "Fujian": None} | PRICES

    assert learn(*build_shop(template, in_section, prices))[1] == set(PRICES)


def test_a_single_example_gives_pages_of_its_kind():
    assert learn(*build_shop("wrapped", in_section), {"name": "Assam"})[1] == set(PRICES)


@pytest.mark.parametrize("byline", ["<time>{}</time>", "<ul><li>Ann<li>{}</ul>"])
def test_lists_that_repeat_the_template_of_a_post_give_no_rows(byline):
    def show(name, heading):
        link = f"<h1><a href={paths[name]}>{name}</a></h1>"
        header = byline.format(dates[name]) + (heading or link)
        return f"<article class=post>{header}<div class=text><p>Leaves</div></article>"

    dates = {name: f"{1998 + number}-05-01" for number, name in enumerate(PRICES)}
    paths = {name: f"/{date[:4]}/05/{name}" for name, date in dates.items()}
    lists = {"/": [*PRICES][:5], "/page/2": ["Fujian"], "/tags/tea/2": ["Dooars", "Earl"]}
    bodies = {path: "".join(show(name, "") for name in names) for path, names in lists.items()}
    bodies |= {paths[name]: show(name, f"<h1>{name}</h1>") for name in PRICES}
    menu = f"<nav><a href=/>Home</a> <a href={paths['Bancha']}>Latest</a></nav>"
    bodies = {path: f"<!doctype html>{menu}<main>{body}</main>".encode() for path, body in bodies.items()}

    job = learn(bodies, paths["Assam"], {"name": "Assam", "date": dates["Assam"]})[0].job

    globs = tuple(job["extract_from"])
    assert {path for path in bodies if matches(f"http://blog.example{path}", globs)} == set(paths.values())


def test_lists_that_share_the_layout_of_a_section_with_its_posts_give_no_rows():
    def show(content):
        menu = "<aside class=recent><a href=/blog>All</a><a href=/help>Help</a></aside>"
        return f"<div class=blog>{menu}<main class=wide>{content}"

    byline = "<b class=author>By Ann {}</b>".format
    bodies = {f"/blog/{name}": show(f"<article><h1>{name}</h1>{byline(name[0])}</article>") for name in PRICES}
    teasers = (
        f"<article class=gap><h2><a href=/blog/{name}>{name}</a></h2>{byline(name[0])}</article>" for name in PRICES
    )
    bodies |= {"/blog": show("".join(teasers)), "/help": "<p>Write to us"}
    bodies = {path: body.encode() for path, body in bodies.items()}

    assert learn(bodies, "/blog/Assam", {"name": "Assam", "author": "By Ann A"})[1] == set(PRICES)


def test_no_row_is_lost_if_the_kinds_cannot_be_told_apart():
    learned, names = learn(*build_shop("bare", flat))

    assert names > set(PRICES)
    assert "looks like another kind of page" in learned.warnings[-1]
    assert "--require" not in learned.warnings[-1]


def test_the_users_choice_of_pages_is_kept():
    learned, _ = learn(*build_shop("wrapped", in_section), extract_from=["/p/*", "/contact"])

    assert learned.job["each"] is None
    assert list(learned.job["extract_from"]) == ["/p/*", "/contact"]


@pytest.mark.slow
@pytest.mark.parametrize(("template", "option"), [("bare", "--extract-from"), ("beside", "--each")])
def test_a_crawl_counts_the_pages_that_it_left_out(template, option, tmp_path, monkeypatch, capsys):
    for name in ("CONFIG", "DATA", "STATE"):
        monkeypatch.setenv(f"XDG_{name}_HOME", str(tmp_path / name))
    bodies, start = build_shop(template, in_section if template == "bare" else flat)
    with open_site({path: reply(body, headers=HTML) for path, body in bodies.items()}) as site:
        examples = ("--example", "name=Assam", "--example", "price=12.50")
        run(cli, ("crawl", site.url + start, *examples, "--allow-private", "on", "--rate", "0"), program="swarm")
    out, err = capsys.readouterr()
    err = " ".join(err.split())

    rows = {row["name"]: row["price"] for row in map(json.loads, out.splitlines())}
    assert rows == {name: price and float(price) for name, price in PRICES.items()}
    assert "4 pages left out" in err
    assert f"without {option}" in err
    assert "Complete." in err


def build_blog(card, post):
    """Build two lists of posts, and the page of each post."""
    dates = {name: f"May {number}, 2024" for number, name in enumerate(PRICES, 1)}
    cards = [card.format(name=name, date=date) for name, date in dates.items()]
    bodies = {"/blog/": "".join(cards[:4]) + "<a href=/blog/page/2/>Older</a>", "/blog/page/2/": "".join(cards[4:])}
    bodies |= {f"/posts/{name}/": post.format(name=name, date=date) for name, date in dates.items()}
    return {path: f"<!doctype html><nav><a href=/blog/>Blog</a></nav>{body}".encode() for path, body in bodies.items()}


TEASER = "<time>{date}</time><h2><a class=link href=/posts/{name}/>{name}</a></h2><p>Notes on a pot of {name}</p>"
POST = "<div class=post><time>{date}</time></div><section class=text><h1>{name}</h1><p>Leaves</p></section>"
LISTED = {"name": "Bancha", "date": "May 2, 2024"}


def test_a_row_selector_leaves_out_the_pages_of_its_items():
    bodies = build_blog(f"<article class='post excerpt'>{TEASER}</article>", POST)

    learned, names = learn(bodies, "/blog/", LISTED)

    assert names == set(PRICES)
    assert "--each leaves out pages of other kinds" in learned.report[2]
    assert not learned.warnings


def test_rows_of_another_template_are_reported_if_no_selector_leaves_them_out():
    learned, names = learn(build_blog(f"<div class=post>{TEASER}</div>", POST), "/blog/", LISTED)

    assert names == {*PRICES, None}
    (warning,) = learned.warnings
    assert "/posts/" in warning
    assert "looks like another kind of page" in warning


def test_the_check_does_not_count_pages_that_are_left_out():
    def show(name, tags=""):
        heading = f"<h1 class=title><a class=link href=/{name}/>{name}</a></h1>"
        return f"<article class=entry>{heading}<p class=meta><b class=by>Ann {name}</b></p>{tags}</article>"

    bodies = {"/": show("Bancha") + show("Ceylon"), "/help": "<form class=contact><input></form>"}
    bodies |= {f"/{name}/": show(name, f"<i class=topic>Tea {name}</i><hr class=end>") for name in [*PRICES][:3]}
    menu = "<nav><a href=/>Home</a> <a href=/help>Help</a></nav>"
    bodies = {path: f"<!doctype html>{menu}{body}".encode() for path, body in bodies.items()}

    learned, _ = learn(bodies, "/Assam/", {"name": "Assam", "author": "Ann Assam", "topic": "Tea Assam"})

    assert "leaves out pages of other kinds" in learned.report[2]
    assert any(line.startswith("  topic: found in 2 of 2 pages") for line in learned.report)


def test_lists_below_the_same_heading_as_a_post_give_no_rows():
    def show(title, content):
        frame = "".join(f"<div class=frame-{letter}></div>" for letter in "abcdefghijkl")
        return f"<nav><a href=/blog/>Blog</a><a href=/login>Log in</a></nav>{frame}<h1>{title}</h1><main>{content}"

    def show_list(names):
        teasers = (f"<h2><a href=/blog/{name}/>{name}</a></h2>{byline(name)}" for name in names)
        return show("Blog", "".join(teasers) + "<a href=/blog/by/ann/>Ann</a><a href=/blog/by/bo/>Bo</a>")

    byline = "<h6 class=meta>By <i>Ann {0[0]}</i></h6>".format
    bodies = {f"/blog/{name}/": show(name, f"{byline(name)}<p>Leaves</p><hr class=share>") for name in PRICES}
    bodies |= {"/blog/": show_list(PRICES), "/blog/by/ann/": show_list([*PRICES][1:]), "/login": "<form><input>"}
    bodies["/blog/by/bo/"] = show_list(["Assam"])
    bodies = {path: body.encode() for path, body in bodies.items()}

    learned, names = learn(bodies, "/blog/Assam/", {"name": "Assam", "author": "Ann A"})

    assert names == set(PRICES)
    assert not learned.warnings


def test_a_post_with_several_authors_is_not_a_list():
    def show(name):
        authors = "".join(f"<i>{author} {name}</i>" for author in ("Ann", "Bo", "Cy")[: 1 if name == "Assam" else 3])
        return f"<nav><a href=/>Home</a></nav><div class=post><h1>{name}</h1><p class=meta>{authors}</p></div>"

    bodies = {f"/{name}": show(name) for name in PRICES}
    bodies["/"] = "<h1>Blog</h1>" + "".join(f"<a href={path}>Read</a>" for path in bodies)
    bodies = {path: body.encode() for path, body in bodies.items()}

    assert learn(bodies, "/Assam", {"name": "Assam", "author": "Ann Assam"})[1] == set(PRICES)


@pytest.mark.parametrize("path", [flat, in_own_section])
def test_a_product_with_more_specifications_is_not_a_list(path):
    def show(name):
        rows = "<tr><th>Origin<td>India" * 3 if name in ("Ceylon", "Earl") else ""
        note = "" if rows else "<p class=plain>No details</p>"
        return f"<div class=product><h1>{name}</h1><table><tr><th>Price<td>{PRICES[name]}{rows}</table>{note}</div>"

    bodies = {path(name, 0): f"<nav><a href=/>Home</a></nav>{show(name)}" for name in PRICES}
    bodies["/"] = "<h1>Shop</h1>" + "".join(f"<a href={link}>See</a>" for link in bodies)

    assert learn({link: body.encode() for link, body in bodies.items()}, path("Assam", 0))[1] == set(PRICES)
