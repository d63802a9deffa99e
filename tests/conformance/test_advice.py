"""What the summary of a crawl on a real root and worker says about sites with common faults."""

from urllib.parse import quote

import pytest

from tests.conformance import test_steps

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:SOCKS support in urllib3")]

root, client, swarm, site = test_steps.root, test_steps.client, test_steps.swarm, test_steps.site

NAME = ("-e", "name=h1.n::text")
TEAS = [f"Tea {number}" for number in range(12)]
PRODUCTS = {f"/p/{number}": f"<h1 class=n>{name}</h1><p>Loose leaves</p>" for number, name in enumerate(TEAS)}


class CatchAll(dict):
    """Pages by path, with an error page for every other one."""

    def get(self, path, _):
        return super().get(path, f"<h1>Page not found</h1><p>{path}</p>{link_to('shop/', 'help/')}")


def link_to(*targets):
    return "".join(f'<a href="{target}">x</a> ' for target in targets)


def build_sitemap(origin, paths):
    entries = "".join(f"<url><loc>{origin}{path}</loc></url>" for path in paths)
    return f'<?xml version="1.0"?><urlset xmlns="http://www.sitemaps.org/schemas/sitemap/0.9">{entries}</urlset>'


def read_summary(result):
    return " ".join(result.err.split())


def test_a_page_for_unknown_urls_is_named_and_the_guard_stays(swarm, site):
    site.pages = CatchAll(site.pages | PRODUCTS | {"/": link_to(*PRODUCTS, "/gone/")})

    first = swarm("crawl", site.url, "-e", "name=h1::text")
    second = swarm("crawl", site.url, "-e", "name=h1::text", "--exclude", "/gone/*")

    assert {row["name"] for row in first.rows} == {*TEAS, "Page not found"}
    assert "the site answers unknown URLs with one page" in read_summary(first)
    assert "--disable-guard traps" not in read_summary(first)
    assert sorted(row["name"] for row in second.rows) == sorted(TEAS)
    assert "Complete." in second.err


def test_an_empty_calendar_is_an_ordinary_trap(swarm, site):
    site.pages |= PRODUCTS | {"/": link_to(*PRODUCTS, "/events/?day=1")}
    site.pages["/events/"] = lambda query: "<h1>No events</h1>" + link_to(f"?day={int(query['day']) + 1}")

    summary = read_summary(swarm("crawl", site.url, *NAME))

    assert "--disable-guard traps" in summary
    assert "unknown URLs" not in summary


@pytest.mark.parametrize("path", ["/sitemap.xml", "/named.xml"])
def test_a_sitemap_with_another_host_is_a_doubt(swarm, site, path):
    site.pages |= PRODUCTS | {"/": link_to(*[*PRODUCTS][:3]), path: build_sitemap("https://staging.test", PRODUCTS)}
    if path == "/named.xml":
        site.pages["/robots.txt"] = f"Sitemap: {site.url}{path}"

    result = swarm("crawl", site.url, *NAME)

    assert (result.code, sorted(row["name"] for row in result.rows)) == (0, TEAS[:3])
    assert "9 pages not fetched: the sitemap names another host, staging.test" in read_summary(result)
    assert "Incomplete" not in result.err


@pytest.mark.parametrize("paths", [[*PRODUCTS], ["/", "/de/tee"]], ids=["all are linked", "another site"])
def test_a_sitemap_that_shows_no_loss_is_not_a_doubt(swarm, site, paths):
    site.pages |= PRODUCTS | {"/": link_to(*PRODUCTS), "/sitemap.xml": build_sitemap("https://shop.test", paths)}

    result = swarm("crawl", site.url, *NAME)

    assert len(result.rows) == len(TEAS)
    assert "another host" not in read_summary(result)
    assert "Complete." in result.err


def test_a_parameter_without_a_value_is_suggested_for_exclusion(swarm, site):
    def serve(path):
        return lambda _: f"{PRODUCTS[path]}<p>Visit {site.requests.total()}</p>{link_to(f'{path}?plaintext')}"

    site.pages |= {path: serve(path) for path in PRODUCTS} | {"/": link_to(*PRODUCTS)}

    first = swarm("crawl", site.url, *NAME)
    second = swarm("crawl", site.url, *NAME, "--exclude", "*plaintext")

    assert len(first.rows) == 2 * len(TEAS)
    assert "Suggested options: --exclude '*plaintext'\n" in first.err
    assert sorted(row["name"] for row in second.rows) == sorted(TEAS)


@pytest.mark.parametrize("own_link", ["nested", "same", "constant"])
def test_a_login_form_is_one_document(swarm, site, own_link):
    def log_in(target):
        return f"<p><a href='/session/new?return_to={quote(target, safe='')}'>Sign in</a></p>"

    def serve_form(query):
        address = query["return_to"]
        targets = {"nested": f"/session/new?return_to={quote(address, safe='')}", "same": address}
        form = f"<form><input type=hidden name=to value='{address}'>Password <input type=password></form>"
        return f"{log_in(targets.get(own_link, '/session/new'))}<h1>Welcome back</h1>{form}"

    pages = {"/": f"<h1>Teas</h1>{link_to(*[*PRODUCTS][:6])}", **PRODUCTS}
    site.pages |= {path: log_in(path) + page for path, page in pages.items()} | {"/session/new": serve_form}

    result = swarm("crawl", site.url, "--markdown")

    assert sum("Welcome back" in row["markdown"] for row in result.rows) == 1
    assert len(result.rows) == 8
    assert "Complete." in result.err


def test_a_redirect_loop_is_named(swarm, site):
    site.pages |= PRODUCTS | {"/": link_to(*PRODUCTS, "/a")}
    site.pages |= {path: f"<meta http-equiv=refresh content='0;url={to}'>" for path, to in (("/a", "/b"), ("/b", "/a"))}

    summary = read_summary(swarm("crawl", site.url, *NAME))

    assert f"redirect loop: {site.url}/a leads to {site.url}/b and back" in summary
    assert "run the job again" not in summary


@pytest.mark.parametrize("status", [404, 500])
def test_a_listed_url_with_an_error_status_says_how_to_check_links(swarm, site, status):
    site.pages["/a"] = status

    summary = " ".join(swarm("submit", f"{site.url}/a", "--attempts", "1", "-o", "a.jsonl").err.split())

    assert f"""to check links, accept error statuses with --spec '{{"ok_status":[200,{status}]}}'""" in summary
    assert ("run the job again" in summary) == (status == 500)


def test_the_statuses_for_checking_links_include_those_that_worked(swarm, site):
    site.pages |= {"/a": 202, "/b": 404}

    result = swarm("submit", f"{site.url}/a", f"{site.url}/b", "-o", "a.jsonl")

    assert '{"ok_status":[200,202,404]}' in result.err


def test_a_mistyped_spec_must_be_corrected(swarm, site):
    summary = " ".join(swarm("submit", site.url, "--spec", '{"ok_statuses": [404]}', "-o", "a.jsonl").err.split())

    assert "correct what the error names" in summary
    assert "swarm retry" not in summary
