"""Errors from the endpoint that a scrolled page loads its list from."""

import pytest

from swarm.apps.crawler.browser.feeds import Feeds


@pytest.mark.parametrize(
    ("query", "body", "is_broken"),
    [
        ("action=list&page=2", b'{"data": []}', False),
        ("action=list&page=2", b'{"data": null}', False),
        ("action=list&page=2", b'{"code": 429, "data": null}', True),
        ("action=list&page=2", b'{"data": [], "error": "slow down"}', True),
        ("action=list&page=2", b'{"data": null, "errors": [{"message": "timeout"}]}', True),
        ("action=list&page=2", b"<h1>Try again later</h1>", True),
        ("action=ping", b'{"alive": true}', False),
    ],
)
def test_an_error_is_not_the_end_of_a_list(query, body, is_broken):
    feeds, url = Feeds(), f"https://shop.example/api.php?{query}"
    feeds.record("https://shop.example/api.php?action=list&page=1", b'{"data": [1]}')
    feeds.record(url, body)
    assert feeds.list_broken() == [url] * is_broken
