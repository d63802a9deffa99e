"""A response without a length fails if it lacks the ``</html>`` that comparable pages have."""

from types import SimpleNamespace

import pytest

from swarm.apps.crawler.executors.cut_pages import CutCheck
from swarm.content.manifest import ResponseHead
from swarm.executors.base import Capture, TaskFailed

SITE = "https://shop.example"
TASK = SimpleNamespace(job="job", request=None)
CLOSED = "<p>1299.30</p></html>"


def build_page(path, end, header="Connection: close"):
    url = SITE + path
    answers = (ResponseHead(url=url, head=f"HTTP/1.1 200 OK\r\n{header}\r\n"),)
    body = f"<html><body>{end}".encode()
    return Capture(url=url, final_url=url, status=200, headers={}, body=body, charset=None, took_s=0, answers=answers)


async def check_pages(*pages, home):
    """Return the paths that fail, and the URLs that the check requests."""
    failed = []
    requested = []

    async def fetch(url):
        requested.append(url)
        return build_page("/", home)

    check = CutCheck()
    for page in pages:
        try:
            await check.check(TASK, page, SimpleNamespace(fetch=fetch))
        except TaskFailed as exc:
            failed.append((page.url.removeprefix(SITE), exc.reason, exc.retryable))
    return failed, requested


@pytest.mark.parametrize(("other", "end"), [("/about", "<p>12"), ("/p/1", "<p>12</p>")])
async def test_a_page_fails_if_others_are_closed(other, end):
    failed, requested = await check_pages(build_page(other, CLOSED), build_page("/p/2", end), home="")

    assert (failed, requested) == ([("/p/2", "truncated_html", True)], [])


async def test_a_workers_first_page_is_compared_with_the_home_page():
    assert await check_pages(build_page("/p/2", "<p>12"), home=CLOSED) == (
        [("/p/2", "truncated_html", True)],
        [f"{SITE}/"],
    )


async def test_a_site_that_never_closes_its_pages_costs_one_request():
    pages = [build_page(f"/p/{number}", "<p>12") for number in range(3)]

    assert await check_pages(*pages, home="<p>Welcome") == ([], [f"{SITE}/"])


@pytest.mark.parametrize(
    "page",
    [
        build_page("/p/2", "<p>12", "Content-Length: 17"),
        build_page("/p/2", "<p>12</body>"),
        build_page("/archive/2", "<p>12</p>\n"),
    ],
)
async def test_a_page_that_may_be_whole_is_accepted(page):
    assert await check_pages(build_page("/p/1", CLOSED), page, home=CLOSED) == ([], [])
