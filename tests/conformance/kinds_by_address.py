"""Site models with unusual URL spellings, entry points and crawler traps. See ``kinds``."""

from __future__ import annotations

from html import escape
from itertools import product
from urllib.parse import parse_qsl, quote

from harness.kind_sites import MISSING, Response, SiteModel, kind, urlset

# ── URL spellings ─────────────── ─────────────────────────────────────────────────────────────────────────────────


@kind
def site_with_a_single_script(site: SiteModel) -> None:
    site.page("/", "/index.php?page=list")
    site.page("/index.php?page=list", *site.items("/index.php?page=thing&id={}"), "index.php")
    site.pages["/index.php"] = site.pages["/"]


@kind
def case_insensitive_site(site: SiteModel) -> None:
    site.fallback = lambda target: site.pages.get(target.lower(), MISSING)
    things = site.items("/products/item{}.aspx", 8)
    site.page("/", *things, *(thing.title().replace(".Aspx", ".aspx") for thing in things), *map(str.upper, things[:5]))


@kind
def site_with_and_without_slashes(site: SiteModel) -> None:
    site.fallback = lambda target: site.pages.get(target.rstrip("/"), MISSING)
    things = site.items("/place/{}")
    site.page("/", *things, *(f"{thing}/" for thing in things))


@kind
def site_that_adds_slashes(site: SiteModel) -> None:
    things = site.items("/place/{}/")
    site.page("/", *(site.redirect(thing.rstrip("/"), thing) for thing in things), *things[:3])


@kind
def site_whose_parameters_come_in_any_order(site: SiteModel) -> None:
    def respond(target: str) -> Response:
        path, _, query = target.partition("?")
        return site.pages.get(f"{path}?{'&'.join(sorted(query.split('&')))}", MISSING)

    site.fallback = respond
    things = site.items("/show?id={}&lang=en")
    site.page("/", *things, *(f"/show?lang=en&id={number}" for number in range(1, 7)))


@kind
def site_in_a_legacy_encoding(site: SiteModel) -> None:
    """Browsers encode the query in the page's encoding and the path in UTF-8."""
    names = ("Käse", "Brötchen", "Öl", "Süßes")
    things = [site.item(f"/artikel.asp?name={quote(name, encoding='cp1252')}") for name in names]
    things += [site.item(f"/{quote(name)}") for name in names]
    links = "".join(f'<a href="/artikel.asp?name={name}">x</a><a href="/{name}">x</a>' for name in names)
    site.pages["/"] = Response(f"<body>{links}</body>".encode("cp1252"), content_type="text/html; charset=iso-8859-1")


@kind
def site_in_russian(site: SiteModel) -> None:
    names = ("чай", "кофе", "какао")
    for name in names:
        site.item(f"/{quote(name)}/")
    links = "".join(f'<a href="/{name}/">{name}</a>' for name in names)
    site.pages["/"] = Response(f'<meta charset="windows-1251">{links}'.encode("cp1251"), content_type="text/html")


@kind
def site_written_by_hand(site: SiteModel) -> None:
    """Unquoted attributes, spaces, capitals, line breaks, unclosed tags, backslashes."""
    things = site.items("/stuff/{}.htm", 6)
    site.item("/my%20page.htm")
    links = (
        f"<A HREF={things[0]}>a<a href=' {things[1]} '>b<a\nhref=\"stuff\n/2.htm\">c<a href='stuff\\3.htm'>"
        f"<a href='{things[3]}'<a title=x><a href=\"{things[4]}\"href=x>"
        f"<a HREF='my page.htm'>d<a href='http:stuff/6.htm'>"
    )
    site.pages["/"] = Response(f"<body>{links}".encode())


# ── entry points and traps ─────── ────────────────────────────────────────────────────────────────────────────────


@kind
def site_with_only_a_sitemap(site: SiteModel) -> None:
    site.xml("/sitemap.xml", urlset(site.items("/page/{}")))
    site.page("/", text="Turn on JavaScript")


@kind
def site_with_gzipped_sitemaps_in_robots_txt(site: SiteModel) -> None:
    things = site.items("/page/{}")
    site.pages["/robots.txt"] = Response(
        b"User-agent: *\nDisallow:\n\nSitemap: %s/maps/index.xml\n", content_type="text/plain"
    )
    site.xml("/maps/index.xml", "<sitemapindex><sitemap><loc>%s/maps/1.xml.gz</loc></sitemap></sitemapindex>")
    site.xml("/maps/1.xml.gz", urlset(things).replace("%s", ""), content_type="application/gzip", gzipped=True)
    site.page("/")


@kind
def site_with_a_plain_list_as_sitemap(site: SiteModel) -> None:
    things = site.items("/page/{}")
    site.pages["/robots.txt"] = Response(b"Sitemap: /urls.txt", content_type="text/plain")
    site.pages["/urls.txt"] = Response(
        "\r\n".join(f"%s{thing}" for thing in things).encode(), content_type="text/plain"
    )
    site.page("/")


@kind
def site_in_two_languages(site: SiteModel) -> None:
    for number, language in product(range(1, 9), ("en", "de")):
        other = "".join(f'<link rel="alternate" hreflang="{to}" href="/{to}/{number}">' for to in ("en", "de"))
        site.item(f"/{language}/{number}", f"/{language}/{number % 8 + 1}", head=other)
    site.redirect("/", "/en/1", 302)


@kind
def site_behind_a_splash_page(site: SiteModel) -> None:
    site.page("/main/", *site.items("/main/{}"))
    site.pages["/"] = Response(b'<meta http-equiv="refresh" content="0; url=/main/">')


@kind
def endless_calendar(site: SiteModel) -> None:
    """Only one year has events, but the month links never end."""
    events = {month: site.item(f"/event/{month}") for month in range(1, 7)}

    def month(target: str) -> Response:
        if not target.startswith("/calendar?"):
            return MISSING
        parameters = dict(parse_qsl(target.partition("?")[2]))
        year, number = int(parameters["year"]), int(parameters["month"])
        after, before = (year + number // 12, number % 12 + 1), (year - (number == 1), (number - 2) % 12 + 1)
        links = [f"/calendar?year={y}&month={m}" for y, m in (after, before)]
        links += [events[number]] if year == 2026 and number in events else []
        return Response(f"<body>{year}-{number}{''.join(f'<a href={escape(link)!r}>x</a>' for link in links)}".encode())

    site.fallback = month
    site.max_extra_requests = 80
    site.page("/", "/calendar?year=2026&month=1")


@kind
def endlessly_nested_relative_links(site: SiteModel) -> None:
    """The catch-all page has relative links."""
    things = site.items("/thing/{}")
    site.fallback = lambda _: Response(
        b'<p>Sorry, nothing here.</p><a href="more/about/">more</a><a href="help/">help</a>'
    )
    site.page("/", *things, "/dead/link/")


@kind
def site_with_soft_404s(site: SiteModel) -> None:
    """Unknown URLs return the home page with status 200."""
    things = site.items("/thing/{}")
    site.page("/", *things, *(f"/missing/{number}" for number in range(30)))
    site.fallback = lambda _: site.pages["/"]


@kind
def site_that_sets_a_cookie_first(site: SiteModel) -> None:
    things = site.items("/thing/{}")
    site.page("/start", *things)
    site.pages["/"] = Response(status=302, headers=(("Location", "/start"), ("Set-Cookie", "seen=1; Path=/")))


@kind
def adverts_that_expire(site: SiteModel) -> None:
    """Half of the listed adverts return 410."""
    adverts = [f"/ad/{number}" for number in range(1, 13)]
    for advert in adverts[:6]:
        site.pages[advert] = Response(b"<h1>Expired</h1>", 410)
    site.page("/", site.paginate("/ads?p={}", [*adverts[:6], *(site.item(advert) for advert in adverts[6:])]))


@kind
def site_that_redirects_to_a_subdirectory(site: SiteModel) -> None:
    site.redirect("/", "/shop", 302)
    site.redirect("/shop", "/shop/")
    site.page("/shop/", *(thing.removeprefix("/shop/") for thing in site.items("/shop/{}.html")))
