"""``crawl`` and ``acrawl``, tested without a real swarm."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import anyio
import pytest
import trio

import swarm
from swarm.apps.crawler.jobs.crawls import normalize_start_urls
from swarm.client import Client
from swarm.errors import MalformedInput, SwarmError
from tests.fake_api import KEY, FakeApi

URLS = ("http://site/a", "http://site/b")


def test_arguments_are_validated_before_starting() -> None:
    with pytest.raises(MalformedInput):
        swarm.crawl("https://shop.example/", title="h1[")
    with pytest.raises(MalformedInput):
        swarm.crawl("ftp://shop.example/", title="h1")


@pytest.mark.parametrize(
    ("options", "spelling"),
    [
        ({"scope": "page"}, "options={'scope': 'page'}"),
        ({"rules": {"depth": 1}}, "options= for a dictionary of options, or extract= for one of fields"),
        ({"options": "select::text"}, "extract={'options': 'select::text'}"),
        ({"max_pages": 3}, "options={'max_pages': 3}"),
        ({"rate": 50}, "rate_per_s=50"),
        ({"max_time": 60}, "max_time_s=60"),
        ({"strict": True}, "options={'strict': True}"),
        ({"headers": {"Authorization": "secret"}}, "request={'headers': …}"),
    ],
)
def test_misplaced_option_gets_its_spelling(options: dict[str, Any], spelling: str) -> None:
    with pytest.raises(MalformedInput) as error:
        swarm.crawl("https://shop.example/", title="h1::text", **options)
    assert str(error.value).endswith(f"use {spelling}")


def submit(*urls, **keywords):
    """Return the tasks that a call submits."""
    api = FakeApi()
    api.on_job_request = lambda job: [api.finish(task, {"title": "one"}) for task in api.tasks]
    with api.served() as url, Client(url, KEY) as client:
        list(swarm.crawl(*urls, client=client, **keywords))
    return list(api.tasks.values())


def test_an_options_choice_sets_the_option() -> None:
    (task,) = submit("http://site/", auto="product", render="auto")
    assert (task["spec"]["each"], task["spec"]["render"]) == ("auto:product", "auto")
    assert not task["spec"]["extract"].keys() & {"auto", "render"}


def test_a_keyword_that_is_also_an_option_stays_a_field() -> None:
    fields = {"name": "h1", "next": "a.next::attr(href)", "detail": ".detail text:"}
    assert submit("http://site/", **fields)[0]["spec"]["extract"] == fields
    with pytest.warns(UserWarning, match=r"options=\{'next': 'a.next'\}") as caught:
        assert submit("http://site/", next="a.next")[0]["spec"]["extract"] == {"next": "a.next"}
    assert caught[0].filename == __file__


def test_start_urls_may_be_a_list() -> None:
    tasks = submit(["http://site/a", "http://site/b"], title="h1::text")
    assert [task["urls"] for task in tasks] == [["http://site/a"], ["http://site/b"]]


def test_start_url_scheme_is_optional() -> None:
    assert normalize_start_urls(["shop.example", "https://shop.example/", "localhost:8000/a"]) == (
        "https://shop.example/",
        "http://localhost:8000/a",
    )


async def test_acrawl_can_be_cancelled_between_rows() -> None:
    api, rows = FakeApi(), []
    with api.served() as url, Client(url, KEY) as client, trio.move_on_after(0.1) as limit:
        async for row in swarm.acrawl("http://site/", title="h1::text", client=client):
            rows.append(row)

    assert limit.cancelled_caught
    assert [task["status"] for task in api.tasks.values()] == ["cancelled"]


@pytest.fixture
def endless(tmp_path, monkeypatch) -> Iterator[tuple[FakeApi, dict[str, Any]]]:
    """Yield an API whose crawls finish only their first page, and the arguments for such a crawl."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    api = FakeApi()
    api.on_submit = lambda count: api.finish(next(iter(api.tasks)), {"title": "one"})
    with api.served() as url, Client(url, KEY) as client:
        yield api, {"title": "h1::text", "client": client}


def leave_by_break(**arguments: Any) -> None:
    for _ in swarm.crawl(*URLS, **arguments):
        break


def leave_by_exception(**arguments: Any) -> None:
    with suppress(KeyError):
        for row in swarm.crawl(*URLS, **arguments):
            row.pop("missing")


def leave_by_close(**arguments: Any) -> None:
    rows = swarm.crawl(*URLS, **arguments)
    next(rows)
    rows.close()
    assert list(rows) == []
    assert rows.verdict is None


async def leave_async(way: str, arguments: dict[str, Any]) -> None:
    if way == "aclose":
        rows = swarm.acrawl(*URLS, **arguments)
        await anext(rows)
        await rows.aclose()
        assert [row async for row in rows] == []
        return
    with suppress(KeyError), anyio.CancelScope() as scope:
        async for row in swarm.acrawl(*URLS, **arguments):
            if way == "break":
                break
            if way == "exception":
                row.pop("missing")
            scope.cancel()


def leave_under(backend: str, way: str, **arguments: Any) -> None:
    anyio.run(leave_async, way, arguments, backend=backend)
    for thread in threading.enumerate():
        if thread.name == "stop-crawl":  # a program waits for it at exit
            thread.join()


WAYS_TO_LEAVE = {"break": leave_by_break, "exception": leave_by_exception, "close": leave_by_close} | {
    f"{backend} {way}": partial(leave_under, backend, way)
    for backend in ("asyncio", "trio")
    for way in ("break", "exception", "cancel", "aclose")
}


@pytest.mark.parametrize("resumable", [False, True])
@pytest.mark.parametrize("way", WAYS_TO_LEAVE)
def test_leaving_early_cancels_the_job_unless_it_is_resumable(endless, way: str, resumable: bool) -> None:
    api, arguments = endless

    WAYS_TO_LEAVE[way](resumable=resumable, **arguments)

    _, unfinished = api.tasks
    assert api.tasks[unfinished]["status"] == ("pending" if resumable else "cancelled")
    if resumable:
        api.finish(unfinished, {"title": "two"})
        assert [row["title"] for row in swarm.crawl(*URLS, resumable=True, **arguments)] == ["one", "two"]
        assert len(api.jobs) == 1


def test_leaving_names_a_job_that_could_not_be_cancelled(endless, caplog) -> None:
    api, arguments = endless
    rows = swarm.crawl(*URLS, **arguments)
    next(rows)
    api.errors.append((403, {"code": "forbidden", "message": "not now"}))

    rows.close()

    assert f"swarm cancel {next(iter(api.jobs))}" in caplog.text


def test_unreadable_result_raises_after_rows() -> None:
    api, rows = FakeApi(), []

    def finish(job: str) -> None:
        good, bad = api.tasks
        api.finish(good, {"title": "one"})
        del api.blocks[api.finish(bad, {"title": "two"})]

    api.on_job_request = finish
    with api.served() as url, Client(url, KEY) as client, pytest.raises(SwarmError, match="http://site/b: "):
        rows += swarm.crawl("http://site/a", "http://site/b", title="h1::text", client=client)

    assert rows == [{"_url": "http://site/a", "title": "one"}]


def test_resumable_crawl_keeps_a_job_whose_results_are_unreadable(endless) -> None:
    api, arguments = endless
    rows = swarm.crawl(*URLS, resumable=True, **arguments)
    next(rows)
    cid = api.finish(list(api.tasks)[1], {"title": "two"})
    block = api.blocks.pop(cid)
    with pytest.raises(SwarmError, match="unreadable results"):
        list(rows)
    api.blocks[cid] = block

    assert next(swarm.crawl(*URLS, resumable=True, **arguments))["title"] == "one"
    assert len(api.jobs) == 1


def test_unknown_package_attribute_raises() -> None:
    with pytest.raises(AttributeError, match="no_such"):
        _ = swarm.no_such


def test_options_are_those_of_the_command_line() -> None:
    api = FakeApi()
    api.on_job_request = lambda job: api.finish(next(iter(api.tasks)), {"name": "Tea"})
    with api.served() as url, Client(url, KEY) as client:
        options = {"label": "trusted", "extract-from": ["/p/*"]}
        assert [row["name"] for row in swarm.crawl("http://site/", name="h1", client=client, options=options)] == [
            "Tea"
        ]

    (task,) = api.tasks.values()
    assert task["spec"]["extract_from"] == ["/p/*"]
    with pytest.raises(MalformedInput, match="did you mean max-pages"):
        swarm.crawl("http://site/", options={"maxpages": 1})
    with pytest.raises(MalformedInput, match="request="):
        swarm.crawl("http://site/", options={"header": "A: 1"})


@pytest.mark.parametrize("arguments", [{"each": "li"}, {"schema": {"type": "object"}}])
def test_each_and_schema_require_fields(arguments):
    with pytest.raises(MalformedInput, match="extract"):
        swarm.crawl("http://site/", **arguments)
