"""Resolution of the URLs in a page."""

from urllib.parse import urljoin

from hypothesis import given
from hypothesis import strategies as st

from swarm.apps.crawler.extract.page_data import absolute

URLS = st.lists(st.sampled_from(["/", "/tea", "/a.jpg", ".", "..", "?", "q=1", "#", ";", "%20", " ", "\n"]), max_size=5)


@given(
    base=st.sampled_from(["https://shop.example", "http://ann@shop.example:81/a/b?c#d", "file:///pages/a.html", ""]),
    origin=st.sampled_from(["", "https://cdn.example", "http://cdn.example:81", "//cdn.example"]),
    parts=URLS,
)
def test_url_is_resolved_as_by_the_standard_library(base, origin, parts):
    url = origin + "".join(parts)
    assert absolute(url, base) == urljoin(base, url)
