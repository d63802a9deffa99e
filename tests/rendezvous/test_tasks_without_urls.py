"""Tasks without URLs, from their submission to their results."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest
import trio

from harness.api import running_api
from harness.patience import TEST_TIMEOUT_S
from swarm.client import Client
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.executors.base import Execution, Executor, Tools
from swarm.ipfs.cid import raw_cid
from swarm.protocol.identity import open_identity
from swarm.protocol.signing import parse_join_link
from swarm.wire import NewTask, TaskBody, encode
from swarm.worker.run import run
from swarm.worker.settings import WorkerSettings


class CountWords:
    version = "1"

    async def run(self, task: TaskBody, tools: Tools) -> Execution:
        body = json.dumps({"result": len(task.spec["text"].split())}).encode()
        return Execution(outcomes=(UrlOutcome(url="", records=await tools.store(body), record_count=1),))


async def run_with_worker(
    url: str, directory: Path, executors: Mapping[str, Executor], requester: Callable[[], None]
) -> None:
    """Run a real worker until ``requester`` has returned."""
    settings = WorkerSettings(data=directory, p2p=False)
    _, stops = trio.open_memory_channel[None](1)
    with open_identity(directory) as identity, trio.fail_after(TEST_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                lambda: run(settings, parse_join_link(url), identity, (), stops=stops, say=print, executors=executors)
            )
            await trio.to_thread.run_sync(requester, abandon_on_cancel=True)
            nursery.cancel_scope.cancel()


async def test_http_options_need_a_url(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        reply = await api.operator.post("/v1/tasks", {"tasks": [{"kind": "noop"}], "request": {"method": "POST"}})

        assert "need a task with a URL" in reply.body["error"]["message"]


async def test_links_of_a_task_without_urls_are_ignored(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await api.operator.post("/v1/tasks", {"tasks": [{"kind": "noop"}], "crawl": {"start": ["http://a.example/"]}})
        alice = await api.worker("alice")
        (grant,) = (await alice.poll(want=1))["grants"]
        links = encode({"links": ["http://a.example/next"]})
        await api.server.store.put_many([(raw_cid(links), links)])
        outcome = UrlOutcome(url="", links=ContentRef(raw_cid(links), len(links)))

        response = await alice.poll(want=1, done=[alice.done(grant, outcomes=(outcome,))])

        assert (response["outcomes"][0]["status"], response.get("grants", [])) == ("completed", [])


@pytest.mark.slow
async def test_tasks_without_urls_are_executed_and_read(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.001) as api:

        def request() -> None:
            with Client(api.url, api.operator.key) as client:
                tasks = [NewTask(kind="words", spec={"text": "a " * n}, meta={"n": n}) for n in range(30)]
                job = client.submit([*tasks, NewTask(kind="noop")]).job
                results = list(client.results(job, follow=True))

                assert {(result.status, result.urls, result.problem) for result in results} == {("completed", (), None)}
                counts = {result.meta["n"]: result.records for result in results if result.meta}
                assert counts == {n: ({"result": n},) for n in range(30)}
                assert len(client.completions(job).items) == 31

        await asyncio.to_thread(
            trio.run, run_with_worker, api.url, tmp_path / "worker", {"words": CountWords()}, request
        )
