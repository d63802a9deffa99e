"""Links on pages whose encoding is not UTF-8."""

from urllib.parse import quote

import pytest

from swarm.crawler.extract.parse import extract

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
