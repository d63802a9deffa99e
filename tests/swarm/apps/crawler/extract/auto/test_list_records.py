"""``--auto list`` and ``--example`` find the same records, by comparing them with each other."""

import pytest

from tests.swarm.apps.crawler.extract.auto.test_lists import read_values, titles_of
from tests.swarm.apps.crawler.extract.learning.test_examples import learn

NAMES = [f"Tea {letter}" for letter in "ABCDEFGH"]
POST = (
    "<article class={kind}><header><h2>{name}</h2></header><div class=summary><p>Notes on the harvest.</div>"
    "<footer><span>May {n}, 2024</span></footer><a class=entry-link href=/posts/{n}/></a></article>"
)
ENTRY = "<li><a href=/m/{n}>{name}</a> <span>May {n}, 2024</span>"
TILE = "<div class=tile><img src=/{n}.jpg><h3><a href=/p/{n}>{name}</a></h3><span class=price>${n}.50</span></div>"
CATEGORIES = "".join(f"<div class=tile><h3><a href=/c/{name}>{name}</a></h3></div>" for name in ("Green", "Black"))


def repeat(template, names=NAMES, **values):
    return "".join(template.format(name=name, n=NAMES.index(name) + 1, **values) for name in names)


PAGES = {
    "first post with its own class": (
        f"<main>{repeat(POST, NAMES[:1], kind='first-entry')}{repeat(POST, NAMES[1:], kind='post-entry')}</main>",
        "May 3, 2024",
    ),
    "menu above": (f"<ul><li><a href=/t>By topic</a></ul><ul>{repeat(ENTRY)}</ul>", "May 3, 2024"),
    "subcategories in the grid": (f"<h1>Teas</h1><div>{CATEGORIES}{repeat(TILE)}</div>", "$3.50"),
    "subcategories above the grid": (f"<h1>Teas</h1><div>{CATEGORIES}</div><div>{repeat(TILE)}</div>", "$3.50"),
}


@pytest.mark.parametrize(("html", "detail"), PAGES.values(), ids=PAGES)
def test_rows_are_exactly_the_records(html, detail):
    assert titles_of(html) == NAMES
    for examples in ({"name": "Tea C"}, {"name": "Tea C", "detail": detail}):
        assert [row["name"] for row in learn(html, examples)[1]] == NAMES


@pytest.mark.parametrize("position", [0, 4, 7])
def test_a_product_without_an_image_or_a_price_is_a_record(position):
    bare = "<div class=tile><h3><a href=/p/{n}>{name}</a></h3></div>"
    html = "".join(repeat(bare if name == NAMES[position] else TILE, [name]) for name in NAMES)

    assert titles_of(html) == NAMES
    assert [row["name"] for row in learn(html, {"name": "Tea C", "price": "3.50"})[1]] == NAMES


@pytest.mark.parametrize("hrefs", [["/amber", "/{n}-tea"], ["/amber", "/black-{n}"], ["/p/9", "/p/1{n}"]])
def test_a_first_product_without_a_price_is_a_record_whatever_its_url(hrefs):
    bare = f"<div class=tile><h3><a href={hrefs[0]}>Tea A</a></h3></div>"

    assert titles_of(bare + repeat(TILE.replace("/p/{n}", hrefs[1]), NAMES[1:])) == NAMES


def test_a_thread_has_its_own_link_and_not_that_of_a_reply():
    message = "<li><b><a href=/m/{n}{path}>{prefix}{name}</a></b>, <i>Ann</i>"
    levels = [message.replace("{path}", "/r" * depth).replace("{prefix}", "Re: " * depth) for depth in range(3)]
    html = f"<ul>{repeat('<ul>'.join(levels) + '</ul></ul>')}</ul>"

    assert read_values(html, "title", "url") == [
        (name, f"https://shop.example/m/{n}") for n, name in enumerate(NAMES, 1)
    ]


@pytest.mark.parametrize(
    ("outer", "item"),
    [
        ("<div>{}</div>", "<a class=photo href=/p/{n}><img src=/{n}.jpg alt='{name}'></a>"),
        ("<nav><ul>{}</ul></nav>", "<li><a href=/p/{n}>{name}</a>"),
        ("<div hidden><ul>{}</ul></div>", "<li><a href=/p/{n}>{name}</a>"),
        ("<select>{}</select>", "<option value=/p/{n}>{name}"),
    ],
    ids=["gallery", "menu", "hidden", "options"],
)
def test_two_examples_find_records_that_are_not_the_main_list(outer, item):
    rows = learn(outer.format(repeat(item)), {"name": "Tea C", "url": "/p/3"})[1]

    assert [row["name"] for row in rows] == NAMES


def test_records_between_unrelated_elements_are_found_once():
    html = "".join(f"{repeat(TILE, [name])}<p class=offer-{name[-1]}>Offer</p>" for name in NAMES)

    assert titles_of(html) == NAMES
