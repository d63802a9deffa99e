"""Pages with one template get one extractor, which is learned from a sample of the site."""

import random
import zlib

import pytest

from harness.sites import open_site, redirect, reply
from swarm.apps.crawler.by_example.auto import add_templates
from swarm.apps.crawler.by_example.job import learn_selectors
from swarm.apps.crawler.extract.auto.site_model import learn_model
from swarm.apps.crawler.extract.parse import extract, open_response
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.links.scope import matches
from swarm.content.steps import TEMPLATES, get_row_selector
from tests.seeds import list_seeds

HTML = {"Content-Type": "text/html; charset=utf-8"}
LOCAL = {"allow_private": True, "rate_per_s": 0}
ORIGIN = "http://site.test"
NAMES = [f"{colour} {thing}" for colour in ("Amber", "Green", "White", "Black") for thing in ("pot", "cup", "jar")]
TEXT = "The {} is made by hand in a small workshop, and it keeps the water warm for a long afternoon of tea."


def serve(pages):
    """Serve strings as HTML pages, and bytes as whole responses."""
    html = {path: reply(page.encode(), headers=HTML) for path, page in pages.items() if isinstance(page, str)}
    return open_site(pages | html)


def read_rows(pages, spec):
    """Return the rows that workers extract with a spec, by path."""
    rows = {}
    for path, html in pages.items():
        if not spec.get("extract_from") or matches(ORIGIN + path, tuple(spec["extract_from"])):
            found = extract(
                html.encode(), "utf-8", spec["extract"], base_url=ORIGIN + path, each=get_row_selector(spec)
            )
            rows[path] = [row for row in found if any(row.values())]
    return {path: found for path, found in rows.items() if found}


def read_auto(pages, page_type, sample=None):
    """Return the rows of all pages after learning from some."""
    spec = JobDefinition("crawl", [ORIGIN], {"auto": page_type}).spec
    opened = [open_response(pages[path].encode(), "utf-8", {}, base_url=ORIGIN + path) for path in sample or pages]
    model, _ = learn_model([(tree, data) for tree, _, data in opened], each=spec["each"])
    return read_rows(pages, spec | {TEMPLATES: model})


def link_to(paths):
    return "".join(f'<li><a href="{path}">Page {path}</a>' for path in paths)


def build_shop(count=12):
    menu = "<ul><li><a href=/>Home</a><li><a href=/ship>Delivery</a></ul>"
    pages = {
        f"/product/{number}": f"<h1>{name}</h1>{menu}<p>{TEXT.format(name)}</p>{'<s>$99.00</s> Now:' * (number < 2)}"
        f"<span class=price>${12 + number}.50</span><button>Buy</button>"
        for number, name in enumerate(f"{NAMES[number % 12]} {'I' * (number // 12)}".strip() for number in range(count))
    }
    return {"/": f"<h1>Shop</h1><ol>{link_to(pages)}</ol>", "/ship": "<h1>Delivery</h1>", **pages}


@pytest.mark.parametrize("sample", [["/"], None], ids=["alone", "sampled"])
def test_a_menu_entry_is_not_the_label_of_a_price(sample):
    rows = read_auto(build_shop(), "product", sample)

    assert [(row["name"], row["price"]) for (row,) in rows.values()] == [(NAMES[n], 12.5 + n) for n in range(12)]


def build_blog(lead=""):
    def show(title, paragraphs):
        body = "".join(f"<p>{paragraph}</p>" for paragraph in paragraphs)
        return f"<title>{title}</title><div class=story><h1 class=name>{title}</h1><div class=words>{lead}{body}"

    pages = {f"/{name.replace(' ', '')}": show(name, [TEXT.format(f"{name} {n}") for n in range(16)]) for name in NAMES}
    pages["/short"] = show("Closed today", ["We are closed today, and will be back on Monday with new teas."])
    return {"/": f"<h1>Blog</h1><ul class=index>{link_to(pages)}</ul>", **pages}


def test_a_short_post_gives_a_row_because_its_template_does():
    pages = build_blog() | {"/contact": "<h1>Contact</h1><p>We are happy to answer any letter within a week or two."}

    assert "/short" not in read_auto(pages, "article", ["/"])
    rows = read_auto(pages, "article", [*pages][:4])
    assert rows.keys() == pages.keys() - {"/", "/contact"}
    assert rows["/short"][0]["text"].startswith("We are closed today")


def test_a_very_short_post_has_its_text_where_the_other_posts_have_theirs():
    months = "".join(f"<li><a href=/archive/{number}>Month {number}</a> (4)" for number in range(6))
    sidebar = f"<div class=side><p>{TEXT.format('archive')}<p>{TEXT.format('index')}<ul>{months}</ul></div>"
    pages = build_blog()
    pages["/short"] = pages["/short"].partition("<p>")[0] + f"<p>Closed.</p></div></div>{sidebar}"

    (row,) = read_auto(pages, "article", [*pages][:5])["/short"]

    assert (row["text"], "text" in row["_guessed"]) == ("Closed.", True)


@pytest.mark.parametrize("body", ["<p>Sponsored.</p><div>{}</div>", "<blockquote>{}</blockquote><p><a href=/>Back</a>"])
def test_a_text_that_is_nested_in_the_usual_place_is_kept(body):
    pages = build_blog()
    head, _, text = pages["/Blackjar"].partition("<div class=words>")
    pages["/Blackjar"] = f"{head}<div class=words>{body.format(text)}"

    (row,) = read_auto(pages, "article", [*pages][:5])["/Blackjar"]

    assert row["text"].count("Black jar") == 16


def test_a_template_that_was_not_sampled_is_still_extracted():
    pages = build_shop() | {"/item/9": "<h2 class=x>Sale</h2><h1>Urn</h1><b class=price>$4.00</b><button>Buy</button>"}

    assert read_auto(pages, "product", [*pages][:6])["/item/9"][0]["price"] == 4


@pytest.mark.slow
def test_a_paragraph_that_begins_every_text_is_left_out():
    pages = build_blog("<p>This story has been discussed by our readers (0 comments).</p>")
    pages["/Blackjar"] = pages["/Blackjar"].replace("(0 ", "(12 ")

    assert "comments" in read_auto(pages, "article", ["/"])["/Blackjar"][0]["text"]
    texts = [row["text"] for (row,) in read_auto(pages, "article", [*pages][:5]).values()]
    assert texts == [row["text"] for (row,) in read_auto(build_blog(), "article").values()]


@pytest.mark.parametrize(
    ("usual", "rare", "sample_size"),
    [
        ("Steep for 3 minutes at 80 degrees.", "Steep for 5 minutes at 95 degrees.", 5),
        ("Steep for 3 minutes at 80 degrees.", "Steep for 5 minutes at 95 degrees.", 13),
        ("One cup of it has 0 grams of sugar.", "One cup of it has 9 grams of sugar.", 13),
    ],
)
def test_a_paragraph_that_varies_only_in_its_numbers_is_kept(usual, rare, sample_size):
    pages = build_blog(f"<p>{usual}</p>")
    pages["/Blackjar"] = pages["/Blackjar"].replace(usual, rare)

    rows = read_auto(pages, "article", [*pages][:sample_size])

    assert [rows[path][0]["text"].split("\n")[0] for path in [*pages][1:13]] == [usual] * 11 + [rare]


@pytest.mark.parametrize(
    "limits", ["<div><b class=price>€12.00</b> <b class=price>€27.00</b></div>", "€12.00 to €27.00"]
)
def test_a_category_with_a_price_filter_is_not_a_product(limits):
    card = "<div class=card><a href=/p/{0}><img src={0}.jpg></a><h3><a href=/p/{0}>Tea number {0}</a></h3>"
    cards = "".join(
        card.format(n) + f"<b class=price>€{12 + n}.00</b><button>Add to cart</button></div>" for n in range(16)
    )
    pages = {
        "/teas": f"<h1>Teas</h1>{limits}<div>{cards}</div>",
        "/sencha": f"<h1>Sencha</h1><b class=price>€3.00</b><button>Add to cart</button><div>{cards}</div>",
    }

    assert read_auto(pages, "product").keys() == {"/sencha"}


def build_members(first="", last=""):
    rows = [f"<tr><td>{name}<td>{2001 + number}-05-01<td>{number}" for number, name in enumerate(NAMES)]
    return {
        f"/members?page={page}": f"<table>{first}{''.join(rows[4 * page : 4 * page + 4])}{last}</table>"
        for page in range(3)
    }


def test_a_row_that_every_page_repeats_is_kept():
    pages = build_members("<tr><th>Name<th>Joined<th>Posts", "<tr><td>Admin<td>Never<td>None")
    spec = JobDefinition("crawl", [ORIGIN], {"auto": "table"}).spec
    stored_model = f"/{zlib.crc32(b'Admin | Never | None'):x}"  # as 0.3.0 learned it

    for rows in (read_auto(pages, "table"), read_rows(pages, spec | {TEMPLATES: stored_model})):
        assert [len(page) for page in rows.values()] == [5] * 3


def test_an_image_that_all_sampled_records_share_is_kept():
    record = "<li class=topic><img src=/logo.png><h3><a href=/t/{0}>About the {1}</a></h3><p>{2}"
    records = [record.format(number, name, TEXT.format(name)) for number, name in enumerate(NAMES)]
    pages = {f"/board?page={n + 1}": f"<h1>Board</h1><ul>{''.join(records[6 * n : 6 * n + 6])}</ul>" for n in range(2)}

    images = [row["image"] for page in read_auto(pages, "list").values() for row in page]
    assert images == [f"{ORIGIN}/logo.png"] * 12


@pytest.mark.parametrize(
    ("template", "values"),
    [
        ("<h1>{}</h1><p>Hello.</p><p>Next message: <a href=/m/{}>{}</a></p>", NAMES),
        (
            "<b class=cost>{}</b><div class=pair>Goes well with <a href=/m/{}>{}</a></div>",
            ["$5", "$6", "$7", "$8", "$9"],
        ),
    ],
    ids=["subject", "price"],
)
def test_an_example_is_not_read_from_another_item_with_the_same_value(template, values):
    own = [values[0], *values]
    pages = {f"/m/{n}": "<a href=/>Index</a>" + template.format(own[n], (n + 1) % 5, own[n + 1]) for n in range(5)}
    pages["/"] = f"<h1>Index</h1><ul class=index>{link_to(pages)}<b class=cost>$1</b></ul>"
    with serve(pages) as site:
        urls = [f"{site.url}/m/0"]
        learned = learn_selectors(JobDefinition("crawl", urls, {"example": {"value": own[0]}, **LOCAL}), urls, None)

    assert [row["value"] for (row,) in read_rows(pages, learned.job.spec).values()] == own[:5]
    (warning,) = learned.warnings
    assert sum(repr(value) in warning for value in values) == 2


def test_examples_on_a_site_with_one_script_give_every_product_and_no_other_page():
    path = "/index.php?route={}".format
    back = f'<a href="{path("list")}">All</a>'
    pages = {
        path(f"product&id={number}"): f"{back}<h1>{name}</h1><ul><li>Brand: <a>{name.split()[0]} Ltd</a>"
        f"<li>Product Code: TS-{1054 + number}<li>Availability: In Stock</ul>"
        for number, name in enumerate(NAMES)
    }
    pages[path("product&id=3")] = pages[path("product&id=3")].replace("<li>Brand: <a>Green Ltd</a>", "")
    links = "".join(f'<a href="{one}">Open</a> ' for one in (*pages, path("contact")))
    pages |= {path("list"): f"<h1>All</h1>{links}", path("contact"): f"{back}<h1>Contact</h1><p>Write to us"}
    with serve(pages) as site:
        url = site.url + path("product&id=0")
        job = JobDefinition("crawl", [url], {"example": {"name": NAMES[0], "code": "TS-1054"}, **LOCAL})
        learned = learn_selectors(job, [url], None)

    rows = [row for page in read_rows(pages, learned.job.spec).values() for row in page]
    assert rows == [{"name": name, "code": f"TS-{1054 + number}"} for number, name in enumerate(NAMES)]
    assert learned.warnings == []


def test_an_example_text_is_not_read_from_a_summary_that_cuts_longer_texts():
    texts = {f"/post/{number}": [TEXT.format(name)] * (number + 1) for number, name in enumerate(NAMES[:4])}
    pages = {
        path: f'<meta name=description content="{" ".join(text)[:150]}"><ul>{link_to(texts)}</ul>'
        f"<div class=mt-4><p>{'</p> <p>'.join(text)}</p></div>"
        for path, text in texts.items()
    }
    with serve(pages) as site:
        urls = [f"{site.url}/post/0"]
        job = JobDefinition("crawl", urls, {"example": {"text": texts["/post/0"][0]}, **LOCAL})
        rows = read_rows(pages, learn_selectors(job, urls, None).job.spec)

    assert {path: row["text"] for path, (row,) in rows.items()} == {path: " ".join(one) for path, one in texts.items()}


@pytest.mark.parametrize("text", [TEXT, TEXT.rstrip(".")])
def test_an_example_text_is_not_read_from_a_wrapper_that_has_more_on_other_pages(text):
    paths = [f"/p/{number}" for number in range(4)]
    pages = {
        path: f"<ul>{link_to(paths)}</ul><div class=details><p class=about>{text.format(path)}</p>"
        + "<div>Bob: it broke.</div>" * (path == "/p/2")
        for path in paths
    }
    with serve(pages) as site:
        urls = [f"{site.url}/p/0"]
        job = JobDefinition("crawl", urls, {"example": {"about": text.format("/p/0")}, **LOCAL})
        rows = read_rows(pages, learn_selectors(job, urls, None).job.spec)

    assert rows["/p/2"] == [{"about": text.format("/p/2")}]


def sample_site(pages, start="/", **options):
    """Return the requested paths and the spec."""
    with serve(pages) as site:
        job = JobDefinition("crawl", [site.url + start], {"auto": "product", **LOCAL, **options})
        add_templates(job, None, report=print)
        return site.paths, job.spec


@pytest.mark.slow
def test_sampling_is_limited_and_finds_the_template_among_many_other_pages():
    others = {f"/{letter}/help": "<h1>Help</h1>" for letter in "abcdefghijklmnopqrstuvwxyz"}
    pages = build_shop(40) | others
    pages["/"] += link_to(others)
    paths, spec = sample_site(pages)

    assert len(set(paths)) == len(paths) <= 20
    assert spec[TEMPLATES]


@pytest.mark.slow
def test_sampling_obeys_robots_txt_and_the_limits_of_the_job():
    pages = build_shop()
    pages["/"] += link_to(["/logout", "/cart?action=delete"])

    assert len(sample_site(pages, max_pages=3)[0]) == 1 + 3
    assert sample_site(pages, depth=0)[0] == ["/robots.txt", "/"]
    assert sample_site(pages, exclude=["/product/*"])[0] == ["/robots.txt", "/"]
    assert sample_site(pages | {"/robots.txt": "User-agent: *\nDisallow: /product/"})[0] == ["/robots.txt", "/"]


LINKS = [f"/{section}/{number}" for section in "abcd" for number in range(6)]


@pytest.mark.parametrize(
    "redirects",
    [
        {path: redirect(path) for path in LINKS},
        {path: redirect("/missing") for path in LINKS},
        {"/": redirect("/")},
    ],
    ids=["loop", "missing", "start"],
)
def test_the_redirects_of_failed_fetches_count_towards_the_request_limit(redirects):
    paths, _ = sample_site({"/": link_to(LINKS)} | redirects)

    assert len(paths) == 1 + 15


@pytest.mark.parametrize(("status", "headers"), [(503, {"Retry-After": "60"}), (503, {}), (429, {})])
def test_sampling_stops_when_the_site_is_overloaded(status, headers):
    paths, _ = sample_site({"/": link_to(LINKS)} | dict.fromkeys(LINKS, reply(b"Busy", status, headers)))

    assert paths[:-1] == ["/robots.txt", "/"]


@pytest.mark.parametrize("max_pages", [1, 5])
def test_failed_pages_count_towards_max_pages(max_pages):
    paths, _ = sample_site({"/": link_to(LINKS)}, max_pages=max_pages)

    assert len(paths) == 1 + max_pages


def test_only_the_later_pages_of_a_pagination_are_sampled():
    pages = {"/members": link_to(["/about", "/members?sort=name", "/members?page=2"]), "/members?page=2": "<p>"}

    assert sample_site(pages, start="/members", next="a")[0][1:] == ["/members", "/members?page=2"]


@pytest.mark.parametrize("page_type", ["list", "table"])
def test_nothing_is_sampled_for_lists_and_tables(page_type):
    assert sample_site(build_shop(), auto=page_type)[0] == []


#: Words that suggest a label, a price or an article to a rule that reads one page.
ENTRIES = ("Delivery", "Save 20%", "Gifts over $50", "Brand", "Sold out", "Item no. 12345", "By Bo Berg", "May 1, 2020")


def generate_site(seed, page_type, *, has_extras):
    """Return a site with random wrappers and class names. The extras are a menu entry and a sidebar."""
    rng = random.Random(seed)

    def name():
        return "".join(rng.choices("bcdfghkmnz", k=6))

    def wrapper():
        classes = [name() for _ in range(rng.randrange(1, 4))]
        return "".join(f"<div class={one}>" for one in classes) + "{}" + "</div>" * len(classes)

    def menu(entries):
        return "<ul>" + "".join(f"<li><a href=/{len(entry)}>{entry}</a>" for entry in entries) + "</ul>"

    frame, item, body, index, menus, sidebars = (wrapper() for _ in range(6))
    entries = ["Home", "Help", *rng.sample(ENTRIES, 3)]
    offers = "".join(f"<p><a href=/offer/{n}>Gift box {n}</a> <b class=price>${n}.00</b> In stock" for n in (3, 4))
    parts = [menus.format(menu(entries if has_extras else entries[:-1])), sidebars.format(offers) * has_extras]
    places = [rng.randrange(3) for _ in parts]

    def show(title, content):
        before, between, after = (
            "".join(part for part, at in zip(parts, places, strict=True) if at == n) for n in range(3)
        )
        return f"<title>{title}</title>" + frame.format(f"{before}<h1>{title}</h1>{between}{content}{after}")

    pages = {}
    for number, title in enumerate(NAMES):
        text = body.format("".join(f"<p>{TEXT.format(f'{title} {n}')}</p>" for n in range(5)))
        lead = f"<time>2021-03-{10 + number}</time>"
        if page_type == "product":
            lead = f"<span class=price>${12 + number}.50</span><button>Add to cart</button>"
        pages[f"/shelf/{100 + number}"] = show(title, item.format(lead + text))
    return {"/": show("Teaware", index.format(f"<ol>{link_to(pages)}</ol>")), **pages}


@pytest.mark.slow
@pytest.mark.parametrize("page_type", ["product", "article"])
@pytest.mark.parametrize("seed", list_seeds(12, in_ci=3))
def test_a_menu_entry_a_sidebar_and_another_url_never_change_the_rows(page_type, seed):
    plain, extended = (generate_site(seed, page_type, has_extras=has_extras) for has_extras in (False, True))
    rows = read_auto(plain, page_type, [*plain][:5])

    assert [row.get("name") or row["title"] for (row,) in rows.values()] == NAMES
    assert read_auto(extended, page_type, [*extended][:5]) == rows

    # A sample of one item at several URLs must not make its values look constant.
    aliases = {f"/shelf/100?from={letter}": plain["/shelf/100"] for letter in "abc"}
    expected = rows | dict.fromkeys(aliases, rows["/shelf/100"])
    assert read_auto(plain | aliases, page_type, ["/", "/shelf/100", "/shelf/101", *aliases]) == expected


@pytest.mark.slow
@pytest.mark.parametrize("seed", list_seeds(3))
def test_a_menu_entry_and_a_sidebar_never_change_the_rows_of_examples(seed):
    pages = generate_site(seed, "product", has_extras=True)
    with serve(pages) as site:
        url = f"{site.url}/shelf/100"
        job = JobDefinition("crawl", [url], {"example": {"name": NAMES[0], "price": "12.50"}, **LOCAL})
        spec = learn_selectors(job, [url, site.url], None).job.spec

    rows = [row for page in read_rows(pages, spec).values() for row in page]
    assert rows == [{"name": name, "price": 12.5 + number} for number, name in enumerate(NAMES)]
