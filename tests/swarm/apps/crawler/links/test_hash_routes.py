"""Hash routes in URLs, crawl rules, links and URL lists."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.apps.crawler.extract.links import extract_links
from swarm.apps.crawler.extract.parse import open_page
from swarm.apps.crawler.links.scope import Scope, clean_url, pattern_of
from swarm.apps.crawler.links.skips import Skip
from swarm.cli.options.sources import InputOptions, open_urls
from swarm.content.steps import resolve_link
from swarm.system.net.urls import canonical
from swarm.wire import CrawlRules

APP = "https://app.example/"


def links_of(html, url=APP, **options):
    page, text = open_page(html.encode(), "utf-8")
    return extract_links(page, text, b"", url=url, **options)


def anchors(*hrefs):
    return "".join(f'<a href="{href}">link</a>' for href in hrefs)


@pytest.mark.parametrize(
    ("fragment", "route"),
    [
        ("#/guide", "#/guide"),
        ("#!/guide", "#!/guide"),
        ("#!page=2", "#!page=2"),
        ("#/item?id=5", "#/item?id=5"),
        ("#/guide#install", "#/guide"),
        ("#/thé vert", "#/th%C3%A9%20vert"),
        ("#/%7euser?", "#/~user"),
        *((fragment, "") for fragment in ("#", "#top", "#/", "#!", "#!/", "#/?", "#/#top", "#a/b")),
    ],
)
def test_only_routes_are_kept_and_only_on_request(fragment, route):
    assert canonical(APP + fragment, keep_route=True) == APP + route
    assert canonical(APP + fragment) == APP


@given(st.text("/!#?&=%2f é.", max_size=8))
def test_canonical_and_clean_routes_are_stable(fragment):
    url = canonical(f"{APP}#{fragment}", keep_route=True)
    assert canonical(url, keep_route=True) == url
    assert canonical(clean_url(url), keep_route=True) == clean_url(url)


def test_tracking_parameters_are_stripped_on_both_sides_of_the_route():
    assert clean_url(f"{APP}?utm_source=a#/item?n=1&utm_medium=b") == f"{APP}#/item?n=1"
    assert clean_url(f"{APP}#/?utm_source=a") == APP


def test_routes_after_a_query_have_their_own_patterns():
    assert pattern_of(f"{APP}?v=1#/item/1") == pattern_of(f"{APP}?v=2#/item/22") != pattern_of(f"{APP}?v=1#/day/1")


@pytest.mark.parametrize("glob", ["/admin/*", "/#/admin/*", "*/admin/*"])
def test_globs_match_routes(glob):
    scope = Scope(CrawlRules(start=(APP,), exclude=(glob,)))
    assert [scope.refuses(f"{APP}#/{path}") for path in ("admin/users", "shop/a.png")] == [Skip.EXCLUDED, None]


def test_prefix_scope_extends_into_the_route():
    scope = Scope(CrawlRules(start=(f"{APP}#/guide/intro",), scope="prefix"))
    assert [scope.refuses(f"{APP}#/{path}") for path in ("guide/next", "blog/post")] == [None, Skip.SCOPE]


def test_rendering_job_follows_routes_but_not_anchors():
    outlinks = links_of(anchors("#/a", "#/a#x", "#top", "b#top", "b#!/c", "#/"), f"{APP}#/z", keep_routes=True)
    assert outlinks.links == (f"{APP}#/a", f"{APP}b", f"{APP}b#!/c", APP)
    assert (outlinks.names[0], outlinks.problems) == (f"{APP}#/z", {})


def test_other_jobs_report_the_routes_of_their_site():
    outlinks = links_of(anchors("#/a", "#/", "#!", "#top", "b#!/c", "https://other.example/#!/user"))
    assert outlinks.links == (f"{APP}b", "https://other.example/")
    assert outlinks.problems == {f"{APP}#/a": Skip.ROUTE, f"{APP}b#!/c": Skip.ROUTE}


@pytest.mark.parametrize("route", ["", "#/guide"])
def test_links_to_headings_do_not_multiply_routes(route):
    html = '<h2 id="café">Café</h2>' + anchors(f"{route or '#/'}?id=caf%c3%a9", "#/api?id=errors", "#/api", "x?id=y")
    assert links_of(html, APP + route, keep_routes=True).links == (APP + route, f"{APP}#/api", f"{APP}x?id=y")


def test_id_that_selects_an_item_is_kept():
    html = '<h1 id="tea">Tea</h1><h2 id="7">Related</h2>' + anchors("#/p?id=tea", "#/p?id=7", "#/p?id=cup")
    assert len(links_of(html, f"{APP}#/p?id=tea", keep_routes=True).links) == 3


def test_detail_links_keep_routes_on_request():
    assert resolve_link("#/item/1", f"{APP}#/list", keep_route=True) == f"{APP}#/item/1"


def test_url_lists_keep_routes_or_report_them(tmp_path, capsys):
    (path := tmp_path / "urls.txt").write_text(f"{APP}#/a\n{APP}#/b\n{APP}#top\n")
    sources = [str(path), f"{APP}#/c"]
    with open_urls(sources, InputOptions(keep_routes=True)) as urls:
        assert [url for url, _ in urls] == [f"{APP}#/a", f"{APP}#/b", f"{APP}#top", f"{APP}#/c"]
    assert not capsys.readouterr().err
    with open_urls(sources, InputOptions()) as urls:
        assert [url for url, _ in urls] == [APP]
    assert capsys.readouterr().err.count("--render auto") == 2
