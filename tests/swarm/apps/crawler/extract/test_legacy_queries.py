"""Links on pages whose encoding is not UTF-8."""

from urllib.parse import quote

import pytest

from swarm.apps.crawler.extract.parse import extract

pytestmark = pytest.mark.filterwarnings("ignore:SOCKS support in urllib3")  # on importing trafilatura


@pytest.mark.parametrize(("encoding", "query"), [("windows-1251", "%EF%E8%EB%E0"), ("utf-8", "пила")])
def test_a_query_is_escaped_in_the_encoding_of_its_page(encoding: str, query: str) -> None:
    page = f'<meta charset={encoding}><main><p>See <a href="/я?q=пила#я">saws</a>.</p></main>'.encode(encoding)
    fields = {"one": "a::attr(href)", "all": "a::attr(href) all:", "links": "links:", "text": "markdown:"}
    url = f"http://site/я?q={query}#я"

    assert extract(page, None, fields, base_url="http://site/") == [
        {
            "one": url,
            "all": [url],
            "links": [{"url": url, "text": "saws", "rel": ""}],
            "text": f"See [saws]({quote(url, safe=':/?=#%')}).",
        }
    ]


def test_the_links_of_an_automatic_list_are_escaped_too() -> None:
    page = "".join(
        f'<article><h2><a href="/d?q=я{number}">Saw {number}</a></h2><p>It cuts {number} logs an hour.</p></article>'
        for number in range(5)
    )
    rows = extract(
        page.encode("cp1251"), "windows-1251", {"url": "auto:url"}, base_url="http://site/", each="auto:list"
    )
    assert [row["url"] for row in rows] == [f"http://site/d?q=%FF{number}" for number in range(5)]
