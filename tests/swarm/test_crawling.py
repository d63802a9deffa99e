"""The Python side of a crawl, before there is any swarm."""

from __future__ import annotations

from typing import Any

import pytest
import trio

import swarm
from swarm.client import Client
from swarm.crawling import normalize_start_urls
from swarm.errors import MalformedInput, SwarmError
from tests.fake_api import KEY, FakeApi


def test_what_is_wrong_is_said_before_anything_is_started() -> None:
    with pytest.raises(MalformedInput):
        swarm.crawl("https://shop.example/", title="h1[")
    with pytest.raises(MalformedInput):
        swarm.crawl("ftp://shop.example/", title="h1")


@pytest.mark.parametrize("asked", [{"scope": "page"}, {"max_pages": 3}, {"headers": {"Accept-Language": "de"}}])
def test_what_is_no_field_is_told_where_it_goes(asked: dict[str, Any]) -> None:
    with pytest.raises(MalformedInput, match="rules"):
        swarm.crawl("https://shop.example/", title="h1::text", **asked)


def test_a_start_may_be_written_without_its_scheme() -> None:
    assert normalize_start_urls(["shop.example", "https://shop.example/", "localhost:8000/a"]) == (
        "https://shop.example/",
        "http://localhost:8000/a",
    )


async def test_who_has_waited_long_enough_need_not_wait_for_another_row() -> None:
    door, rows = FakeApi(), []
    with door.served() as url, Client(url, KEY) as client, trio.move_on_after(0.1) as limit:
        async for row in swarm.acrawl("http://site/", title="h1::text", client=client):
            rows.append(row)

    assert limit.cancelled_caught
    assert [task["status"] for task in door.tasks.values()] == ["cancelled"]


def test_a_result_that_cant_be_read_is_an_error_after_the_rows() -> None:
    door, rows = FakeApi(), []

    def finish(job: str) -> None:
        good, bad = door.tasks
        door.finish(good, {"title": "one"})
        del door.blocks[door.finish(bad, {"title": "two"})]

    door.on_job_request = finish
    with door.served() as url, Client(url, KEY) as client, pytest.raises(SwarmError, match="http://site/b: "):
        rows += swarm.crawl("http://site/a", "http://site/b", title="h1::text", client=client)

    assert rows == [{"_url": "http://site/a", "title": "one"}]


def test_the_package_has_no_other_names() -> None:
    with pytest.raises(AttributeError, match="no_such"):
        _ = swarm.no_such
