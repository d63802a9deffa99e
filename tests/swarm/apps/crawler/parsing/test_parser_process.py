from __future__ import annotations

import json
import os
import signal
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from harness.patience import TEST_TIMEOUT_S
from swarm.apps.crawler.executors.scrape import Scrape
from swarm.apps.crawler.extract import analyses
from swarm.apps.crawler.extract.hints import ScriptSigns
from swarm.apps.crawler.extract.page_hints import list_hints
from swarm.apps.crawler.parsing.parser import GROW_AFTER_S, Parsed, Parser, open_parser
from swarm.apps.crawler.parsing.parser_client import SLOW_PAGE_S
from swarm.apps.crawler.worker.tools import PageTools
from swarm.content.capture import Capture, TaskFailed
from swarm.executors.base import Tools
from swarm.ipfs.blocks import BlockStore
from swarm.protocol.poll import Grant
from swarm.wire import TaskBody
from swarm.worker.metrics import Counters
from swarm.worker.outbox.storage import Storage
from tests.process_state import Baseline

pytestmark = pytest.mark.slow

TITLE = {"title": "h1::text"}


def page(body: bytes, charset: str | None = None) -> Capture:
    url = "http://shop.example/"
    return Capture(url=url, final_url=url, status=200, headers={}, body=body, charset=charset, took_s=0.1)


#: Takes over a minute to parse, because the time is quadratic in the number of attributes.
HOSTILE = page(b"<a " + b" ".join(b"a%d=1" % number for number in range(100_000)) + b">")


Children = Callable[[], set[int]]


@pytest.fixture
def children() -> Children:
    """A function that returns the PIDs of this test's live parsers."""
    baseline = Baseline()
    return lambda: set(baseline.list_new_processes("parser_process"))


async def extract(parser: Parser, capture: Capture, selectors: dict[str, str] = TITLE, **options: Any) -> Parsed:
    with trio.fail_after(TEST_TIMEOUT_S):
        return await parser.extract(capture, selectors, **options)


async def check_title(parser: Parser, title: str) -> None:
    parsed = await extract(parser, page(f"<h1>{title}</h1>".encode()))
    assert json.loads(parsed.records) == {"title": title}


async def test_records_are_returned_as_json_lines() -> None:
    async with open_parser() as parser:
        parsed = await extract(parser, page("<h1>Ä</h1><p>".encode()), {"title": "h1::text", "none": ".none"})
        several = await extract(parser, page(b"<li>a<li>b"), {"item": "::text"}, each="li")

    assert parsed == Parsed(records='{"title":"Ä","none":null}\n'.encode(), count=1, found=frozenset({"title"}))
    assert [json.loads(line) for line in several.records.splitlines()] == [{"item": "a"}, {"item": "b"}]


async def test_response_charset_is_used() -> None:
    async with open_parser() as parser:
        parsed = await extract(parser, page("<h1>Ä</h1>".encode("latin-1"), "iso8859-1"))

    assert json.loads(parsed.records) == {"title": "Ä"}


async def test_one_process_serves_many_pages(children: Children) -> None:
    async with open_parser(max_processes=1) as parser:
        await extract(parser, page(b"<h1>0</h1>"))
        first = children()
        async with trio.open_nursery() as nursery:
            for number in range(40):  # some requests and responses exceed the socket's buffer
                nursery.start_soon(check_title, parser, str(number) * (1 if number % 10 else 300_000))
        assert children() == first
        assert len(first) == 1


async def test_slow_page_times_out(children: Children) -> None:
    async with open_parser(max_processes=1, deadline_s=0.5) as parser:
        with pytest.raises(TaskFailed) as failed:
            await extract(parser, HOSTILE)
        assert (failed.value.reason, failed.value.retryable) == ("parse_too_long", False)
        assert children() == set()

    async with open_parser(max_processes=1) as parser:
        assert (await extract(parser, page(b"<h1>next</h1>"))).count == 1


async def test_slow_selector_times_out() -> None:
    async with open_parser(deadline_s=0.5) as parser:
        cubic = {"a": "//*[count(//*[count(//*) > 1]) > 1]"}
        with pytest.raises(TaskFailed) as failed:
            await extract(parser, page(b"<b>x</b>" * 5_000), cubic)

    assert failed.value.reason == "parse_too_long"


async def test_slow_regex_times_out() -> None:
    async with open_parser(deadline_s=0.5) as parser:
        with pytest.raises(TaskFailed) as failed:
            await extract(parser, page(b"<p>" + b"a" * 100), {"a": "p::text regex:(a|a)+b"})

    assert failed.value.reason == "parse_too_long"


async def test_slow_schema_times_out() -> None:
    steps = {f"a{number}": {"allOf": [{"$ref": f"#/$defs/a{number + 1}"}] * 2} for number in range(40)}
    doubling = {"$defs": {**steps, "a40": {}}, "$ref": "#/$defs/a0"}
    async with open_parser(deadline_s=0.5) as parser:
        with pytest.raises(TaskFailed) as failed:
            await extract(parser, page(b"<h1>a</h1>"), schema=doubling)

    assert failed.value.reason == "parse_too_long"


async def test_oversized_page_is_rejected() -> None:
    async with open_parser() as parser:
        with pytest.raises(TaskFailed) as failed:
            await extract(parser, page(bytes(17 * 1024 * 1024)))

    assert failed.value.reason == "too_large"


async def test_dead_idle_parser_is_replaced(children: Children) -> None:
    async with open_parser(max_processes=1) as parser:
        await extract(parser, page(b"<h1>first</h1>"))
        (pid,) = children()
        os.kill(pid, signal.SIGKILL)
        assert (await extract(parser, page(b"<h1>second</h1>"))).count == 1
        assert children() != {pid}


async def kill_the_next(children: Children, times: int, *, spare: set[int] | None = None) -> None:
    """Kill the next ``times`` parser processes as they start."""
    killed = set(spare or ())
    for _ in range(times):
        while not (pids := children() - killed):
            await trio.lowlevel.checkpoint()
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        killed |= pids


async def test_page_that_crashes_two_parsers_fails_permanently(children: Children) -> None:
    async with open_parser(max_processes=1) as parser, trio.open_nursery() as nursery:
        nursery.start_soon(kill_the_next, children, 2)
        with pytest.raises(TaskFailed) as failed:
            await extract(parser, HOSTILE)

    assert failed.value.reason == "too_large"


async def test_page_is_retried_after_one_crash(children: Children) -> None:
    """The OOM killer may pick a parser whose page was not the cause."""
    async with open_parser(max_processes=1) as parser, trio.open_nursery() as nursery:
        nursery.start_soon(kill_the_next, children, 1)
        assert (await extract(parser, page(b"<h1>innocent</h1>"))).count == 1


async def test_retry_runs_alone(children: Children, mock_clock: trio.testing.MockClock) -> None:
    async with open_parser(max_processes=4) as parser, trio.open_nursery() as nursery:
        nursery.start_soon(extract, parser, HOSTILE)
        await trio.testing.wait_all_tasks_blocked()
        first = children()
        await kill_the_next(children, 1)
        while not (second := children() - first):
            await trio.lowlevel.checkpoint()
        mock_clock.jump(GROW_AFTER_S)
        nursery.start_soon(check_title, parser, "waits")
        await trio.testing.wait_all_tasks_blocked()
        assert (children(), parser.backlog) == (second, 2)
        nursery.cancel_scope.cancel()


async def test_pages_behind_a_slow_page_move_to_another_process(
    children: Children, mock_clock: trio.testing.MockClock
) -> None:
    async with open_parser(max_processes=2) as parser, trio.open_nursery() as slow:
        await check_title(parser, "first")
        slow.start_soon(extract, parser, page(b"<p>" + b"a" * 100), {"a": "p::text regex:(a|a)+b"})
        await trio.testing.wait_all_tasks_blocked()
        async with trio.open_nursery() as nursery:
            for title in "abc":
                nursery.start_soon(check_title, parser, title)
            await trio.testing.wait_all_tasks_blocked()
            assert (len(children()), parser.backlog) == (1, 4)
            mock_clock.jump(SLOW_PAGE_S)
        assert (len(children()), parser.backlog) == (2, 1)
        slow.cancel_scope.cancel()


async def test_cancelled_page_does_not_pass_its_records_to_the_next(children: Children) -> None:
    async with open_parser(max_processes=1) as parser, trio.open_nursery() as nursery:
        await check_title(parser, "first")
        (pid,) = children()
        os.kill(pid, signal.SIGSTOP)
        async with trio.open_nursery() as cancelled:
            for owner, title in ((nursery, "before"), (cancelled, "cancelled"), (nursery, "after")):
                owner.start_soon(check_title, parser, title)
                await trio.testing.wait_all_tasks_blocked()
            cancelled.cancel_scope.cancel()
        os.kill(pid, signal.SIGCONT)


async def test_a_cancelled_page_leaves_no_process(children: Children) -> None:
    async with open_parser() as parser:
        with trio.move_on_after(0.5) as scope:
            await extract(parser, HOSTILE)
        assert scope.cancelled_caught
        assert children() == set()


async def test_closing_the_pool_kills_its_processes(children: Children) -> None:
    async with open_parser() as parser:
        await extract(parser, page(b"<h1>a</h1>"))
        assert len(children()) == 1

    assert children() == set()


async def test_parser_inherits_only_what_python_needs(children: Children, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SWARM_KEY", "a secret")
    monkeypatch.setenv("LD_LIBRARY_PATH", "/opt/python/lib", prepend=os.pathsep)
    async with open_parser() as parser:
        await extract(parser, page(b"<h1>a</h1>"))
        (pid,) = children()
        environment = await trio.Path(f"/proc/{pid}/environ").read_bytes()

    assert b"secret" not in environment
    assert b"LD_LIBRARY_PATH=/opt/python/lib" in environment


async def test_the_scrapes_of_a_worker_share_its_parser(children: Children, tmp_path: Path) -> None:
    async def fetch(url: str, **_: object) -> Capture:
        return page(b"<h1>here</h1>")

    storage = Storage(BlockStore(tmp_path / "blocks", max_bytes=None), owed=list)
    tools = Tools(fetch=fetch, store=partial(storage.store, 1), worker="0x0")
    services = SimpleNamespace(counters=Counters(trio.current_time), machine=Mock(), apply=Mock(), clock=Mock())
    async with open_parser() as parser:
        pages = PageTools(services, SimpleNamespace(get=fetch, sitemaps=Mock()), parser, None, limiter=Mock())
        for number in range(1, 4):
            task_id = f"0192a000-0000-7000-8000-{number:012d}"
            task = TaskBody(
                id=task_id, job=task_id, kind="scrape", urls=("http://shop.example/",), spec={"extract": TITLE}
            )
            with trio.fail_after(TEST_TIMEOUT_S):
                await Scrape().run(task, pages.add(Grant(task=task, fence=number, lease_s=60.0, via="want"), tools))
        assert len(children()) == 1
    assert not children()


async def test_analysis_returns_the_type_that_its_function_declares() -> None:
    rows = "".join(f"<tr><td>Tea {number}</td><td>{number}.50</td></tr>" for number in range(5))
    table = page(f"<table><tr><th>Name</th><th>Price</th></tr>{rows}</table><button>Load more</button>".encode())
    async with open_parser(max_processes=1) as parser:
        assert ("table", 5) in await parser.run(analyses.suggest_types, [table])
        assert isinstance((await parser.run(analyses.read_signs, [table]))[0], ScriptSigns)
        hints = await parser.run(list_hints, [table, page(b"<p>Tea</p>")])
        assert [one.button for one in hints] == ["button", None]
