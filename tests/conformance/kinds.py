"""Small models of common kinds of sites. A crawl must find each of their items exactly once.

Each function populates a site. Add one for every site structure that a crawl gets wrong.
"""

from __future__ import annotations

from html import escape
from itertools import product
from urllib.parse import parse_qsl

import attrs

from harness.kind_sites import MISSING, WORDS, Response, SiteModel, kind

# ── shops ─────────────────────────────────────────────────────────────────────────────────────────────────────────


@kind
def shop_by_offset(site: SiteModel) -> None:
    site.page("/", site.paginate("/list.php?start={}", site.items("/product.php?id={}"), step=5, first=0))


@kind
def shop_by_page_in_the_path(site: SiteModel) -> None:
    site.page("/", site.paginate("/shop/page/{}/", site.items("/shop/item-{}/")))


@kind
def shop_by_page_parameter_with_a_bare_first_page(site: SiteModel) -> None:
    things = site.items("/p/{}")
    site.paginate("/all?page={}", things)
    site.pages["/all"] = site.pages["/all?page=1"]
    site.page("/", "/all")


@kind
def shop_that_sorts_and_filters(site: SiteModel) -> None:
    """Sorting and filtering produce hundreds of URLs for the same items."""
    things = site.items("/item/{}")
    names = {
        "sort": ("name", "price", "new"),
        "order": ("asc", "desc"),
        "colour": ("red", "blue", "green", "grey"),
        "size": ("s", "m", "l", "xl"),
    }

    def render(target: str) -> Response:
        path, _, query = target.partition("?")
        parameters = dict(parse_qsl(query))
        if path != "/shoes" or not parameters.keys() <= names.keys():
            return MISSING
        subset = (
            things[::2] if parameters.get("colour") == "red" else things[1::2] if parameters.get("colour") else things
        )
        subset = subset[::-1] if parameters.get("order") == "desc" else subset
        extra_links = [
            "/shoes?" + "&".join(f"{name}={chosen}" for name, chosen in {**parameters, other: value}.items())
            for other, values in names.items()
            for value in values
        ]
        links = " ".join(f'<a href="{escape(link)}">{link[-4:]}</a>' for link in (*subset, *extra_links))
        return Response(f"<body><p>{parameters.get('size')} {parameters.get('sort')}</p>{links}</body>".encode())

    site.fallback = render
    site.max_extra_requests = 300
    site.page("/", "/shoes")


@kind
def shop_with_a_session_in_each_link(site: SiteModel) -> None:
    count = 0

    def respond(target: str) -> Response:
        nonlocal count
        count += 1
        page = site.pages.get(target.partition("?")[0])
        session = f'?PHPSESSID={count * 7919:032x}"'.encode()
        return MISSING if page is None else attrs.evolve(page, body=page.body.replace(b'">x', session + b">x"))

    site.page("/home", site.paginate("/list/{}", site.items("/thing/{}")))
    site.fallback = respond
    site.page("/", "/home?PHPSESSID=0123456789abcdef0123456789abcdef")


@kind
def shop_with_java_sessions(site: SiteModel) -> None:
    site.page("/", *(f"{thing};jsessionid=A{n:031X}" for n, thing in enumerate(site.items("/app/item/{}.do"))))


@kind
def shop_with_campaigns_in_its_own_links(site: SiteModel) -> None:
    things = site.items("/tea/{}")
    site.page("/", "/best", "/new", *(f"{thing}?utm_source=home&utm_medium=tile" for thing in things[:9]))
    site.page("/best", *(f"{thing}?gclid=x{n}" for n, thing in enumerate(things)))
    site.page("/new", *(f"{thing}?fbclid=y{n}" for n, thing in enumerate(things)))


@kind
def shop_with_products_in_several_categories(site: SiteModel) -> None:
    paths = [f"item-{number}.html" for number in range(6)]
    for path in paths:
        site.item(f"/{path}", head=f'<link rel="canonical" href="/{path}">', also=(f"/new/{path}", f"/tea/{path}"))
    for category in ("/new/", "/tea/", "/all/"):
        site.page(category, *(f"{category.replace('/all', '')}{path}" for path in paths))
    site.page("/", "/new/", "/tea/", "/all/")


@kind
def shop_with_referrers_in_its_links(site: SiteModel) -> None:
    """The ``ref`` parameter does not change the page."""
    site.fallback = lambda target: site.pages.get(target.partition("?")[0], MISSING)
    things = site.items("/dp/{}", 10)
    site.page("/", *(f"{thing}?ref={place}_{n}" for n, thing in enumerate(things) for place in ("nav", "top", "rec")))


@kind
def shop_with_colour_variants(site: SiteModel) -> None:
    """Each colour has its own URL and image, with a canonical link to the product."""
    for number in range(1, 7):
        path = f"/shirt-{number}"
        head = f'<link rel="canonical" href="{path}">'
        site.item(path, *(f"{path}?colour={colour}" for colour in ("red", "blue")), head=head)
        for colour in ("red", "blue"):
            page = site.pages[path].body.replace(b"<p>", f"<img src=/{colour}.jpg><p>".encode())
            site.pages[f"{path}?colour={colour}"] = Response(page)
    site.page("/", *(f"/shirt-{number}" for number in range(1, 7)))


@kind
def shop_with_many_sold_out_products(site: SiteModel) -> None:
    """Thirty identical pages precede the available products."""
    gone = [site.page(f"/product/{number}", text="No longer available") for number in range(1, 31)]
    things = [site.item(f"/product/{number}") for number in range(31, 61)]
    site.page("/", site.paginate("/products?page={}", [*gone, *things], by=10))


@kind
def shop_that_moved_its_products(site: SiteModel) -> None:
    things = site.items("/new-shop/{}")
    site.page("/", *(site.redirect(f"/old.asp?id={number}", thing) for number, thing in enumerate(things)), *things[:9])


@kind
def shop_with_a_basket_and_a_wish_list_on_each_page(site: SiteModel) -> None:
    """Action links redirect back to the product or to the login page."""
    for number in range(1, 7):
        site.item(
            f"/item/{number}",
            f"/cart/add?id={number}&back=/item/{number}",
            f"/wish?id={number}",
            f"/login?next=/item/{number}",
        )
        site.redirect(f"/cart/add?id={number}&back=/item/{number}", f"/item/{number}", 302)
        site.redirect(f"/wish?id={number}", f"/login?next=/wish/{number}", 302)
    site.fallback = lambda target: Response(b"<p>Log in</p>") if target.startswith("/login") else MISSING
    site.page("/", *(f"/item/{number}" for number in range(1, 7)))


# ── forums, news, blogs ───────────────────────────────────────────────────────────────────────────────────────────


@kind
def forum_with_pages_of_threads(site: SiteModel) -> None:
    threads = [
        site.item(f"/viewtopic.php?f=1&t={number}", f"/viewtopic.php?f=1&t={number}&start=10") for number in range(1, 7)
    ]
    for number in range(1, 7):
        site.page(
            f"/viewtopic.php?f=1&t={number}&start=10", f"/viewtopic.php?f=1&t={number}", text=f"answers of {number}"
        )
    site.page("/", site.paginate("/viewforum.php?f=1&start={}", threads, step=25, first=0))


@kind
def forum_with_sessions_and_links_to_posts(site: SiteModel) -> None:
    """phpBB: every link has a ``sid``, and every post has its own URL for the same page."""
    for number in range(1, 7):
        target = f"/viewtopic.php?t={number}"
        posts = [f"/viewtopic.php?p={number}{post}" for post in range(3)]
        site.item(target, *(f"{post}&sid={number:032x}#p{post[-1]}" for post in posts), also=posts)
    site.page("/", *(f"/viewtopic.php?t={number}&sid={'a1' * 16}" for number in range(1, 7)))


@kind
def news_with_a_feed(site: SiteModel) -> None:
    things = site.items("/news/{}-a-title")
    entries = "".join(f"<item><link>%s{thing}</link><guid>{n}</guid></item>" for n, thing in enumerate(things))
    site.xml("/rss", f"<rss><channel>{entries}</channel></rss>", content_type="application/rss+xml")
    site.page("/", *things[:5], head='<link rel="alternate" type="application/rss+xml" href="/rss">')


@kind
def news_with_an_atom_feed_in_pages(site: SiteModel) -> None:
    things = site.items("/story/{}")
    for first in (0, 4):
        entries = "".join(f'<entry><link href="{thing}"/></entry>' for thing in things[first : first + 4])
        extra_links = '<link rel="next" href="/atom?page=2"/>' if not first else ""
        site.xml(
            "/atom" + ("?page=2" if first else ""),
            f"<feed>{extra_links}{entries}</feed>",
            content_type="application/atom+xml",
        )
    site.page("/", head='<link rel="alternate" type="application/atom+xml" href="/atom">')


@kind
def news_by_day(site: SiteModel) -> None:
    """Monthly archives, with dates in article URLs."""
    months = [f"/{year}/{month:02}/" for year in (2023, 2024) for month in (3, 7, 11)]
    for month in months:
        site.page(month, *(site.item(f"{month}{day:02}/headline") for day in (2, 9, 23, 28)))
    site.page("/", *months)


@kind
def wordpress_blog(site: SiteModel) -> None:
    """Tag pages, plus comment reply links, a feed and a short link for each post."""
    posts = []
    for number in range(1, 7):
        post = f"/post-{number}/"
        extra_links = [f"{post}?replytocom={number}{n}#respond" for n in range(3)]
        head = f'<link rel="canonical" href="{post}"><link rel="shortlink" href="/?p={number}">'
        feed = f'<link rel="alternate" type="application/rss+xml" href="{post}feed/">'
        posts.append(
            site.item(
                post,
                *extra_links,
                f"{post}?share=twitter",
                head=head + feed,
                also=[m.partition("#")[0] for m in extra_links],
            )
        )
        site.redirect(f"{post}?share=twitter", "http://127.0.0.1:9/share", 302)
        site.xml(f"{post}feed/", f"<rss><channel><link>%s{post}</link></channel></rss>")
    tags = [site.page(f"/tag/{word}/", *posts[n::5]) for n, word in enumerate(WORDS[:5])]
    site.page("/", site.paginate("/page/{}/", posts), *tags)


@kind
def magazine_with_amp_and_print_pages(site: SiteModel) -> None:
    for number in range(1, 7):
        path = f"/article/{number}"
        head = f'<link rel="canonical" href="{path}"><link rel="amphtml" href="{path}/amp">'
        site.item(path, f"{path}?print=1", f"{path}/amp", head=head)
        slim = site.pages[path].body.partition(b"<h1>")[2]
        for other in (f"{path}?print=1", f"{path}/amp"):
            site.pages[other] = Response(f'<head><link rel="canonical" href="{path}"></head><h1>'.encode() + slim)
    site.page("/", *(f"/article/{number}" for number in range(1, 7)))


@kind
def questions_with_tabs_and_short_links(site: SiteModel) -> None:
    for number in range(1, 7):
        path = f"/questions/{number}/how-to-{number}"
        tabs = [f"{path}?answertab={tab}" for tab in ("votes", "active")]
        short = site.redirect(f"/q/{number}", path, 302)
        site.item(path, short, *tabs, head=f'<link rel="canonical" href="{path}">', also=tabs)
    site.page("/", *(f"/q/{number}" for number in range(1, 7)))


@kind
def podcast(site: SiteModel) -> None:
    things = site.items("/episodes/{}", 15, "/audio/1.mp3")
    items = "".join(
        f'<item><link>%s{thing}</link><enclosure url="%s/a/{n}.mp3"/></item>' for n, thing in enumerate(things)
    )
    site.xml("/feed.xml", f"<rss><channel>{items}</channel></rss>")
    site.page("/", "/feed.xml")


# ── documentation, wikis, catalogues ──────────────────────────────────────────────────────────────────────────────


@kind
def docs_with_relative_links(site: SiteModel) -> None:
    for chapter, number in product("abcd", range(1, 5)):
        site.item(
            f"/guide/{chapter}/{number}.html", f"../{chapter}/{number % 4 + 1}.html", "../../index.html#top", "./"
        )
    for chapter in "abcd":
        site.page(
            f"/guide/{chapter}/",
            "1.html",
            "../",
            f"../{chr(ord(chapter) % 100 + 1 + (96 if ord(chapter) > 99 else 0))}/",
        )
    site.page("/guide/", *(f"{chapter}/" for chapter in "abcd"))
    site.page("/index.html", "guide/")
    site.page("/", "guide/", "index.html")


@kind
def docs_with_a_base(site: SiteModel) -> None:
    things = site.items("/manual/en/{}.html")
    site.page("/start/here", *(thing.removeprefix("/manual/") for thing in things), head='<base href="/manual/">')
    site.page("/", "start/here")


@kind
def docs_in_frames(site: SiteModel) -> None:
    things = site.items("/pages/{}.htm")
    site.page("/menu.htm", *things)
    site.pages["/"] = Response(b'<frameset><frame src="menu.htm"><frame src="pages/1.htm"></frameset>')


@kind
def docs_with_sources_and_an_index(site: SiteModel) -> None:
    """Sphinx: each page links to its source, and the index links to anchors."""
    things = [site.item(f"/api/{number}.html", f"/_sources/api/{number}.rst.txt") for number in range(1, 7)]
    for number in range(1, 7):
        site.pages[f"/_sources/api/{number}.rst.txt"] = Response(
            f"Thing {number}\n====".encode(), content_type="text/plain"
        )
    site.page("/genindex.html", *(f"{thing}#part-{n}" for thing in things for n in range(5)))
    site.page("/", "genindex.html")


@kind
def docs_linked_only_by_rel_next(site: SiteModel) -> None:
    for number in range(1, 16):
        site.item(f"/book/{number}", head=f'<link rel="next" href="/book/{number + 1}">' if number < 15 else "")
    site.page("/", "/book/1")


@kind
def wiki(site: SiteModel) -> None:
    """MediaWiki: each article has history and edit links, which robots.txt disallows."""
    for number in range(1, 7):
        name = f"Thing_{number}"
        tools = [f"/index.php?title={name}&action={action}" for action in ("edit", "history")]
        site.item(f"/wiki/{name}", *tools, f"/wiki/Thing_{number % 6 + 1}", f"/wiki/Talk:{name}?redlink=1")
    site.pages["/robots.txt"] = Response(b"User-agent: *\nDisallow: /index.php\n", content_type="text/plain")
    site.redirect("/", "/wiki/Thing_1")


@kind
def catalogue_by_letter(site: SiteModel) -> None:
    letters = [
        site.page(f"/names?letter={letter}", *(site.item(f"/name/{letter}{n}") for n in range(3)))
        for letter in "ABCDEFGH"
    ]
    site.page("/", *letters, "/names?letter=Z")
    site.page("/names?letter=Z", text="No names")


@kind
def catalogue_on_an_image_map(site: SiteModel) -> None:
    site.page("/", *site.items("/region/{}"), links_as='<map><area href="{}"></map>')


@kind
def image_gallery(site: SiteModel) -> None:
    """The pages differ only in their image."""
    pictures = [f"/object/{number:05}" for number in range(1, 31)]
    for number, target in enumerate(pictures):
        site.pages[target] = Response(f'<body><a href="/">all</a><img src="/i/{number}.jpg">Untitled</body>'.encode())
    site.page("/", site.paginate("/objects?page={}", [*pictures, *site.items("/artist/{}", 10)], by=10))


@kind
def library_with_facets(site: SiteModel) -> None:
    """Filters are path segments and can be combined freely."""
    things = site.items("/record/{}")
    facets = ("year-2021", "lang-de", "lang-en", "type-book", "type-map")

    def render(target: str) -> Response:
        chosen = [part for part in target.split("/")[2:] if part]
        if not target.startswith("/search/") or not set(chosen) <= set(facets):
            return MISSING
        subset = things[len(chosen) :: len(chosen) + 1]
        extra_links = [f"/search/{'/'.join((*chosen, facet))}/" for facet in facets if facet not in chosen]
        return Response(
            ("<body>" + "".join(f'<a href="{link}">{link[-9:]}</a>' for link in (*subset, *extra_links))).encode()
        )

    site.fallback = render
    site.max_extra_requests = 200
    site.page("/", site.paginate("/list/{}", things), "/search/lang-de/")
